"""A list is decoded object by object, with pauses; other text is refused."""

from __future__ import annotations

import json
from typing import Any

import pytest
from hypothesis import given
from hypothesis import strategies as st

from kubevip_k8s import BadAnswer
from kubevip_k8s._http.listing import SLICE_CHARACTERS, Listing


def decoded(text: str | bytes) -> tuple[list[object], dict[str, object]]:
    items: list[object] = []
    listing = Listing("GET /things", text.encode() if isinstance(text, str) else text)
    while listing.decode(items.append):
        pass
    return items, listing.rest


JSON = st.recursive(
    st.none() | st.booleans() | st.integers() | st.text(),
    lambda inner: st.lists(inner, max_size=3) | st.dictionaries(st.text(), inner, max_size=3),
    max_leaves=5,
)


@pytest.mark.computing
@given(
    items=st.lists(JSON), more=st.dictionaries(st.text().filter(lambda key: key != "items"), JSON), indent=st.booleans()
)
def test_listing_reads_the_same_as_the_json_library(items: list[Any], more: dict[str, Any], indent: bool) -> None:
    whole = {**more, "items": items, "metadata": {"resourceVersion": "5"}}
    assert decoded(json.dumps(whole, indent=1 if indent else None)) == (
        items,
        {**more, "metadata": {"resourceVersion": "5"}},
    )


def test_listing_keeps_items_that_are_not_an_array() -> None:
    assert decoded('{"items": null}') == ([], {"items": None})
    assert decoded('{"items": "x"}\n') == ([], {"items": "x"})
    assert decoded("{}") == ([], {})


@pytest.mark.parametrize(
    "text",
    [
        "",
        "[]",
        "{",
        "<html>",
        '{"a"',
        '{"a": }',
        '{"a": 1',
        '{"a": 1,}',
        '{"a": 1 "b": 2}',
        "{1: 2}",
        '{"items": [1 2]}',
        '{"items": [1,]}',
        '{"items": [1',
        '{"items": [1]',
        '{"items": [1}]',
        '{"a": 1} {}',
        b"\xff\xfe",
        '{"items": [' + "[" * 100_000,
    ],
)
def test_listing_refuses_text_that_is_not_a_json_object(text: str | bytes) -> None:
    with pytest.raises(BadAnswer, match="GET /things: not a list in JSON"):
        decoded(text)


def test_listing_pauses_after_each_slice() -> None:
    item = {"x": "y" * 1000}
    listing = Listing("GET /things", json.dumps({"items": [item] * 500}).encode())
    taken: list[object] = []
    between: list[int] = []
    while listing.decode(taken.append):
        between.append(len(taken) - sum(between))
    assert len(taken) == 500
    assert max(between) <= SLICE_CHARACTERS // 1000 + 1
