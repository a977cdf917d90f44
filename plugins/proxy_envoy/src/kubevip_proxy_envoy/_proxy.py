"""Implements kubevip's `Proxy` interface with Envoy. kubevip calls it for each listener (a load balancer's port).

kubevip's own worker processes (the "front") accept the clients, and relay each connection to Envoy on loopback. Because
the workers own the sockets, a listener opens and closes immediately when its virtual IP moves, and connected clients
are reset. On a node that does not hold the virtual IP, the listener stands by: Envoy is configured, but the port is
closed.
"""

from __future__ import annotations

from contextlib import asynccontextmanager
from typing import TYPE_CHECKING, cast

from anyio import move_on_after
from attrs import evolve

from kubevip import Duration
from kubevip.errors import ProxyError
from kubevip_dataplane.options import RelayOptions
from kubevip_dataplane.pool import serve, stand_by
from kubevip_proxy_envoy._balancer import Balancer
from kubevip_proxy_envoy._config import EnvoyOptions

if TYPE_CHECKING:
    from collections.abc import AsyncGenerator, Callable, Mapping, Sequence

    from kubevip import Backend, Listener, ListenerHealth, Serving, Standby, Tenure
    from kubevip.abc import SupportsEdits, SupportsQuickClose
    from kubevip_dataplane.pool import Message, WorkerPool
    from kubevip_proxy_envoy._engine import Engine

#: How long a listener waits for Envoy. After that it listens anyway, and rejects clients until Envoy is ready.
READY_SECONDS = 15.0


class EnvoyProxy:
    """A `kubevip.abc.Proxy` for HTTP/1.1, HTTP/2 and gRPC."""

    max_start_seconds = READY_SECONDS
    """See `kubevip.abc.SupportsSlowStart`."""

    def __init__(self, pool: WorkerPool, engine: Engine) -> None:
        self._pool = pool
        self._engine = engine

    @asynccontextmanager
    async def serve(self, listener: Listener, report: Callable[[ListenerHealth], None]) -> AsyncGenerator[Serving]:
        """Listen and relay while the body runs; see `kubevip.abc.Proxy`."""
        async with self._open_balancer(listener, report) as (balancer, front, options):
            async with serve(self._pool, front, options, balancer.set_front_health, encode=self._encode) as serving:
                balancer.front = serving
                yield _Serving(balancer, serving)

    @asynccontextmanager
    async def stand_by(self, listener: Listener, report: Callable[[ListenerHealth], None]) -> AsyncGenerator[Standby]:
        """Be ready to listen and relay while the body runs; see `kubevip.abc.SupportsStandby`."""
        async with self._open_balancer(listener, report) as (balancer, front, options):
            async with stand_by(self._pool, front, options, balancer.set_front_health, encode=self._encode) as standby:
                balancer.front = standby
                yield _Standby(balancer, standby)

    def status(self) -> Mapping[str, object]:
        """Return the proxy's fields for `kubevip status`."""
        return {**self._pool.status(), "envoy": self._engine.pid}

    @asynccontextmanager
    async def _open_balancer(
        self, listener: Listener, report: Callable[[ListenerHealth], None]
    ) -> AsyncGenerator[tuple[Balancer, Listener, Message]]:
        """Let Envoy balance for `listener`; yield the balancer, and the workers' listener with its options."""
        engine = self._engine
        balancer = Balancer(engine.new_name(), listener, _options_of(listener), self._pool, report, engine.changed)
        balancer.enter()
        engine.add(balancer)
        try:
            with move_on_after(READY_SECONDS):
                await balancer.is_ready.wait()
            yield balancer, _in_front(listener, balancer), self._encode(listener)
        finally:
            engine.remove(balancer)
            balancer.leave()

    def _encode(self, listener: Listener) -> Message:
        return _wire_options(_options_of(listener), len(self._pool.workers))


def _options_of(listener: Listener) -> EnvoyOptions:
    options = listener.options if listener.options is not None else EnvoyOptions()
    if not isinstance(options, EnvoyOptions):
        raise ProxyError(f"load balancer {listener.name!r}: options of another provider: {options!r}")
    return options


def _in_front(listener: Listener, balancer: Balancer) -> Listener:
    """Return the listener of the workers, whose one backend is Envoy."""
    return evolve(listener, backends=balancer.in_front, health_check=None)


class _Serving:
    """An active listener. A `kubevip.Serving`."""

    def __init__(self, balancer: Balancer, front: Serving) -> None:
        self._balancer = balancer
        self._front = front

    def edit(self, listener: Listener) -> bool:
        """Apply the edited `listener`; see `kubevip.abc.SupportsEdits`."""
        self._balancer.edit(listener, _options_of(listener))
        return cast("SupportsEdits", self._front).edit(_in_front(listener, self._balancer))

    def set_backends(self, backends: Sequence[Backend]) -> None:
        """Use `backends` for new requests."""
        self._balancer.set_backends(backends)

    def set_drain(self, seconds: float) -> None:
        """Set how long open connections may continue after the listener closes. A running drain restarts."""
        self._front.set_drain(seconds)


class _Standby(_Serving):
    """A listener that is ready to listen. A `kubevip.Standby`."""

    def __init__(self, balancer: Balancer, front: Standby) -> None:
        super().__init__(balancer, front)
        self._standby = front

    def listen(self, tenure: Tenure) -> None:
        """Listen at once; clients wait in the sockets' queue until `relay`."""
        self._standby.listen(tenure)

    def relay(self) -> None:
        """Pass the listener to the workers."""
        self._standby.relay()
        self._balancer.repeat_health()  # the core forgets the last report when a tenure begins

    async def close(self) -> None:
        """Stop listening, reset the connections or let them drain."""
        await self._standby.close()

    def stop_waiting(self) -> None:
        """Let `close` return while the workers still reset the connections; see `kubevip.abc.SupportsQuickClose`."""
        cast("SupportsQuickClose", self._standby).stop_waiting()


def _wire_options(options: EnvoyOptions, workers: int) -> Message:
    """Return the options for each of `workers` processes; see `kubevip_dataplane.tcp.TcpSettings`."""
    idle_timeout = Duration(options.idle_timeout + 60.0)  # longer, so that Envoy ends silent requests itself
    front = RelayOptions(tries=1, idle_timeout=idle_timeout, max_connections=options.max_connections)
    return front.wire(workers) | {"proxyProtocol": "v2"}
