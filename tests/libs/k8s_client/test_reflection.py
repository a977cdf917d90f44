"""Lists and events update the copy of a collection."""

from __future__ import annotations

from typing import Any

import pytest

from kubevip_k8s import BadAnswer, ChangeKind, Gone, JsonObject
from kubevip_k8s._cache.reflection import Reflection
from kubevip_k8s._http.client import Lines


def thing(name: str, version: int, **more: object) -> dict[str, Any]:
    return {"metadata": {"name": name, "namespace": "shop", "resourceVersion": str(version)}, **more}


def page(*items: dict[str, Any], version: int = 9, token: str = "") -> dict[str, Any]:
    return {"metadata": {"resourceVersion": str(version), "continue": token}, "items": list(items)}


def mirror() -> Reflection[JsonObject]:
    return Reflection(lambda found: found)


def take_page(reflection: Reflection[JsonObject], page: dict[str, Any]) -> str | None:
    """Pass a page's items to the reflection as an Api does, and the rest as a reflector does."""
    rest = dict(page)
    if isinstance(rest.get("items"), list):
        for item in rest.pop("items"):
            reflection.add_item(item)
    return reflection.end_page(rest)


def listed(reflection: Reflection[JsonObject], *items: dict[str, Any], version: int = 9) -> list[tuple[str, str]]:
    reflection.begin_list()
    assert take_page(reflection, page(*items, version=version)) is None
    return [(change.kind.value, change.key[1]) for change in reflection.end_list()]


def test_reflection_takes_over_a_list_after_its_last_page() -> None:
    reflection = mirror()
    reflection.begin_list()
    assert take_page(reflection, page(thing("a", 1), token="more")) == "more"
    assert reflection.objects == {}
    assert take_page(reflection, page(thing("b", 2))) is None
    assert [change.key for change in reflection.end_list()] == [("shop", "a"), ("shop", "b")]
    assert reflection.version == "9"


def test_reflection_takes_over_a_list_of_an_older_version() -> None:
    reflection = mirror()
    listed(reflection, thing("a", 7), thing("b", 8), version=9)
    assert reflection.is_ahead_of(page(version=5))
    assert not reflection.is_ahead_of(page(version=10))
    assert listed(reflection, thing("a", 3), thing("c", 4), version=5) == [
        ("deleted", "b"),
        ("modified", "a"),
        ("added", "c"),
    ]
    assert reflection.version == "5"


def test_reflection_tells_only_what_differs_from_the_last_list() -> None:
    reflection = mirror()
    listed(reflection, thing("a", 1), thing("b", 2), thing("c", 3))
    assert listed(reflection, thing("b", 2), thing("c", 7), thing("d", 8)) == [
        ("deleted", "a"),
        ("modified", "c"),
        ("added", "d"),
    ]


def test_reflection_keeps_its_copy_while_it_lists_again() -> None:
    reflection = mirror()
    listed(reflection, thing("a", 1))
    reflection.begin_list()
    take_page(reflection, page(token="more"))
    assert list(reflection.objects) == [("shop", "a")]


def test_reflection_tells_what_an_object_was_before() -> None:
    reflection = mirror()
    listed(reflection, thing("a", 1))
    change = reflection.apply_event({"type": "MODIFIED", "object": thing("a", 10, data={"x": "1"})})
    assert change is not None
    assert (change.kind, change.old) == (ChangeKind.MODIFIED, thing("a", 1))
    assert reflection.version == "10"


def test_reflection_tells_a_deletion_once() -> None:
    reflection = mirror()
    listed(reflection, thing("a", 1))
    gone = {"type": "DELETED", "object": thing("a", 11)}
    assert reflection.apply_event(gone) is not None
    assert reflection.apply_event(gone) is None


def test_bookmark_changes_the_version_only() -> None:
    reflection = mirror()
    listed(reflection, thing("a", 1))
    bookmark = {"type": "BOOKMARK", "object": {"metadata": {"resourceVersion": "77"}}}
    assert reflection.apply_event(bookmark) is None
    assert reflection.version == "77"
    assert list(reflection.objects) == [("shop", "a")]


def test_reflection_raises_gone_for_a_forgotten_version() -> None:
    with pytest.raises(Gone):
        mirror().apply_event({"type": "ERROR", "object": {"code": 410, "reason": "Expired", "message": "too old"}})


@pytest.mark.parametrize(
    "event",
    [
        {},
        {"type": "ADDED"},
        {"type": "ADDED", "object": "text"},
        {"type": "ADDED", "object": {"metadata": {}}},
        {"type": "RENAMED", "object": thing("a", 1)},
    ],
)
def test_reflection_refuses_a_broken_event(event: dict[str, Any]) -> None:
    reflection = mirror()
    listed(reflection, thing("a", 1))
    with pytest.raises(BadAnswer):
        reflection.apply_event(event)
    assert (list(reflection.objects), reflection.version) == ([("shop", "a")], "9")


@pytest.mark.parametrize("answer", [{}, {"items": []}, {"metadata": {"resourceVersion": "1"}, "items": "x"}])
def test_reflection_refuses_a_broken_list(answer: dict[str, Any]) -> None:
    with pytest.raises(BadAnswer):
        take_page(mirror(), answer)


def test_reflection_accepts_null_for_an_empty_list() -> None:
    reflection = mirror()
    assert take_page(reflection, {"metadata": {"resourceVersion": "5"}, "items": None}) is None
    assert reflection.end_list() == []


def test_lines_are_found_wherever_the_stream_is_cut() -> None:
    lines = Lines(100)
    assert lines.feed(b'{"a":') == []
    assert lines.feed(b'1}\n\n{"b":2}\r\n{"c"') == [b'{"a":1}', b'{"b":2}']
    assert lines.feed(b":3}\n") == [b'{"c":3}']


def test_endless_line_is_refused() -> None:
    lines = Lines(10)
    lines.feed(b"12345")
    with pytest.raises(BadAnswer, match="more than 10 bytes"):
        lines.feed(b"678901")
