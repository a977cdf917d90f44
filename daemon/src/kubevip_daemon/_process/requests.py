"""Answers the requests that commands such as `kubevip move` and `kubevip reload` send to a running daemon.

The control socket passes each request to `Requests.answer`. A request that names a service, such as the election
"raft", is forwarded to that service.
"""

from __future__ import annotations

from collections.abc import Mapping
from contextlib import suppress
from functools import partial
from itertools import chain
from typing import TYPE_CHECKING, TypeVar, cast

from anyio import current_time, move_on_after, sleep
from attrs import asdict

from kubevip._contract.desired import Backend, Kind, Placement
from kubevip._contract.fitness import FitnessScale
from kubevip._contract.health import Level
from kubevip._contract.names import LOOK, RETRY
from kubevip._contract.toolbox.sizes import CHEAP_PER_TURN
from kubevip._contract.toolbox.turns import in_turns
from kubevip._runtime.resolved import Resolved
from kubevip.abc import SupportsFitness, SupportsPlacement, SupportsRequests, SupportsStatus
from kubevip.errors import ControlError, KubevipError
from kubevip.status import part, rows, text
from kubevip_daemon._process.pair_move import PairMove, spell_member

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

T = TypeVar("T")

#: How long the addresses of a moved group may take to answer; within the time of one request.
ANSWER_SECONDS = 40.0

#: If this node cannot probe the addresses, a move counts as done when the new holder has kept the group this long.
UNSEEN_SECONDS = 3.0

#: How long after a move this node may still report the previous holder.
STALE_HOLDER_SECONDS = 1.0

#: How long a node may take to become fit for a move after it was told to overlook a fault, and how long the election
#: then gets to learn of that.
RETRY_SECONDS = 5.0
FITNESS_SECONDS = 1.0

#: How long a command waits for its change to take effect. A reload can then name the interruptions.
APPLY_SECONDS = 5.0

#: The pause before each poll. The first pause leaves the CPU to the failover.
POLL_SECONDS = 0.05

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
        self._pair_move = PairMove(store.node, status, node_drain, observers)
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
                return await self._move(_read_text(request.args, "group"), _read_text(request.args, "to"))
            case "retry":
                return await self._retry_here(_read_text(request.args, "group"))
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
                await sleep(POLL_SECONDS / 5)

    async def _move_or_retry(self, group: str, to: str, move: Callable[[], Awaitable[T]]) -> T:
        """Call `move`. If that is refused, let the node `to` overlook a fault that only a holder can test."""
        try:
            return await move()
        except KubevipError:
            if not await self._retry_on(to, group):
                raise
        return await move()

    async def _retry_on(self, node: str, group: str) -> bool:
        """Call `_retry_here` on a node; return False if that node cannot be asked."""
        if spell_member(node, [self._store.node]) == self._store.node:
            return await self._retry_here(group)
        with move_on_after(RETRY_SECONDS + 2 * FITNESS_SECONDS), suppress(KubevipError):
            return (await self._observers.ask_peers(RETRY, {"group": group}, node)).get(node) is True
        return False

    async def _retry_here(self, group: str) -> bool:
        """Tell the announcers to overlook such faults; return whether that has made this node fit for the group."""
        read_status = self._store.groups.get(group)
        if read_status is None or read_status().is_leading:
            return False
        if not any(it is True for it in await _tell_announcers(RETRY, {"group": group}, self._reconciler)):
            return False
        with move_on_after(RETRY_SECONDS) as waiting:
            while read_status().fitness < FitnessScale.SERVES_ALL:
                await sleep(POLL_SECONDS)
        await sleep(FITNESS_SECONDS)
        return not waiting.cancelled_caught

    async def _move(self, group: str, to: str) -> str:
        """Move a group to the node `to`, and wait until its addresses answer there."""
        found = next((it for it in self._store.snapshot().groups if it.name == group), None)
        if found is None:
            known = ", ".join(it.name for it in self._store.snapshot().groups) or "none"
            raise ControlError(f"there is no group {group!r} (groups: {known})")
        if found.has_many_holders:
            raise ControlError(f"group {group!r}: every fit node holds it; to take a node out, run kubevip drain there")
        election = self._reconciler.opened(Kind.ELECTION, found.election)
        if election is None:
            raise ControlError(
                f"group {group!r}: election {found.election!r} is not running on {self._store.node}, because it is "
                "starting or has failed; see kubevip status, or run this command on another node"
            )
        follows_drain = isinstance(election, SupportsFitness) and not self._reconciler.is_alone(group)
        if follows_drain and not isinstance(election, SupportsPlacement):
            groups = (self._sources.wanted.value or Resolved()).groups
            placement = next((it.placement for it in groups if it.name == group), Placement())
            return await self._move_or_retry(group, to, partial(self._pair_move.move, group, to, placement))
        if not isinstance(election, SupportsPlacement):
            raise ControlError(f"group {group!r}: election {found.election!r} cannot move a group")
        to = spell_member(to, _list_members(election, self._store.node))
        if to == self._store.node and self._reconciler.is_drained:
            raise ControlError(
                f"group {group!r}: {to} is drained and would give it away; first run kubevip drain --undo"
            )
        since = None if found.leader == to else current_time()
        await self._move_or_retry(group, to, partial(election.move, group, to))
        return await _confirm_move(group, to, since, self._store, self._reconciler)


