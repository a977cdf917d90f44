"""The list-and-watch protocol of Kubernetes, without I/O: keeps a local copy of a collection of objects.

`Reflector` sends the requests and passes the responses to `Reflection`, which updates the copy and returns the changes.
The client lists the collection in pages, and then watches from the list's resourceVersion. If the server no longer has
that version, the client lists again, and `Reflection` reports the difference. See "Efficient detection of changes" in
the Kubernetes API concepts.
"""

from __future__ import annotations

import enum
from typing import TYPE_CHECKING, Generic, TypeVar

from attrs import frozen

from kubevip_k8s import fields
from kubevip_k8s._errors import BadAnswer, error_of_event
from kubevip_k8s.fields import Key, as_mapping, as_text

if TYPE_CHECKING:
    from collections.abc import Callable, Mapping

    from kubevip_k8s._api import JsonObject

#: The part of an object that is kept.
KeptT = TypeVar("KeptT")


class ChangeKind(enum.Enum):
    """How an object changed."""

    ADDED = "added"
    MODIFIED = "modified"
    DELETED = "deleted"


@frozen(kw_only=True)
class Change(Generic[KeptT]):
    """A change of one object. Both `object` and `old` are results of the reflector's `keep`.

    `object` is the new state, or the last known state of a deleted object. `old` is the previous state.
    """

    kind: ChangeKind
    key: Key
    object: KeptT
    old: KeptT | None = None


class Reflection(Generic[KeptT]):
    """The copy of a collection. `version` is the resourceVersion to watch from; None: a list is needed first.

    :param keep: returns the fields to keep of an object. It must be pure, and accept any JSON object.
    """

    def __init__(self, keep: Callable[[JsonObject], KeptT]) -> None:
        self.objects: dict[Key, KeptT] = {}
        self.version: str | None = None
        self._keep = keep
        self._versions: dict[Key, str] = {}  # the resourceVersion of each object in the copy
        self._listed: dict[Key, KeptT] = {}  # the objects of the list in progress
        self._listed_versions: dict[Key, str] = {}

    def restore(self, version: str | None, objects: Mapping[Key, KeptT]) -> list[Change[KeptT]]:
        """Begin with a saved copy, as it was at `version`; return the changes from an empty copy."""
        assert not self.objects
        self.version = version
        self.objects = dict(objects)
        self._versions = dict.fromkeys(self.objects, "")  # unknown, so the next list reports each as modified
        return [Change(kind=ChangeKind.ADDED, key=key, object=kept) for key, kept in self.objects.items()]

    def begin_list(self) -> None:
        """Start a new list. The current copy stays in use until that list is complete."""
        self.version = None
        self._listed = {}
        self._listed_versions = {}

    def add_item(self, item: object) -> None:
        """Add one object of a list.

        :raises BadAnswer: the item is no object with a name.
        """
        found = _object(item)
        key = key_of(found)
        self._listed[key] = self._keep(found)
        self._listed_versions[key] = fields.version_of(found)

    def end_page(self, page: JsonObject) -> str | None:
        """Read a page's metadata; return the token of the next page, None when this was the last.

        :raises BadAnswer: the answer is no page of a list.
        """
        metadata = as_mapping(page.get("metadata"))
        if page.get("items") is not None or "resourceVersion" not in metadata:
            raise BadAnswer("expected a list of objects")
        token = as_text(metadata.get("continue"))
        if token:
            return token
        self.version = as_text(metadata["resourceVersion"])
        return None

    def is_ahead_of(self, page: JsonObject) -> bool:
        """Return whether a fresh page has an older version than the copy, as after a restore from a backup."""
        now = fields.version_of(page)
        then = self.version or ""
        return now.isdecimal() and then.isdecimal() and int(now) < int(then)

    def end_list(self) -> list[Change[KeptT]]:
        """Replace the copy with the completed list, and return the difference."""
        changes = [
            Change(kind=ChangeKind.DELETED, key=key, object=old, old=old)
            for key, old in self.objects.items()
            if key not in self._listed
        ]
        for key, new in self._listed.items():
            if key not in self.objects:
                changes.append(Change(kind=ChangeKind.ADDED, key=key, object=new))
            elif self._versions[key] != self._listed_versions[key]:
                changes.append(Change(kind=ChangeKind.MODIFIED, key=key, object=new, old=self.objects[key]))
        self.objects = self._listed
        self._listed = {}
        self._versions = self._listed_versions
        self._listed_versions = {}
        return changes

    def apply_event(self, event: JsonObject) -> Change[KeptT] | None:
        """Apply an event of a watch; None: nothing changed.

        :raises Gone: the server no longer has the version; list again.
        :raises ApiError: the server reports an error of the watch.
        :raises BadAnswer: the event is malformed.
        """
        kind = event.get("type")
        found = event.get("object")
        if kind == "ERROR":
            raise error_of_event(found)
        new = _object(found)
        version = fields.version_of(new)
        if kind == "BOOKMARK":
            self.version = version
            return None
        key = key_of(new)
        if kind == "DELETED":
            self.version = version
            self._versions.pop(key, None)
            if key not in self.objects:
                return None
            return Change(kind=ChangeKind.DELETED, key=key, object=self._keep(new), old=self.objects.pop(key))
        if kind not in ("ADDED", "MODIFIED"):
            raise BadAnswer(f"a watch sent an event of the type {kind!r}")
        self.version = self._versions[key] = version
        is_new = key not in self.objects
        old = self.objects.get(key)
        self.objects[key] = kept = self._keep(new)
        return Change(kind=ChangeKind.ADDED if is_new else ChangeKind.MODIFIED, key=key, object=kept, old=old)


def key_of(found: JsonObject) -> Key:
    """Return the namespace and name of an object.

    :raises BadAnswer: the object has no name.
    """
    namespace, name = fields.key_of(found)
    if not name:
        raise BadAnswer("an object without a name")
    return namespace, name


def _object(value: object) -> JsonObject:
    if not isinstance(value, dict):
        raise BadAnswer(f"expected an object, got {type(value).__name__}")
    return as_mapping(value)  # pyright: ignore[reportUnknownArgumentType] -- JSON's keys are strings
