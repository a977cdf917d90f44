"""One listener: a socket that a proxy serves, kept open for as long as it is wanted.

An unbound listener listens all the time, on every node. A bound listener belongs to a virtual IP and listens while this
node holds that address (`bound_listeners.py`). If its proxy supports standby, all other work is done in advance.

`ListenerTask` is in one of these states. Its owner is the reconciler, or the `BoundListeners` of its address.

state    shown by        next     when                                           who changes it
=======  ==============  =======  =============================================  =================================
WAITING  none of these   READY    the proxy stands by for a bound listener       `_stand_by`
                         SERVING  the proxy is open; if bound, in a tenure       `_serve`
READY    `_standby`      SERVING  a tenure begins; clients wait until `relay`    the owner: `listen`
SERVING  `_serving`      READY    the tenure ends; without standby to WAITING    the owner: `close`
                         WAITING  the proxy closes; also from READY              the proxy's slot cancels the work
any                      DOWN     the proxy raises, or refuses to listen         `_failed`
DOWN     `_is_down`      WAITING  a pause has passed; the flag stays until open  `supervise`
any                      LEAVING  the listener is no longer wanted               the owner: `leave`
LEAVING  `_is_leaving`   (gone)   the connections have ended, or their drain     the proxy; the owner's `cut` hastens

`edit` changes no state. If the proxy cannot take an edit, the owner lets this task leave, and starts another.
"""

from __future__ import annotations

import logging
import math
from functools import partial
from typing import TYPE_CHECKING

from anyio import CancelScope, Event, current_time
from attrs import evolve

from kubevip._contract.backend_check import BackendCheck
from kubevip._contract.calls import Listener
from kubevip._contract.health import Health, Level, ListenerHealth
from kubevip._contract.snapshot import ListenerStatus
from kubevip._contract.toolbox.latest import Latest
from kubevip._plugins.abilities import supports
from kubevip._runtime.slot import Slot
from kubevip._runtime.supervise import describe_error, supervise
from kubevip.abc import SupportsEdits, SupportsQuickClose, SupportsStandby
from kubevip.errors import ProxyError

if TYPE_CHECKING:
    from collections.abc import Callable

    from kubevip._contract.calls import Serving, Standby
    from kubevip._contract.desired import Backend, LoadBalancer
    from kubevip._contract.scalars import IPAddress
    from kubevip._contract.tenure import Tenure
    from kubevip._runtime.context import Context
    from kubevip.abc import Proxy

logger = logging.getLogger("kubevip.listener")

#: How much later other nodes may notice a fault that affects all nodes, in addition to one check of the backends.
SETTLE_SECONDS = 2.0


def socket_of(balancer: LoadBalancer) -> str:
    """Name a load balancer's socket on its address. An edit in place may change the name, but never this."""
    return f"{balancer.port}/{balancer.protocol} by {balancer.proxy}"


def _format_host(address: IPAddress | None) -> str:
    if address is None:
        return "*"
    return f"[{address}]" if address.version == 6 else str(address)