def _list_members(election: object, own: str) -> list[str]:
    status: Mapping[str, object] = election.status() if isinstance(election, SupportsStatus) else {}
    return [own, *(text(row, "name") for row in rows(status, "members"))]


async def _list_backends(resolved: Resolved) -> list[Backend]:
    """Return the backends of all load balancers, whichever node holds their addresses."""
    balancers = chain.from_iterable(it.load_balancers for it in chain([resolved], resolved.parts.values()))
    return [backend async for balancer in in_turns(balancers, CHEAP_PER_TURN) for backend in balancer.backends]


async def _list_resolved(store: StatusStore) -> list[Backend]:
    """Return the backends that the listeners of this node have found behind host names."""
    listeners = in_turns(store.listeners.now.values(), CHEAP_PER_TURN)
    return [row.backend async for listener in listeners for row in listener.health.backends if row.backend.host]


async def _confirm_move(group: str, to: str, since: float | None, store: StatusStore, reconciler: Reconciler) -> str:
    """Wait until all addresses of `group` answer on the node `to`; return a line for the user.

    The election has given the group to that node, but its announcers may still be at work, or fail.

    :param since: when the move began; None if `to` had the group already.
    :raises ControlError: when the group leaves that node again, or an address does not answer in time.
    """
    names = {vip.name for vip in store.vips.now.values() if vip.group == group}
    began = current_time()
    answering = set[str]()
    while True:
        await sleep(POLL_SECONDS)
        if to == store.node:
            seen = _read_local_addresses(names, group, store)
        else:
            seen = await _ask_announcers(group, since, reconciler)
        answering |= {name for name, answers in seen.items() if answers}
        if names <= answering:
            return f"{group} is held by {to}"
        seconds = current_time() - began
        missing = ", ".join(sorted(seen.keys() - answering)[:3])
        leader = _leader_of(group, store)
        if seconds > STALE_HOLDER_SECONDS and leader not in (to, None):
            raise ControlError(f"group {group!r}: {to} could not hold it, and {leader} has it now; see the log of {to}")
        if not missing and seconds > UNSEEN_SECONDS:
            return f"{to} leads {group}; this node cannot see whether its addresses answer: run kubevip status on {to}"
        if seconds > ANSWER_SECONDS:
            raise ControlError(
                f"group {group!r} went to {to}, but {missing} has not answered within {ANSWER_SECONDS:g} s; "
                f"run kubevip status on {to}"
            )


def _read_local_addresses(names: set[str], group: str, store: StatusStore) -> dict[str, bool]:
    """Return whether this node holds each of these virtual IPs; raise ControlError if one has failed."""
    vips = [vip for name in names if (vip := store.vips.get(name)) is not None]
    failed = next((vip for vip in vips if vip.health.level is Level.FAILED), None)
    if failed:
        raise ControlError(f"group {group!r}: this node cannot hold {failed.name}: {failed.health.reason}")
    return {vip.name: vip.is_held for vip in vips}


async def _ask_announcers(group: str, since: float | None, reconciler: Reconciler) -> dict[str, bool]:
    """Return whether another node answers, for each address that an announcer can see."""
    seen: dict[str, bool] = {}
    for answer in await _tell_announcers(LOOK, {"group": group, "since": since}, reconciler):
        found = cast("Mapping[str, object]", answer if isinstance(answer, Mapping) else {})
        for name, answers in found.items():
            if isinstance(answers, bool):
                seen[name] = answers and seen.get(name, True)  # all announcers have to agree
    return seen


async def _tell_announcers(verb: str, args: Mapping[str, object], reconciler: Reconciler) -> list[object]:
    """Send a request to all announcers, and return the answers of those that know it."""
    answers: list[object] = []
    for kind, _, task in tuple(reconciler.services()):
        if kind is Kind.ANNOUNCER and isinstance(task.service, SupportsRequests):
            with suppress(KubevipError):
                answers.append(await task.service.request(verb, args))
    return answers


def _leader_of(group: str, store: StatusStore) -> str | None:
    status = store.groups.get(group)
    if status is None:
        return None
    return store.node if status().is_leading else status().leader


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
