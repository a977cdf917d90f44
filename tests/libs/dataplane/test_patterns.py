"""Regular expressions find what `re.search` finds, within a limited time."""

import re

import pytest

from kubevip_dataplane.patterns import Pattern, SearchTimeoutError


@pytest.mark.parametrize("text", ["^/a(.*)", "(b+)$|(x)", "(?i)A(.)", r"(.)\1", "(?x) a (b) # c", "^b"])
def test_pattern_finds_the_groups_that_search_finds(text):
    found, wanted = Pattern(text).search(b"/abb"), re.search(text.encode(), b"/abb")
    assert (found and found.groups()) == (wanted and wanted.groups())


@pytest.mark.parametrize(("text", "size"), [("(a+)+$", 100), ("a*b", 1 << 16), ("(.*a){9}b", 500)])
def test_search_that_takes_too_long_is_ended(text, size):
    pattern = Pattern(text)
    with pytest.raises(SearchTimeoutError):
        pattern.search(b"a" * size + b"!")
    assert pattern.search(b"-") is None
