"""The election "vrrp" while it runs: the plugin that decides by VRRP which node holds each group of virtual IPs.

kubevip's core calls `Vrrp.campaign` for each group, which runs one `Candidate`. This module has what the groups share:
the password, the check of the gateway, the status, and the pause during an upgrade without downtime. An unfit node
advertises a low priority, so that any fit node takes over.
"""

from __future__ import annotations

import logging
import math
import time
from collections import Counter
from contextlib import asynccontextmanager, nullcontext
from typing import TYPE_CHECKING, cast

from anyio import create_task_group, current_time, sleep
from attrs import evolve

from kubevip import Handover, in_background
from kubevip.errors import Awaited, ElectionError, Permanent
from kubevip.status import ProblemDetail
from kubevip_election_vrrp._candidate import Candidate
from kubevip_election_vrrp._network import neighbours
from kubevip_election_vrrp._network.link import Link
from kubevip_election_vrrp._password import Password
from kubevip_election_vrrp._port import Network
from kubevip_election_vrrp._protocol.router import State
from kubevip_election_vrrp._startup import read_process_age
from kubevip_netfilter.neighbours import INTERVAL_SECONDS

if TYPE_CHECKING:
    from collections.abc import AsyncGenerator, Callable, Mapping
    from ipaddress import IPv4Address

    from kubevip import Candidacy, Host
    from kubevip_election_vrrp._config import VrrpConfig

logger = logging.getLogger("kubevip.vrrp")

#: At or below this interval a busy machine could lose the lease, so the process requests the lowest real-time priority.
_MAX_REALTIME_INTERVAL_SECONDS = 0.2
_FIFO_PRIORITY = 1
_TOO_QUICK = "a keepalived may take over before this node has withdrawn; lengthen `interval`"
_BACKUPS_UNSEEN = "backups send nothing, so this node cannot see whether one is alive; check the status of each node"
_HANDOVER_MARGIN_SECONDS = 2.0  # for the other services to get ready
_PASSWORD_SECONDS = 2.0  # from one reading of `passwordFile` to the next


class NoPassword(Awaited, ElectionError):
    """The file of the password cannot be read yet."""


class NoRouter(Permanent, ElectionError):
    """A group has no router of its own."""


@asynccontextmanager
async def open_election(config: VrrpConfig, host: Host, network: Network | None = None) -> AsyncGenerator[Vrrp]:
    """Open the election. Sockets are opened later, for each group that this node is a candidate for.

    :param network: replaces this machine's sockets and interfaces in tests.
    :raises NoPassword: naming the file.
    """
    try:
        password = config.read_password()
    except OSError as error:
        raise NoPassword(f"passwordFile {config.password_file}: {error.strerror}") from error
    network = network or Network(read_machine=lambda: in_background(host.machine), open_link=Link)
    election = Vrrp(config, password, host, network)
    host.on_reconfigure(election.reconfigure)
    needs_realtime = config.interval_seconds <= _MAX_REALTIME_INTERVAL_SECONDS
    async with host.urgent(_FIFO_PRIORITY) if needs_realtime else nullcontext(), create_task_group() as tg:
        if config.gateway is not None:
            tg.start_soon(election.watch_gateway, config.gateway)
        if config.password_file is not None:
            tg.start_soon(election.follow_password)
        yield election
        tg.cancel_scope.cancel()


