"""Answers the requests that commands such as `kubevip move` and `kubevip reload` send to a running daemon.

The control socket passes each request to `Requests.answer`. A request that names a service, such as the election
"raft", is forwarded to that service.
"""

from __future__ import annotations

from collections.abc import Mapping
from itertools import chain
from typing import TYPE_CHECKING

from anyio import move_on_after, sleep
from attrs import asdict

from kubevip._contract.desired import Backend, Kind
from kubevip._contract.toolbox.sizes import CHEAP_PER_TURN
from kubevip._contract.toolbox.turns import in_turns
from kubevip._runtime.resolved import Resolved
from kubevip.abc import SupportsRequests
from kubevip.errors import ControlError, KubevipError
from kubevip.status import part, text
from kubevip_daemon._process.moving.moves import Moves
from kubevip_daemon._process.moving.pair_move import PairMove

if TYPE_CHECKING:
    from collections.abc import Awaitable, Callable

    from kubevip._runtime.context import Observers
    from kubevip._runtime.reconciler import Reconciler
    from kubevip._runtime.status_store import StatusStore
    from kubevip_daemon._config.sources import Sources
    from kubevip_daemon._process.backend_drain import BackendDrain
    from kubevip_daemon._process.control_socket import Request
    from kubevip_daemon._process.node_drain import NodeDrain
    from kubevip_daemon._process.process import Process
    from kubevip_daemon._process.upgrades import Upgrades

#: How long a command waits for its change to take effect. A reload can then name the interruptions.
APPLY_SECONDS = 5.0

POLL_SECONDS = 0.01

