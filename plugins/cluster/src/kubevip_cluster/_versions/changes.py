"""Lists the differences between two versions. Does no I/O.

The list names keys and never shows their values, because a value may be a secret, and `kubevip apply` often runs in a
hook whose output is logged.
"""

from __future__ import annotations

from typing import TYPE_CHECKING, cast

import yaml

if TYPE_CHECKING:
    from collections.abc import Iterator, Mapping
    from pathlib import PurePath

    from kubevip_cluster._versions.version import Version

#: The keys that tell the entries of a list apart, in order of preference.
_LABELS = (("name",), ("address", "port"), ("host", "path"), ("certFile",))


def list_changes(old: Version, new: Version, directory: PurePath) -> list[str]:
    """Return a line such as "add loadBalancers[site]" for each difference. The files are named as in `directory`."""
    changes = list(_compare(_parse(old.text), _parse(new.text), ""))
    if not changes and old.text != new.text:
        changes.append("change only comments or layout")
    return [*changes, *_compare_entries(old.files, new.files, f"{directory}/", "")]


def _parse(text: str) -> object:
    try:
        return yaml.load(text.encode(errors="replace"), yaml.BaseLoader)  # it makes only text, lists and mappings
    except yaml.YAMLError:  # version 0 is whatever the file had
        return None


def _compare(old: object, new: object, path: str) -> Iterator[str]:
    if old == new:
        return
    inner: list[str] = []
    old_entries = _label(old)
    new_entries = _label(new)
    if isinstance(old, dict) and isinstance(new, dict):
        start = f"{path}." if path else ""
        inner += _compare_entries(cast("dict[str, object]", old), cast("dict[str, object]", new), start, "")
    elif old_entries is not None and new_entries is not None:
        inner += _compare_entries(old_entries, new_entries, f"{path}[", "]")
    yield from inner or [f"change {path or 'everything'}"]


def _compare_entries(old: Mapping[str, object], new: Mapping[str, object], start: str, end: str) -> Iterator[str]:
    for key in {**old, **new}:
        path = f"{start}{key}{end}"
        if key in old and key in new:
            yield from _compare(old[key], new[key], path)
            continue
        verb = "add" if key in new else "remove"
        labels = _label(new.get(key, old.get(key)))
        yield from [f"{verb} {path}[{label}]" for label in labels or ()] or [f"{verb} {path}"]


def _label(value: object) -> Mapping[str, object] | None:
    """Return the entries of a list by their names; None if it is no list, or an entry has no name of its own."""
    if not isinstance(value, list):
        return None
    entries = cast("list[object]", value)
    labelled = {_name(entry): entry for entry in entries}
    return labelled if len(labelled) == len(entries) and "" not in labelled else None


def _name(entry: object) -> str:
    fields = cast("dict[str, object]", entry) if isinstance(entry, dict) else {}
    names = (" ".join(str(fields[key]) for key in keys if key in fields) for keys in _LABELS)
    return next(filter(None, names), "")
