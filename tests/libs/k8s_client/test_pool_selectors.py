"""A selector of a pool that has the wrong shape is refused, because it would otherwise select everything."""

import pytest

from kubevip_k8s.pools._selectors import read_selector


@pytest.mark.parametrize(
    ("selector", "message"),
    [
        ({"matchExpressions": {"key": "zone", "operator": "Exists"}}, "matchExpressions: expected a list"),
        ({"matchLabels": ["zone=a"]}, "matchLabels: expected a mapping"),
        ({"matchLabels": "zone=a"}, "matchLabels: expected a mapping"),
    ],
)
def test_selector_with_the_wrong_shape_is_refused(selector, message):
    with pytest.raises(ValueError, match=message):
        read_selector(selector)


def test_empty_selector_has_no_requirements():
    assert read_selector({"matchLabels": None, "matchExpressions": None}) == ()