class Vrrp:
    """The election; see `kubevip.abc.Election`. VRRP cannot rule out a second holder.

    So each new holder first probes by ARP or NDP whether the addresses are in use (`Leading.needs_probes`).
    """

    follows_fitness = True

    def __init__(self, config: VrrpConfig, password: Password, host: Host, network: Network) -> None:
        self._config = config
        self._password = password
        self._host = host
        self._network = network
        self._candidates: dict[str, Candidate] = {}
        self._gateway_problem = ""
        self._password_problem = ""
        before = cast("Mapping[str, float]", {} if host.handed_over is None else host.handed_over.state["held_until"])
        # After an upgrade: until when the backups wait, for each group that the previous process held.
        self._held_until = {group: until - time.monotonic() + current_time() for group, until in before.items()}

    async def campaign(self, candidacy: Candidacy) -> None:
        """Take part in the election for a group until cancelled.

        :raises NoRouter: when no router is for the group, or another group has its routers.
        """
        group = candidacy.group
        routers = self._config.routers_of(candidacy.group)
        if not routers:
            raise NoRouter(f"no router is configured for group {group!r}: add one to `routers`")
        other = next((it for it in self._candidates if self._config.routers_of(it) == routers), None)
        if other:
            raise ElectionError(f"router {routers[0].id} elects for group {other!r}: give {group!r} one of its own")
        candidate = self._candidates[group] = Candidate(
            candidacy, self._config, self._password, self._host, self._network
        )
        candidate.is_cut_off = bool(self._gateway_problem)
        if self._config.startup_delay:
            candidate.listens_until = current_time() - read_process_age() + self._config.listen_seconds
        try:
            await candidate.run(self._held_until.pop(group, -math.inf))
        finally:
            del self._candidates[group]

    def reconfigure(self, config: VrrpConfig) -> bool:
        """Apply new priorities without giving a group up; return False if anything else has changed."""
        old = self._config

        # Undo the changes that can be applied, and see whether any other change remains.
        same = evolve(config, priority=old.priority, weight=old.weight, members=old.members)
        if evolve(same, startup_delay=old.startup_delay) != old:
            return False
        if {it.address for it in config.members if it.address} != {it.address for it in old.members if it.address}:
            return False
        self._config = config
        for candidate in self._candidates.values():
            candidate.config = config
            candidate.wake()
        return True

    async def follow_password(self) -> None:
        """Use the content of `passwordFile` whenever it has changed, until cancelled; a broken file changes nothing."""
        while True:
            await sleep(_PASSWORD_SECONDS)
            try:
                password = await in_background(self._config.read_password)
                why = "it is empty"
            except OSError as error:
                password = Password(b"", b"")
                why = str(error.strerror)
            is_broken = not password.text and bool(self._password.text)
            self._password_problem = f"{self._config.password_file} cannot be used ({why})" if is_broken else ""
            if password.text and password != self._password:
                self._password = password
                for port in (port for candidate in self._candidates.values() for port in candidate.ports):
                    port.set_password(password)

    async def watch_gateway(self, configured: IPv4Address | str) -> None:
        """Keep this node unfit while its gateway does not answer, until cancelled."""
        while True:
            try:
                device, source, gateway = neighbours.find_gateway(await self._network.read_machine(), configured)
                await neighbours.watch_gateway(device, source, gateway, self._host.keep_open, self._set_gateway_problem)
                self._set_gateway_problem(f"this node is unfit: its gateway {gateway} on {device} does not answer")
            except OSError as error:
                self._set_gateway_problem(f"this node is unfit: its gateway cannot be probed: {error.strerror}")
                await sleep(INTERVAL_SECONDS)

    def _set_gateway_problem(self, problem: str = "") -> None:
        if problem != self._gateway_problem:
            logger.log(logging.WARNING if problem else logging.INFO, "%s", problem or "the gateway answers again")
            self._gateway_problem = problem
            for candidate in self._candidates.values():
                candidate.is_cut_off = bool(problem)
                candidate.wake()

    @asynccontextmanager
    async def hand_over(self, seconds: float) -> AsyncGenerator[Callable[[], Handover]]:
        """Make the backups wait for `seconds`, by a long interval; see `kubevip.abc.SupportsHandover`.

        :raises ElectionError: for a holder of version 2, whose interval is fixed.
        """
        if self._config.version == 2 and self._held():
            raise ElectionError(
                "a holder of VRRP version 2 cannot make its backups wait: run `kubevip drain` first, or restart"
            )
        self._pause(current_time() + seconds + _HANDOVER_MARGIN_SECONDS)

        def describe() -> Handover:
            offset = time.monotonic() - current_time()
            return Handover(state={"held_until": {group: until + offset for group, until in self._held().items()}})

        try:
            yield describe
        finally:
            self._pause(-math.inf)

    def _pause(self, until: float) -> None:
        """Advertise an interval that makes the backups wait until `until`. Only version 3 can do that."""
        if self._config.version != 3:
            return
        for candidate in self._candidates.values():
            candidate.router.pause(until, current_time())
            candidate.step()

    def _held(self) -> dict[str, float]:
        """Return the end of the lease of each group that this node holds."""
        return {
            group: it.router.valid_until for group, it in self._candidates.items() if it.router.state is State.HOLDER
        }

    def why_nobody_leads(self, group: str) -> str:
        """Say why this node knows no holder; see `kubevip.abc.SupportsReasons`."""
        candidate = self._candidates.get(group)
        if candidate is None:
            return ""
        waiting = "this node waits for its startupDelay" if candidate.is_listening(current_time()) else ""
        return next((problem.message for port in candidate.ports for problem in port.problems()), waiting)

    def status(self) -> Mapping[str, object]:
        """Return each router's state, the problems, and the counts of ignored packets by reason."""
        ports = [(group, it.router, port) for group, it in self._candidates.items() for port in it.ports]
        non_member = self._config.explain_non_member(self._host.node_name)
        problems = [
            ProblemDetail(
                "vrrp-gateway",
                (),
                self._gateway_problem,
                "any peer takes over its groups",
                "check the path to the gateway",
            ),
            ProblemDetail("vrrp-password", (), self._password_problem, "its old content stays in use", "fix the file"),
            ProblemDetail("vrrp-stranger", (self._host.node_name,), non_member, "another node may be preferred"),
        ]
        problems += [problem for _, _, port in ports for problem in port.problems()]
        return {
            "routers": [
                {
                    "id": port.advertisement.router_id,
                    "group": group,
                    "device": None if port.site is None else port.site.device,
                    "state": router.state.value,
                    "priority": router.rank.priority,
                    "effective_priority": self._candidates[group].effective_priority,
                    "holder_priority": None if router.holder is None else router.holder.priority,
                }
                for group, router, port in ports
            ],
            "warnings": [_TOO_QUICK] if any(it.is_too_quick for it in self._candidates.values()) else [],
            "notes": [_BACKUPS_UNSEEN] if self._held() else [],
            "ignored": dict(sum((port.ignored for _, _, port in ports), Counter[str]())),
            "problem_details": [problem._asdict() for problem in problems if problem.message],
        }
