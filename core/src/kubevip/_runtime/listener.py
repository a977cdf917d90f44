"""Runs one listener: the listening socket of a load balancer, served by a proxy (the plugin that relays the traffic).

An unbound listener listens all the time, on every node. A bound listener belongs to a virtual IP, and listens only
during a tenure; see `bound_listeners.py`. A proxy that supports standby prepares a bound listener in advance, so that a
failover only has to call `listen`. The proxy is in a `Slot`, which cancels this task's work when the proxy closes.

`ListenerTask` is in one of these states. Its owner is the reconciler, or the `BoundListeners` of its address.

state    shown by        next     when                                           who changes it
=======  ==============  =======  =============================================  =================================
WAITING  none of these   READY    the proxy has a bound listener on standby      `_stand_by`
                         SERVING  the proxy is open; if bound, in a tenure       `_serve`
READY    `_standby`      SERVING  a tenure begins; clients wait until `relay`    the owner: `listen`
SERVING  `_serving`      READY    the tenure ends; without standby to WAITING    the owner: `close`
                         WAITING  the proxy closes; also from READY              the proxy's slot cancels the work
any                      DOWN     the proxy raises, or refuses to listen         `_failed`
DOWN     `_is_down`      WAITING  a pause has passed; the flag stays until open  `supervise`
any                      LEAVING  the listener is no longer wanted               the owner: `leave`
LEAVING  `is_leaving`    (gone)   its connections have ended, or its time is up  the proxy; `cut` shortens the drain

`edit` changes no state. If the proxy cannot take an edit, the owner lets this task leave, and starts another.
"""

from __future__ import annotations

import logging
import math
from functools import partial
from typing import TYPE_CHECKING, NamedTuple

from anyio import CancelScope, Event, current_time
from attrs import evolve

from kubevip._contract.backend_check import BackendCheck
from kubevip._contract.calls.listeners import Listener
from kubevip._contract.health import Health, ListenerHealth
from kubevip._contract.toolbox.latest import Latest
from kubevip._plugins.abilities import supports
from kubevip._runtime.reports.listeners import ListenerReports
from kubevip._runtime.slot import Slot
from kubevip._runtime.supervise import describe_error, supervise
from kubevip.abc import SupportsEdits, SupportsQuickClose, SupportsStandby
from kubevip.errors import ProxyError

if TYPE_CHECKING:
    from collections.abc import Callable

    from kubevip._contract.calls.listeners import Serving, Standby
    from kubevip._contract.desired import Backend, LoadBalancer
    from kubevip._contract.scalars import IPAddress
    from kubevip._contract.tenure import Tenure
    from kubevip._runtime.context import Context
    from kubevip.abc import Proxy

logger = logging.getLogger("kubevip.listener")


def socket_of(balancer: LoadBalancer) -> str:
    """Return a key such as "80/tcp by tcp". A running listener keeps its key, even if its name is edited."""
    return f"{balancer.port}/{balancer.protocol} by {balancer.proxy}"


def _has_other_backends(backends: tuple[Backend, ...], balancer: LoadBalancer) -> bool:
    return balancer.backends is not backends


