"""Answers the requests that commands send to a running daemon, or passes them on to its services."""

from __future__ import annotations

from typing import TYPE_CHECKING

from kubevip._contract.desired import Kind
from kubevip._runtime.moves import confirm_move
from kubevip.abc import SupportsPlacement, SupportsRequests
from kubevip.errors import ControlError

if TYPE_CHECKING:
    from collections.abc import Awaitable, Callable, Mapping

    from kubevip._config.sources import Sources
    from kubevip._daemon.backend_drain import BackendDrain
    from kubevip._daemon.control_socket import Request
    from kubevip._daemon.upgrades import Upgrades
    from kubevip._runtime.reconciler import Reconciler
    from kubevip._runtime.status_store import StatusStore


class Requests:
    """Answers requests of the control socket; `status` makes the whole status."""

    def __init__(
        self,
        reconciler: Reconciler,
        sources: Sources,
        store: StatusStore,
        status: Callable[[], Awaitable[Mapping[str, object]]],
        upgrades: Upgrades,
        backend_drain: BackendDrain,
    ) -> None:
        self._reconciler, self._sources, self._store, self._status = reconciler, sources, store, status
        self._upgrades, self._backend_drain = upgrades, backend_drain

    async def answer(self, request: Request) -> object:
        """Carry out one request.

        :raises ControlError: when it is refused; the message is for people.
        """
        if request.kind is not None:
            return await self._of_service(request)
        match request.verb:
            case "status":
                return dict(await self._status())
            case "reload":
                return await self._reload(wait=_truth(request.args, "wait"))
            case "upgrade":
                return await self._upgrades.upgrade(_text(request.args, "software"), _text(request.args, "program"))
            case "process":
                return self._upgrades.describe_process()
            case "move":
                return await self._move(_text(request.args, "group"), _text(request.args, "to"))
            case "drain":
                return self._drain(undo=_truth(request.args, "undo"))
            case "backend":
                name, is_drained = _text(request.args, "name"), _truth(request.args, "drain")
                return await self._backend_drain.change(name, await self._reconciler.backends(), is_drained=is_drained)
            case verb:
                raise ControlError(f"unknown request {verb!r}")

    async def _of_service(self, request: Request) -> object:
        try:
            kind = Kind(request.kind)
        except ValueError:
            raise ControlError(f"there is no kind {request.kind!r}") from None
        service = self._reconciler.opened(kind, request.name or "")
        if service is None:
            raise ControlError(f"{kind.value} {request.name!r} is not open here")
        if not isinstance(service, SupportsRequests):
            raise ControlError(f"{kind.value} {request.name!r} answers no requests")
        return await service.request(request.verb, request.args)

    async def _reload(self, *, wait: bool) -> str:
        if not wait:
            self._sources.read_again()
            return "reading the configuration again"
        if (refusal := await self._sources.read_and_wait()) is not None:
            problems = "\n".join(map(str, refusal.problems))
            raise ControlError(f"{refusal.origin} is refused; the previous configuration stays in force:\n{problems}")
        return "the configuration was read again"

    async def _move(self, group: str, to: str) -> str:
        found = next((it for it in self._store.snapshot().groups if it.name == group), None)
        if found is None:
            known = ", ".join(it.name for it in self._store.snapshot().groups) or "none"
            raise ControlError(f"there is no group {group!r} (groups: {known})")
        if found.has_many_holders:
            raise ControlError(f"group {group!r}: every fit node holds it; to take a node out, run kubevip drain there")
        election = self._reconciler.opened(Kind.ELECTION, found.election)
        if not isinstance(election, SupportsPlacement):
            raise ControlError(f"group {group!r}: election {found.election!r} cannot move a group")
        if to == self._store.node and self._reconciler.is_drained:
            raise ControlError(f"group {group!r}: {to} is drained and would give it away; first kubevip drain --undo")
        await election.move(group, to)
        return await confirm_move(group, to, self._store, self._reconciler)

    def _drain(self, *, undo: bool) -> str:
        self._reconciler.drain(undo=undo)
        return (
            "this node holds addresses again when its turn comes"
            if undo
            else "this node gives its addresses to others; undo with: kubevip drain --undo"
        )


def _text(args: Mapping[str, object], name: str) -> str:
    value = args.get(name)
    if not isinstance(value, str) or not value:
        raise ControlError(f"{name} is missing")
    return value


def _truth(args: Mapping[str, object], name: str) -> bool:
    """Return a boolean argument; false if it is absent."""
    value = args.get(name, False)
    if not isinstance(value, bool):
        raise ControlError(f"{name}: expected true or false, got {value!r}")
    return value