class ListenerTask:
    """Serves one load balancer until `leave`: all the time if `address` is None, otherwise during each tenure.

    `settled` is set when the listener listens, or has failed for the first time. Each tenure gets a new event.
    """

    def __init__(
        self,
        balancer: LoadBalancer,
        address: IPAddress | None,
        proxy: Slot[Proxy],
        context: Context,
        *,
        report: Callable[[Health], None] = lambda health: None,
    ) -> None:
        self.settled = Event()
        self._backends: Latest[tuple[Backend, ...]] = Latest(balancer.backends)
        self._is_bound = address is not None
        address = address or balancer.own_address
        self._balancer = balancer
        self._address = address
        self._proxy = proxy
        self._store = context.store
        self._rng = context.rng
        self._report_health = report
        self._on = f"{_format_host(address)}:{balancer.port}"
        self._scope = CancelScope()
        self._tenures: Slot[Tenure] = Slot()
        self._standby: Standby | None = None
        self._serving: Serving | None = None
        self._draining: Serving | None = None
        self._drains_until = -math.inf
        self._health = ListenerHealth()
        self._listen_error: ProxyError | None = None
        self._broken = CancelScope()
        self._is_down = self._is_relaying = self._is_leaving = False

    @property
    def _tenure(self) -> Tenure | None:
        return self._tenures.content.value

    @property
    def name(self) -> str:
        """The name of the load balancer, which an edit may change."""
        return self._balancer.name

    @property
    def is_ready(self) -> bool:
        """Whether the listener is on standby, and can listen at once."""
        return self._standby is not None

    @property
    def is_waiting(self) -> bool:
        """Whether the listener does not listen, although neither it nor its proxy has failed."""
        if self._serving is not None or self._is_down:
            return False
        proxy = self._store.services.get(("proxy", self._balancer.proxy))
        return proxy is None or not proxy.problem

    async def run(self) -> None:
        """Keep the listener listening, or on standby, until cancelled or asked to leave."""
        serve = self._serve_in_tenures if self._is_bound else partial(self._serve, tenure=None)
        try:
            with self._scope:
                await supervise(
                    f"listener {self._balancer.name!r} on {self._on}",
                    lambda: self._proxy.while_filled(serve),
                    failed=self._failed,
                    rng=self._rng,
                )
        finally:
            self._remove_status()

    def edit(self, balancer: LoadBalancer) -> bool:
        """Apply the edited `balancer` to the running listener; return False if the edit needs a restart."""
        before = self._balancer
        active = self._standby or self._serving
        if socket_of(balancer) != socket_of(before) or balancer.own_address != before.own_address:
            return False
        if evolve(balancer, backends=(), bind_to=()) != evolve(before, backends=(), bind_to=()):
            if not supports(active, SupportsEdits) or not active.edit(self._listener(balancer, self._tenure)):
                return False
            self._remove_status()  # its row in the status has the old name
            self._balancer = balancer
            self._report(self._health)
        self._balancer = balancer
        self._backends.set(balancer.backends)
        return True

    def leave(self, max_drain_seconds: float = math.inf) -> None:
        """Stop listening, and let open connections drain for at most `max_drain_seconds`.

        The listener reports nothing after this call, because a new listener with the same name may start meanwhile.
        """
        self._remove_status()
        self._is_leaving = True
        self._draining = self._standby if self._serving is None else self._serving
        drain_seconds = min(self._balancer.drain_seconds, max_drain_seconds)
        self._drains_until = current_time() + drain_seconds
        if self._draining is not None:
            self._draining.set_drain(drain_seconds)
        self._scope.cancel()

    def cut(self, max_drain_seconds: float = 0.0) -> None:
        """Shorten the drain of a leaving listener, because its address is withdrawn or the process stops."""
        if self._draining is not None:
            left = max(0.0, self._drains_until - current_time())
            self._draining.set_drain(min(left, max_drain_seconds))

    # Tenures

    def listen(self, tenure: Tenure) -> None:
        """Listen in `tenure`, at once if the listener is ready; `settled` is set when it listens or has failed."""
        self.settled = Event()
        self._health = ListenerHealth()
        self._tenures.put(tenure)
        if self._standby is not None:
            self._listen_now(self._standby, tenure)
        elif self._is_down:
            self.settled.set()  # the address must not wait for the next try

    def relay(self) -> None:
        """Start serving clients, because the address is now assigned."""
        self._is_relaying = True
        if self._standby is not None and self._serving is not None:
            self._standby.relay()
            self._report_serving()  # not before: logging earlier would lengthen the outage

    async def close(self) -> None:
        """Stop listening and relaying for the tenure; both have stopped when this returns."""
        self._is_relaying = False
        self._tenures.put(None)
        if self._standby is not None and self._serving is not None:
            self._serving = None
            self._update_status(is_listening=False, health=ListenerHealth())
            await self._standby.close()
        await self._tenures.unwound()

    def stop_waiting(self) -> None:
        """Let the `close` for the last tenure return before all connections are reset, if the proxy can do that."""
        if supports(self._standby, SupportsQuickClose):
            self._standby.stop_waiting()

    async def _serve_in_tenures(self, proxy: Proxy) -> None:
        if supports(proxy, SupportsStandby):
            await self._stand_by(proxy)
        else:
            await self._tenures.while_filled(partial(self._serve, proxy))

    async def _stand_by(self, proxy: SupportsStandby) -> None:
        balancer = self._balancer
        self._broken = CancelScope()
        self._listen_error = None
        self._health = ListenerHealth()
        async with proxy.stand_by(self._listener(balancer, None), self._report) as standby:
            self._standby = standby
            self._is_down = False
            if not self._health.problem:  # the proxy may have reported one while it was entered
                self._update_fitness("")
            try:
                with self._broken:
                    if (tenure := self._tenure) is not None:
                        self._listen_now(standby, tenure)
                        if self._is_relaying:
                            self.relay()
                    await self._follow_backends(balancer.backends, standby)
            finally:
                self._standby = self._serving = None
                self._update_status(is_listening=False, health=ListenerHealth())
        if self._listen_error is not None:
            raise self._listen_error

    def _listen_now(self, standby: Standby, tenure: Tenure) -> None:
        try:
            standby.listen(tenure)
        except ProxyError as error:
            self._listen_error = error
            self._broken.cancel()
            self._failed(error)
            return
        self._serving = standby
        self.settled.set()

    # Serving

    async def _serve(self, proxy: Proxy, tenure: Tenure | None) -> None:
        balancer = self._balancer
        self._health = ListenerHealth()
        async with proxy.serve(self._listener(balancer, tenure), self._report) as serving:
            self._serving = serving
            self._is_down = False
            self._report_serving()
            try:
                await self._follow_backends(balancer.backends, serving)
            finally:
                self._serving = None
                self._update_status(is_listening=False, health=ListenerHealth())

    def _report_serving(self) -> None:
        level = logging.DEBUG if self._is_bound and self._store.has_many_addresses else logging.INFO
        logger.log(level, "serving listener=%r on=%s proxy=%s", self._balancer.name, self._on, self._balancer.proxy)
        self._report(self._health)  # the proxy may have reported while it was entered
        self.settled.set()

    async def _follow_backends(self, backends: tuple[Backend, ...], serving: Serving) -> None:
        while True:
            backends = await self._backends.wait_for_change(backends)
            serving.set_backends(backends)

    def _listener(self, balancer: LoadBalancer, tenure: Tenure | None) -> Listener:
        check = balancer.health_check
        return Listener(
            name=balancer.name,
            protocol=balancer.protocol,
            address=self._address,
            port=balancer.port,
            backends=balancer.backends,
            drain_seconds=balancer.drain_seconds,
            upgrade_drain_seconds=balancer.upgrade_drain_seconds,
            tenure=tenure,
            options=balancer.options.get(balancer.proxy),
            health_check=check if isinstance(check, BackendCheck) else None,
        )

    # Reporting

    def _report(self, health: ListenerHealth) -> None:
        self._health = health
        self._update_status(is_listening=self._serving is not None, health=health)
        problem = health.problem
        if not problem and health.shortfall:
            problem = "no backend of some of its routes answers"
        level = Level.FAILED if health.is_broken else Level.DEGRADED
        self._update_fitness(problem, level, lost=health.is_unusable or health.shortfall)

    def _failed(self, error: BaseException) -> None:
        self._is_down = True
        reason = describe_error(error)
        self._update_status(is_listening=False, health=ListenerHealth(problem=reason))
        # The failure counts as lost clients only if other nodes know whether they would fail, too. They cannot know
        # that if the proxy opens a bound listener only during a failover.
        self._update_fitness(reason, lost=not self._is_bound or supports(self._proxy.content.value, SupportsStandby))
        self.settled.set()

    def _update_fitness(self, problem: str, level: Level = Level.DEGRADED, *, lost: float = 0.0) -> None:
        if not self._is_leaving:
            check = self._balancer.health_check
            seconds = SETTLE_SECONDS + (check.interval + check.timeout if isinstance(check, BackendCheck) else 0)
            health = Health(level=level, reason=problem, shortfall=float(lost), settle_seconds=seconds if lost else 0.0)
            self._report_health(health if problem else Health())

    def _remove_status(self) -> None:
        if not self._is_leaving:
            self._store.listeners.remove((self._balancer.name, self._on))
            self._store.touch()

    def _update_status(self, *, is_listening: bool, health: ListenerHealth) -> None:
        if self._is_leaving:
            return
        if self._is_bound and self._tenure is None and not (health.problem or health.warning):
            self._remove_status()  # the address is on another node, and the listener is ready
            return
        check = self._balancer.health_check
        self._store.listeners[self._balancer.name, self._on] = ListenerStatus(
            name=self._balancer.name,
            on=self._on,
            proxy=self._balancer.proxy,
            is_listening=is_listening,
            health=health,
            expect_healthy=check.expect_healthy if isinstance(check, BackendCheck) else None,
        )
        self._store.touch()
