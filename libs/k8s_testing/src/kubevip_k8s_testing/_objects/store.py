"""Stores the objects of the fake Kubernetes API server with their versions and history, as etcd does for a real one.

The history is a log of all writes. A watch replays the log from its version, and a later page of a list undoes the log
to see the objects as they were at the first page. `compact` drops the log.
"""

from __future__ import annotations

import base64
import binascii
import json
from typing import TYPE_CHECKING

from attrs import frozen

from kubevip_k8s_testing._objects.status import bad_request, expired

if TYPE_CHECKING:
    from collections.abc import Iterable, Mapping

    from kubevip_k8s import Resource
    from kubevip_k8s_testing._objects.document import Document
    from kubevip_k8s_testing._objects.selectors import Selection

_FIRST_VERSION = 100


@frozen(kw_only=True)
class Key:
    """The identity of an object; the namespace of a cluster-wide object is ""."""

    resource: Resource
    namespace: str = ""
    name: str


@frozen(kw_only=True)
class Change:
    """One write: `old` is None for a creation, `new` for a deletion. Neither is changed afterwards."""

    version: int
    key: Key
    old: Document | None
    new: Document | None


@frozen(kw_only=True)
class Page:
    """A page of a list: its objects, its version, the next page's token ("": none), and how many objects are left."""

    items: tuple[Document, ...]
    version: int
    token: str = ""
    remaining: int = 0


@frozen(kw_only=True)
class Backup:
    """All objects at one version."""

    version: int
    objects: Mapping[Key, Document]


def _token(version: int, key: Key) -> str:
    return base64.urlsafe_b64encode(json.dumps([version, key.namespace, key.name]).encode()).decode()


def _of_token(token: str) -> tuple[int, tuple[str, str]]:
    try:
        version, namespace, name = json.loads(base64.urlsafe_b64decode(token))
        return int(version), (str(namespace), str(name))
    except binascii.Error, ValueError, TypeError:
        raise bad_request("continue key is not valid: it cannot be decoded") from None


class Store:
    """The objects by key. Each write gets a new, higher version from one counter for all resources.

    Only a restore from a backup lowers the version.
    """

    def __init__(self) -> None:
        self.version = _FIRST_VERSION
        self.compacted = _FIRST_VERSION  # the oldest version that lists and watches can still use
        self._objects: dict[Key, Document] = {}
        self._log: list[Change] = []

    def get(self, key: Key) -> Document | None:
        """Return the stored object itself, or None."""
        return self._objects.get(key)

    def all_keys(self) -> tuple[Key, ...]:
        """Return the keys of all objects."""
        return tuple(self._objects)

    def write(self, key: Key, document: Document | None) -> Change:
        """Store an object under the next version, which is written into it; None deletes."""
        self.version += 1
        old = self._objects.get(key)
        if document is None:
            self._objects.pop(key, None)
            if old is not None:  # a deleted object in a watch carries the version of its deletion
                old = old | {"metadata": old["metadata"] | {"resourceVersion": str(self.version)}}
        else:
            document["metadata"]["resourceVersion"] = str(self.version)
            self._objects[key] = document
        change = Change(version=self.version, key=key, old=old, new=document)
        self._log.append(change)
        return change

    def compact(self) -> None:
        """Drop the history: lists and watches from before now are answered with 410."""
        self.compacted = self.version
        self._log.clear()

    def save(self) -> Backup:
        """Return a backup of all objects."""
        return Backup(version=self.version, objects=dict(self._objects))

    def restore(self, backup: Backup) -> None:
        """Restore a backup, with its version; the history is forgotten."""
        self.version = backup.version
        self._objects = dict(backup.objects)
        self.compact()

    def since(self, version: int) -> list[Change]:
        """Return the changes after a version.

        :raises Refusal: 410: the version is compacted.
        """
        if version < self.compacted:
            raise expired(f"too old resource version: {version} ({self.compacted})")
        return [change for change in self._log if change.version > version]

    def _at(self, version: int) -> dict[Key, Document]:
        """Return all objects as they were at `version`, by undoing the later changes."""
        objects = dict(self._objects)
        for change in reversed(self._log):
            if change.version <= version:
                break
            if change.old is None:
                objects.pop(change.key, None)
            else:
                objects[change.key] = change.old
        return objects

    def page(self, selection: Selection, *, limit: int = 0, token: str = "", version: int | None = None) -> Page:
        """Return the first or the next part of a list; all parts are of one version.

        :param limit: at most this many objects; 0 is all of them.
        :raises Refusal: 410: that version is compacted; 400: not a token.
        """
        after: tuple[str, str] | None = None
        if token:
            version, after = _of_token(token)
        version = self.version if version is None else version
        if version < self.compacted:
            raise expired(
                "The provided continue parameter is too old to display a consistent list result. You can start a new "
                "list without the continue parameter."
            )
        found = sorted(_selected(selection, self._at(version)), key=lambda pair: (pair[0].namespace, pair[0].name))
        if after is not None:
            found = [pair for pair in found if (pair[0].namespace, pair[0].name) > after]
        part = found[:limit] if limit else found
        remaining = len(found) - len(part)
        return Page(
            items=tuple(document for _, document in part),
            version=version,
            token=_token(version, part[-1][0]) if remaining else "",
            remaining=0 if selection.is_narrow else remaining,
        )


def _selected(selection: Selection, objects: dict[Key, Document]) -> Iterable[tuple[Key, Document]]:
    return [(key, document) for key, document in objects.items() if selection.selects(key.resource, document)]
