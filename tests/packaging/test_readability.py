"""tools/readability.py, which `make lint` runs, refuses packed lines and accepts their plain forms."""

import runpy

import pytest
from tests.support.checkout import ROOT

find_violations = runpy.run_path(str(ROOT / "tools" / "readability.py"))["find_violations"]


@pytest.mark.parametrize("line", ["a, b = 1, 2", "self.a, self.b, self.c = a, b, c", "(add if new else drop)(x)"])
def test_line_with_several_steps_is_refused(line):
    assert [number for number, _ in find_violations(f"pass\n{line}")] == [2]


@pytest.mark.parametrize(
    "line", ["a, b = b, a", "old, self.rows = self.rows, []", "a, b = split()", "f(a if b else c)"]
)
def test_swap_and_unpacking_are_accepted(line):
    assert list(find_violations(line)) == []
