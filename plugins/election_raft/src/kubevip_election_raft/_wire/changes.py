"""Encodes a message as its differences from the previous message of the same kind (protocol version 2 and later).

A connection delivers frames in order, so both sides know the previous message of each kind. This saves much work,
because each heartbeat may repeat thousands of groups that rarely change.

The differences are a JSON object with the new value of each changed field. For a long list the value is a splice
instead: `items` replace the elements from `start` up to `end`.
"""

from __future__ import annotations

from typing import Any

from kubevip_election_raft._serialization import (
    LONGEST_LIST,
    ShapeError,
    join_fields,
    parse_dict,
    parse_given,
    to_json,
    writers,
    written_name,
)

#: A list with at most this many items is written in full.
FEW_ITEMS = 8


def changes_between(before: Any, after: Any) -> str:  # Any: two messages of one kind
    """Return the changes from one message to the next, as JSON. The sequence number `round` is sent separately."""
    changed: dict[str, str] = {}
    for name, write in writers(type(after)):  # type: ignore[arg-type]
        old = getattr(before, name)
        new = getattr(after, name)
        if name == "round" or old is new or old == new:
            continue
        is_long = type(old) is type(new) is tuple and len(old) > FEW_ITEMS
        changed[written_name(name)] = _replaced(old, new) if is_long else write(new, packs=True)
    return join_fields(changed.items())


def _replaced(old: tuple[Any, ...], new: tuple[Any, ...]) -> str:
    """Return the splice that turns `old` into `new`: everything from the first to the last differing item."""
    shorter = min(len(old), len(new))
    start = 0
    same_at_end = 0
    while start < shorter and (old[start] is new[start] or old[start] == new[start]):
        start += 1
    while same_at_end < shorter - start:
        last = old[-1 - same_at_end]
        now_last = new[-1 - same_at_end]
        if last is not now_last and last != now_last:
            break
        same_at_end += 1
    items = to_json(new[start : len(new) - same_at_end], packs=True)
    return f'{{"start":{start},"end":{len(old) - same_at_end},"items":{items}}}'


def read_changes(before: Any, data: Any) -> dict[str, Any]:
    """Return the new value of each field that has changed since the message `before`.

    :raises ShapeError: when `data` is no change of that message.
    """
    changed = parse_dict(data, "changes")
    lists = [name for name, _ in writers(before.__class__) if type(getattr(before, name)) is tuple]
    parts: dict[str, Any] = {name: changed.get(written_name(name)) for name in lists}
    parts = {name: part for name, part in parts.items() if type(part) is dict}
    new = parse_given(before.__class__, changed | {written_name(name): it.get("items") for name, it in parts.items()})
    for name, part in parts.items():
        old = getattr(before, name)
        start = part.get("start")
        end = part.get("end")
        if type(start) is not int or type(end) is not int or not 0 <= start <= end <= len(old):
            raise ShapeError(f"{name}: expected a part of a list of {len(old)}")
        new[name] = old[:start] + new[name] + old[end:]
        if len(new[name]) > LONGEST_LIST:
            raise ShapeError("expected a shorter list")
    return new
