"""The hook that edits the backends of load balancers before the configuration is resolved.

The runtime sees only the result, as an ordinary change of the configuration.
"""

from __future__ import annotations

from typing import TYPE_CHECKING, Any, Protocol

from attrs import evolve

from kubevip._contract.desired import Desired
from kubevip._contract.toolbox.persistent_map import PersistentMap
from kubevip._contract.toolbox.sizes import PER_TURN
from kubevip._contract.toolbox.turns import in_turns

if TYPE_CHECKING:
    from collections.abc import Mapping, Sequence

    from kubevip._contract.desired import LoadBalancer
    from kubevip._contract.toolbox.latest import Latest

_Parts = PersistentMap[str, Desired]


class BackendEditor(Protocol):
    """Adds or changes backends."""

    @property
    def revision(self) -> Latest[Any]:
        """Gets a new value, of any type, whenever `edit` may give other results."""
        ...

    def note_snapshot(self, source: str, desired: Desired) -> None:
        """Receive each snapshot that a source publishes, before it is edited."""

    def edit(self, balancer: LoadBalancer) -> LoadBalancer:
        """Return `balancer` with the edited backends; the same object if there is nothing to edit."""
        ...


class BackendEdits:
    """Applies `editors`, in order, to the snapshots of all sources.

    A part of a snapshot is edited again only if the part or an editor has changed, and stays the same object unless
    the result differs. A change of one Service among thousands therefore stays cheap.
    """

    def __init__(self, editors: Sequence[BackendEditor]) -> None:
        self.editors = editors
        self._edited_revisions = self.revisions
        self._parts: dict[str, tuple[_Parts, _Parts]] = {}  # by source: as published, and as edited

    @property
    def revisions(self) -> list[object]:
        """The current revision of each editor."""
        return [editor.revision.value for editor in self.editors]

    def edit(self, desired: Desired) -> Desired:
        """Return a whole snapshot with edited backends, at once; the same object if there is nothing to edit."""
        parts = desired.parts
        for name, part in desired.parts.items():
            edited = self.edit(part)
            if edited is not part:
                parts = parts.with_item(name, edited)
        return self._edit_own_balancers(desired, parts)

    async def update(self, snapshots: Mapping[str, Desired]) -> dict[str, Desired]:
        """Return the snapshots, by source, with edited backends. Other tasks run meanwhile."""
        revisions = self.revisions
        edit_all = revisions != self._edited_revisions
        result = dict[str, Desired]()
        parts = dict[str, tuple[_Parts, _Parts]]()
        for source, desired in snapshots.items():
            edited = await self._update_parts(source, desired.parts, edit_all=edit_all)
            parts[source] = desired.parts, edited
            result[source] = self._edit_own_balancers(desired, edited)
        self._parts = parts
        self._edited_revisions = revisions
        return result

    async def _update_parts(self, source: str, published: _Parts, *, edit_all: bool) -> _Parts:
        before, result = self._parts.get(source, (_Parts(), _Parts()))
        names = dict.fromkeys(published.changed_since(before))
        async for name in in_turns({**names, **dict.fromkeys(published)} if edit_all else names, PER_TURN):
            part = published.get(name)
            if part is None:
                result = result.without(name)
                continue
            edited = self.edit(part)
            if name in names or edited != result[name]:
                result = result.with_item(name, edited)
        return result

    def _edit_own_balancers(self, desired: Desired, parts: _Parts) -> Desired:
        balancers = desired.load_balancers
        for editor in self.editors:
            balancers = tuple(map(editor.edit, balancers))
        if parts is desired.parts and balancers == desired.load_balancers:
            return desired
        return evolve(desired, load_balancers=balancers, parts=parts)