#: The requests that `peers` passes to the other members. None is a command of a user, so they are not logged.
_VERBS_FOR_PEERS = ("status", "history", "report", "exchange")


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
        node_drain: NodeDrain,
        observers: Observers,
        process: Process,
    ) -> None:
        self._reconciler = reconciler
        self._sources = sources
        self._store = store
        self._status = status
        self._upgrades = upgrades
        self._backend_drain = backend_drain
        self._node_drain = node_drain
        self._moves = Moves(reconciler, sources, store, observers, PairMove(store.node, status, node_drain, observers))
        self._observers = observers
        self._process = process

    async def answer(self, request: Request) -> object:
        """Carry out one request.

        :raises ControlError: when it is refused; the message is for people.
        """
        if request.kind is not None:
            return await self._forward_to_service(request)
        match request.verb:
            case "status":
                return dict(await self._status())
            case "groups":
                return await self._groups(request.args)
            case "reload":
                is_everywhere = _read_flag(request.args, "everywhere")
                return await self._reload(wait=_read_flag(request.args, "wait"), is_everywhere=is_everywhere)
            case "upgrade":
                return await self._upgrades.upgrade(
                    _read_text(request.args, "software"), _read_text(request.args, "program")
                )
            case "process":
                return {**self._upgrades.describe_process(), "config": self._process.config_file}
            case "validate":
                return await self._process.validate(_read_text(request.args, "file"), self._sources.file)
            case "stop":
                return self._process.stop()
            case "peers":
                node = text(request.args, "node") or None
                return await self._ask_peers(_read_text(request.args, "verb"), part(request.args, "args"), node)
            case "move":
                return await self._moves.move(_read_text(request.args, "group"), _read_text(request.args, "to"))
            case "retry":
                return await self._moves.retry_here(_read_text(request.args, "group"))
            case "drain":
                flags = {name: _read_flag(request.args, name) for name in ("undo", "persist", "wait")}
                return await self._node_drain.change(text(request.args, "node") or None, **flags)
            case "backend":
                return await self._drain_backend(_read_text(request.args, "name"), _read_flag(request.args, "drain"))
            case verb:
                raise ControlError(f"unknown request {verb!r}")

    async def _forward_to_service(self, request: Request) -> object:
        try:
            kind = Kind(request.kind)
        except ValueError:
            raise ControlError(f"there is no kind {request.kind!r}") from None
        service = self._reconciler.opened(kind, request.name or "")
        if service is None and request.verb == "exchange":
            return None  # after an error, the other member could not tell this node from one that is down
        if service is None:
            raise ControlError(f"{kind.value} {request.name!r} is not open here")
        if not isinstance(service, SupportsRequests):
            raise ControlError(f"{kind.value} {request.name!r} answers no requests")
        return await service.request(request.verb, request.args)

    async def _ask_peers(self, verb: str, args: Mapping[str, object], node: str | None) -> object:
        """Return the "answer" or the "error" of `node`, or of each other member, by name.

        The result is empty if no observer can ask them.
        """
        if verb not in _VERBS_FOR_PEERS:
            raise ControlError(f"expected one of {', '.join(_VERBS_FOR_PEERS)}, got {verb!r}")
        answers = await self._observers.ask_peers(verb, args, node)
        return {
            name: {"error": str(it)} if isinstance(it, KubevipError) else {"answer": it} for name, it in answers.items()
        }

    async def _groups(self, args: Mapping[str, object]) -> object:
        """Return all groups, or only `group`, when the change counter differs from `changes`, or after `seconds`."""
        store = self._store
        seconds = args.get("seconds")
        name = args.get("group")
        with move_on_after(min(seconds, 1.0) if isinstance(seconds, float) else 0):
            await store.changes.wait_until(lambda count: count != args.get("changes"))
        changes = store.changes.value
        if name is None:
            groups = (await store.take_snapshot()).groups
        else:
            read_status = store.groups.get(str(name))
            groups = (read_status(),) if read_status else ()
        return {"node": store.node, "changes": changes, "groups": [asdict(it) async for it in in_turns(groups)]}

    async def _reload(self, *, wait: bool, is_everywhere: bool) -> str:
        """Read the configuration again. With `wait`, return its warnings when it is in effect, or raise its errors."""
        if not wait:
            self._sources.read_again()
            return "reading the configuration again"
        refusal = await self._sources.read_and_wait()
        if refusal is not None:
            problems = "\n".join(map(str, refusal.problems))
            raise ControlError(f"{refusal.origin} is refused; the previous configuration stays in effect:\n{problems}")
        warnings = [str(problem) for problem in self._sources.warnings]
        await self._wait_until_applied()
        interruptions = self._reconciler.interruptions.take(is_everywhere=is_everywhere)
        return "\n".join(("the configuration was read again", *warnings, *interruptions))

    async def _drain_backend(self, name: str, is_drained: bool) -> str:
        backends = await _list_backends(self._sources.wanted.value or Resolved())
        resolved = await _list_resolved(self._store)
        report = await self._backend_drain.change(name, backends, resolved, is_drained=is_drained)
        await self._wait_until_applied()
        return report

    async def _wait_until_applied(self) -> None:
        """Wait until the newest configuration file and the drained backends are in effect; has a timeout."""
        with move_on_after(APPLY_SECONDS):
            is_applied = False
            while not is_applied:  # one pause more: bound listeners take an edit in a task of their own
                is_applied = self._sources.is_merged and self._reconciler.applied.value is self._sources.wanted.value
                await sleep(POLL_SECONDS)


async def _list_backends(resolved: Resolved) -> list[Backend]:
    """Return the backends of all load balancers, whichever node holds their addresses."""
    balancers = chain.from_iterable(it.load_balancers for it in chain([resolved], resolved.parts.values()))
    return [backend async for balancer in in_turns(balancers, CHEAP_PER_TURN) for backend in balancer.backends]


async def _list_resolved(store: StatusStore) -> list[Backend]:
    """Return the backends that the listeners of this node have found behind host names."""
    listeners = in_turns(store.listeners.now.values(), CHEAP_PER_TURN)
    return [row.backend async for listener in listeners for row in listener.health.backends if row.backend.host]


def _read_text(args: Mapping[str, object], name: str) -> str:
    value = args.get(name)
    if not isinstance(value, str) or not value:
        raise ControlError(f"{name} is missing")
    return value


def _read_flag(args: Mapping[str, object], name: str) -> bool:
    """Return a boolean argument; false if it is absent."""
    value = args.get(name, False)
    if not isinstance(value, bool):
        raise ControlError(f"{name}: expected true or false, got {value!r}")
    return value