class _Drain(NamedTuple):
    """The open connections of a listener that is leaving, and when they have to end."""

    serving: Serving
    until: float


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
        self._balancers = Latest(balancer)  # the current settings, which `edit` replaces
        self._vip_address = address
        self._proxy = proxy
        self._context = context
        self._reports = ListenerReports(self._balancers, self._address, context.store, report)
        self._scope = CancelScope()  # cancelled by `leave`
        self._tenures: Slot[Tenure] = Slot()
        self._standby: Standby | None = None  # the proxy's handle while the listener is prepared
        self._serving: Serving | None = None  # the proxy's handle while the listener listens
        self._drain: _Drain | None = None
        self._listen_error: ProxyError | None = None
        self._standby_scope = CancelScope()  # cancelled when the standby cannot listen
        self._is_down = False
        self._is_relaying = False

    @property
    def _balancer(self) -> LoadBalancer:
        return self._balancers.value

    @property
    def _is_bound(self) -> bool:
        return self._vip_address is not None

    @property
    def _address(self) -> IPAddress | None:
        return self._vip_address or self._balancer.own_address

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
    def is_leaving(self) -> bool:
        """Whether `leave` was called."""
        return self._scope.cancel_called

    @property
    def is_waiting(self) -> bool:
        """Whether the listener does not listen, although neither it nor its proxy has failed."""
        if self._serving is not None or self._is_down:
            return False
        proxy = self._context.store.services.get(("proxy", self._balancer.proxy))
        return proxy is None or not proxy.problem

    async def run(self) -> None:
        """Keep the listener listening, or on standby, until cancelled or asked to leave."""
        serve = self._serve_in_tenures if self._is_bound else partial(self._serve, tenure=None)
        try:
            with self._scope:
                await supervise(
                    f"listener {self._balancer.name!r} on {self._reports.endpoint}",
                    lambda: self._proxy.while_filled(serve),
                    failed=self._failed,
                    rng=self._context.rng,
                )
        finally:
            self._reports.remove_status()

    def edit(self, balancer: LoadBalancer) -> bool:
        """Apply the edited `balancer` to the running listener; return False if the edit needs a restart."""
        before = self._balancer
        active = self._standby or self._serving
        if socket_of(balancer) != socket_of(before) or balancer.own_address != before.own_address:
            return False

        has_other_settings = evolve(balancer, backends=(), bind_to=()) != evolve(before, backends=(), bind_to=())
        if has_other_settings:
            if not supports(active, SupportsEdits) or not active.edit(self._listener(balancer, self._tenure)):
                return False
            self._reports.remove_status()  # its row in the status has the old name
            self._balancers.set(balancer)
            self._report(self._reports.proxy_health)
        else:
            self._balancers.set(balancer)
        return True

    def leave(self, max_drain_seconds: float = math.inf) -> None:
        """Stop listening, and let open connections drain for at most `max_drain_seconds`.

        The listener reports nothing after this call, because a new listener with the same name may start meanwhile.
        """
        self._reports.close()
        active = self._standby if self._serving is None else self._serving
        if active is not None:
            drain_seconds = min(self._balancer.drain_seconds, max_drain_seconds)
            self._drain = _Drain(active, until=current_time() + drain_seconds)
            active.set_drain(drain_seconds)
        self._scope.cancel()

    def cut(self, max_drain_seconds: float = 0.0) -> None:
        """Shorten the drain of a leaving listener, because its address is withdrawn or the process stops."""
        if self._drain is not None:
            left = max(0.0, self._drain.until - current_time())
            self._drain.serving.set_drain(min(left, max_drain_seconds))

    # Tenures

    def listen(self, tenure: Tenure) -> None:
        """Listen in `tenure`, at once if the listener is ready; `settled` is set when it listens or has failed."""
        self.settled = Event()
        self._reports.proxy_health = ListenerHealth()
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
            self._update_status(ListenerHealth())
            await self._standby.close()
        await self._tenures.unwound()

    def stop_waiting(self) -> None:
        """Let the `close` for the last tenure return before all connections are reset, if the proxy can do that."""
        if supports(self._standby, SupportsQuickClose):
            self._standby.stop_waiting()

    async def _serve_in_tenures(self, proxy: Proxy) -> None:
        """Serve a bound listener in each tenure, until cancelled."""
        if supports(proxy, SupportsStandby):
            await self._stand_by(proxy)
        else:
            await self._tenures.while_filled(partial(self._serve, proxy))

    async def _stand_by(self, proxy: SupportsStandby) -> None:
        """Keep the listener prepared until cancelled; meanwhile `listen` and `close` open and close it."""
        balancer = self._balancer
        self._standby_scope = CancelScope()
        self._listen_error = None
        self._reports.proxy_health = ListenerHealth()
        async with proxy.stand_by(self._listener(balancer, None), self._report) as standby:
            self._standby = standby
            self._is_down = False
            if not self._reports.proxy_health.problem:  # the proxy may have reported one while it was entered
                self._reports.update_fitness("")
                if self._tenure is None:  # else `relay` replaces the row of an earlier failure
                    self._update_status(self._reports.proxy_health)
            try:
                with self._standby_scope:
                    if self._tenure is not None:
                        self._listen_now(standby, self._tenure)
                        if self._is_relaying:
                            self.relay()
                    await self._follow_backends(balancer.backends, standby)
            finally:
                self._standby = None
                self._serving = None
                self._update_status(ListenerHealth())
        if self._listen_error is not None:
            raise self._listen_error

    def _listen_now(self, standby: Standby, tenure: Tenure) -> None:
        """Make the prepared socket listen. If that fails, `_stand_by` raises the error, and is tried again."""
        try:
            standby.listen(tenure)
        except ProxyError as error:
            self._listen_error = error
            self._standby_scope.cancel()
            self._failed(error)
            return
        self._serving = standby
        self.settled.set()

    # Serving

    async def _serve(self, proxy: Proxy, tenure: Tenure | None) -> None:
        """Open the listener and keep it open until cancelled."""
        balancer = self._balancer
        self._reports.proxy_health = ListenerHealth()
        async with proxy.serve(self._listener(balancer, tenure), self._report) as serving:
            self._serving = serving
            self._is_down = False
            self._report_serving()
            try:
                await self._follow_backends(balancer.backends, serving)
            finally:
                self._serving = None
                self._update_status(ListenerHealth())

    def _report_serving(self) -> None:
        level = logging.DEBUG if self._is_bound and self._context.store.has_many_addresses else logging.INFO
        logger.log(
            level,
            "serving listener=%r on=%s proxy=%s",
            self._balancer.name,
            self._reports.endpoint,
            self._balancer.proxy,
        )
        self._report(self._reports.proxy_health)  # the proxy may have reported while it was entered
        self.settled.set()

    async def _follow_backends(self, backends: tuple[Backend, ...], serving: Serving) -> None:
        """Pass each change of the backends to the proxy, until cancelled."""
        while True:
            balancer = await self._balancers.wait_until(partial(_has_other_backends, backends))
            backends = balancer.backends
            serving.set_backends(backends)

    def _listener(self, balancer: LoadBalancer, tenure: Tenure | None) -> Listener:
        """Return the description of this listener that the proxy gets."""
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
        """Receive a report of the proxy."""
        self._reports.proxy_health = health
        self._update_status(health, is_listening=self._serving is not None)
        self._reports.report_proxy_health()

    def _failed(self, error: BaseException) -> None:
        self._is_down = True
        reason = describe_error(error)
        self._update_status(ListenerHealth(problem=reason))
        # Suppose that the port is in use on all nodes. If a proxy opens the port only during a failover, the standby
        # nodes look healthy, and the group would move in vain. Only a failure that they notice too counts as a loss.
        loses_clients = not self._is_bound or supports(self._proxy.content.value, SupportsStandby)
        self._reports.update_fitness(reason, lost=loses_clients)
        self.settled.set()

    def _update_status(self, health: ListenerHealth, *, is_listening: bool = False) -> None:
        if self._is_bound and self._tenure is None and not (health.problem or health.warning):
            self._reports.remove_status()  # the address is on another node, and the listener is ready
        else:
            self._reports.update_status(health, is_listening=is_listening)
