"""One open watch of the fake Kubernetes API server.

The server passes every write to `Watch.follow`, which queues an event if the watch's selectors match the object. The
connection takes the events with `pop_events`.
"""

from __future__ import annotations

import copy
from collections import deque
from typing import TYPE_CHECKING

from attrs import field, mutable

from kubevip_k8s_testing._objects.document import Document
from kubevip_k8s_testing._objects.status import Refusal

if TYPE_CHECKING:
    from kubevip_k8s_testing._objects.selectors import Selection
    from kubevip_k8s_testing._objects.store import Change


@mutable(kw_only=True, eq=False)
class Watch:
    """An open watch: the server sends its events, and ends it after `timeout_seconds` or when it `is_over`."""

    selection: Selection
    version: int
    wants_bookmarks: bool = False
    timeout_seconds: float
    is_over: bool = False
    is_cut: bool = False  #: its connection breaks instead of ending in order
    user: str = ""
    _pending: deque[Document] = field(factory=lambda: deque[Document]())

    def start_with(self, documents: tuple[Document, ...]) -> None:
        """Send the existing objects, as a watch without a version does."""
        self._pending.extend(_event("ADDED", document) for document in documents)

    def follow(self, change: Change) -> None:
        """Queue the event for a change: an object that enters the selection is added, one that leaves it deleted.

        Only changes newer than the requested version are reported (cacheWatcher.process), even when versions go back.
        """
        if change.version <= self.version:
            return
        self.version = change.version
        was = self.selection.selects(change.key.resource, change.old)
        now = self.selection.selects(change.key.resource, change.new)
        if change.new is not None and now:
            self._pending.append(_event("MODIFIED" if was else "ADDED", change.new))
        elif change.old is not None and was:
            version = {"resourceVersion": str(change.version)}
            self._pending.append(_event("DELETED", change.old | {"metadata": change.old["metadata"] | version}))

    def refuse(self, refusal: Refusal) -> None:
        """End the watch with an ERROR event."""
        self._pending.append({"type": "ERROR", "object": refusal.document})
        self.is_over = True

    def bookmark(self) -> Document:
        """Return an event that has only the version that this watch has reached."""
        resource = self.selection.resource
        metadata = {"resourceVersion": str(self.version), "creationTimestamp": None}
        document = {"kind": resource.kind, "apiVersion": resource.api_version, "metadata": metadata}
        return {"type": "BOOKMARK", "object": document}

    def pop_events(self) -> tuple[Document, ...]:
        """Return the events that were not taken yet, oldest first."""
        events = tuple(self._pending)
        self._pending.clear()
        return events


def _event(kind: str, document: Document) -> Document:
    return {"type": kind, "object": copy.deepcopy(document)}
