"""The conformance check for proxies, the plugins that relay a load balancer's traffic. It uses sockets on loopback.

The author of a plugin calls `check_proxy` in a test. Each function below it checks one scenario, and the constants name
the duties of `kubevip.abc.Proxy`. To "enter" and "leave" a listener is to enter and exit the context manager that
`Proxy.serve` returns. A bound listener belongs to a virtual IP, and may listen only during a tenure. An unbound
listener listens all the time.
"""

from __future__ import annotations

import socket
from contextlib import asynccontextmanager
from ipaddress import IPv4Address
from typing import TYPE_CHECKING

from anyio import Event, create_task_group, current_time, move_on_after, sleep
from attrs import evolve, frozen

from kubevip._contract.calls.listeners import Listener
from kubevip.abc import SupportsStandby
from kubevip.errors import ProxyError
from kubevip_testing._checks.exchange import ask, connected, echo_backend, slow_request
from kubevip_testing._duty import plain_failures, require
from kubevip_testing._fakes import make_tenure
from kubevip_testing._ports import free_port

if TYPE_CHECKING:
    from collections.abc import AsyncGenerator, Callable
    from contextlib import AbstractAsyncContextManager

    from anyio.abc import TaskStatus

    from kubevip._contract.calls.listeners import Serving
    from kubevip._contract.desired import Backend
    from kubevip._contract.health import ListenerHealth
    from kubevip._contract.scalars import IPAddress
    from kubevip._contract.tenure import Tenure
    from kubevip.abc import Proxy
    from kubevip_testing._checks.exchange import Client, EchoBackend

ENTERED = "Proxy duty 1 (enters when the socket listens, also before its address is there)"
LEFT = "Proxy duty 2 (leaves when nothing listens and nothing is relayed; connections are reset, or drain)"
REFUSAL = "Proxy duty 3 (raises ProxyError naming address and port when the socket cannot be opened)"
STANDBY = "SupportsStandby.stand_by (listens when it is told to, in a tenure, and not before)"
BACKENDS = "Serving.set_backends (new connections go to the new backends)"
ZERO_WEIGHT = "Serving.set_backends (no new connections go to a backend of weight 0)"
DRAINING = "Serving.set_backends (connections to removed backends drain)"

LOOPBACK = IPv4Address("127.0.0.1")

#: An address that is on no machine (TEST-NET-1, RFC 5737).
NOWHERE = IPv4Address("192.0.2.1")

#: A drain that is short enough to be waited for, and how often to poll for the effects of other processes.
DRAIN_SECONDS = 0.5
POLL_SECONDS = 0.01
ANSWERS_IN_A_ROW = 6


@frozen(kw_only=True)
class _Setup:
    """The proxy under test and its settings, with the assertions that all scenarios use."""

    proxy: Proxy
    protocol: str
    options: object | None
    obey_within_seconds: float

    def listener(
        self,
        port: int,
        *backends: Backend,
        address: IPAddress | None = LOOPBACK,
        tenure: Tenure | None = None,
        drain_seconds: float = 10.0,
    ) -> Listener:
        return Listener(
            name="check",
            protocol=self.protocol,
            address=address,
            port=port,
            backends=backends,
            drain_seconds=drain_seconds,
            tenure=tenure,
            options=self.options,
        )

    async def answers(self, port: int, who: str, duty: str, host: str = "127.0.0.1") -> None:
        """Ask until the backend `who` answers some times in a row; "" for no backend: the connection ends at once.

        Every new connection must go there soon; the workers of a proxy get a change at different moments.
        """
        response: str | None = None  # in time
        in_a_row = 0
        with move_on_after(self.obey_within_seconds):
            while in_a_row < ANSWERS_IN_A_ROW:
                response = await ask(host, port, self.obey_within_seconds)
                in_a_row = in_a_row + 1 if response == who else 0
                if response != who:
                    await sleep(POLL_SECONDS)
        wanted = repr(who) if who else "an end at once"
        require(in_a_row == ANSWERS_IN_A_ROW, duty, f"{host}:{port} is answered by {response!r} instead of {wanted}")

    def slow_request(self, server: EchoBackend, port: int) -> AbstractAsyncContextManager[Client]:
        return slow_request(server, "127.0.0.1", port, self.obey_within_seconds)

    async def closed(self, port: int, *, soon: bool = False) -> None:
        """Check that the port is closed: now, or `soon`, while the listener is being left."""
        with move_on_after(self.obey_within_seconds if soon else 0):
            while await _accepts(port):
                await sleep(POLL_SECONDS)
        require(not await _accepts(port), LEFT, f"127.0.0.1:{port} still accepts connections")


async def _accepts(port: int) -> bool:
    try:
        async with connected("127.0.0.1", port):
            return True
    except OSError:
        return False


def _ignore(health: ListenerHealth) -> None:
    """Ignore a report."""


async def check_proxy(
    make: Callable[[], AbstractAsyncContextManager[Proxy]],
    *,
    protocol: str = "tcp",
    options: object | None = None,
    obey_within_seconds: float = 2.0,
    backend_host: str = "127.0.0.1",
) -> None:
    """Check that your proxy relays TCP connections or HTTP requests, by using real clients and backends.

    The check starts two backends, calls your proxy's `serve` for several listeners, and connects as a client to
    127.0.0.1. The check expects the following from your proxy:

    - After the backends have changed, new connections go to the new backends, and a running request can finish.
    - When the listener of a virtual IP closes, the proxy resets the open connections. If the check has called
      `set_drain`, the proxy first lets the connections continue for that time.
    - When a listener without a virtual IP closes, the proxy lets a running request finish.
    - The proxy can listen on an address that is not on this machine yet.
    - The proxy raises `ProxyError` if the port is in use, or if this node no longer holds the listener's virtual IP.
    - If the proxy implements `SupportsStandby`, a listener on standby accepts connections only after `listen`.

    Whenever the check closes a listener, it waits without a time limit until the listener has stopped. Give your test a
    timeout, in case the proxy hangs.

    :param make: a function that returns a context manager, which opens your proxy. The check calls `make` once.
    :param protocol: the protocol to test, which must be one of your `Provider.protocols`.
    :param options: the options that each listener gets, as an object of your class `Provider.options`. With None, the
        proxy uses its default options.
    :param obey_within_seconds: how long the proxy may take to use new backends, to reset a connection, or to start
        refusing connections.
    :param backend_host: the address on which the check's backends listen. If your proxy cannot use backends on the
        loopback interface, pass another address of this machine.
    :raises AssertionError: if the proxy breaks a rule of `kubevip.abc.Proxy`; the message names the rule.
    """
    with plain_failures():
        async with make() as proxy, echo_backend("one", backend_host) as one, echo_backend("two", backend_host) as two:
            setup = _Setup(proxy=proxy, protocol=protocol, options=options, obey_within_seconds=obey_within_seconds)
            await _relay(setup, one, two)
            await _reset_bound(setup, one)
            await _drain_unbound(setup, one)
            await _cut_drain(setup, one)
            await _freebind(setup)
            await _refuse_taken(setup)
            await _refuse_ended(setup)
            if isinstance(proxy, SupportsStandby):
                await _stand_by(setup, proxy, one)
                await _refuse_standby(setup, proxy)


class _Service:
    """A listener that is served in a task of its own, so that it can be left while clients continue."""

    def __init__(self, setup: _Setup, listener: Listener) -> None:
        self._setup = setup
        self._listener = listener
        self._leave = Event()
        self._left = Event()

    async def run(self, *, task_status: TaskStatus[Serving]) -> None:
        try:
            async with self._setup.proxy.serve(self._listener, _ignore) as serving:
                task_status.started(serving)
                await self._leave.wait()
        finally:
            self._left.set()

    def start_leaving(self) -> None:
        """Ask the listener to leave, and do not wait."""
        self._leave.set()

    async def leave(self) -> float:
        """Leave the listener; return how long that took, in seconds."""
        began = current_time()
        self._leave.set()
        await self._left.wait()
        return current_time() - began


@asynccontextmanager
async def _served(setup: _Setup, listener: Listener) -> AsyncGenerator[tuple[Serving, _Service]]:
    service = _Service(setup, listener)
    async with create_task_group() as tg:
        yield await tg.start(service.run), service
        service.start_leaving()


async def _relay(setup: _Setup, one: EchoBackend, two: EchoBackend) -> None:
    """Listen on every address, change backends under load, have none and one again; then check the closed port."""
    port = free_port()
    async with _served(setup, setup.listener(port, one.backend, address=None)) as (serving, _):
        await setup.answers(port, "one", ENTERED)
        async with setup.slow_request(one, port) as client:
            serving.set_backends((evolve(one.backend, weight=0), two.backend))
            await setup.answers(port, "two", ZERO_WEIGHT)
            serving.set_backends((two.backend,))
            await setup.answers(port, "two", BACKENDS)
            one.go_on.set()
            response = await client.answer(setup.obey_within_seconds)
            require(response == "one", DRAINING, f"a request to the removed backend was answered by {response!r}")
        serving.set_backends(())
        await setup.answers(port, "", BACKENDS)
        serving.set_backends((one.backend,))
        await setup.answers(port, "one", BACKENDS)
    await setup.closed(port)
    async with _served(setup, setup.listener(port, one.backend)):  # the port is free again
        await setup.answers(port, "one", ENTERED)
    await setup.closed(port)


async def _reset_bound(setup: _Setup, one: EchoBackend) -> None:
    """A bound listener ends its connections when it is left: clients must get a reset while the address is there."""
    port = free_port()
    async with _served(setup, setup.listener(port, one.backend, tenure=make_tenure(seconds=3600))) as (_, service):
        await setup.answers(port, "one", ENTERED)
        async with setup.slow_request(one, port) as client:
            took = await service.leave()
            require(took <= setup.obey_within_seconds, LEFT, f"leaving a bound listener took {took:.2f} s")
            await setup.closed(port)
            response = await client.answer(setup.obey_within_seconds)
            require(
                response == "", LEFT, f"a client of a bound listener that was left heard {response!r} instead of an end"
            )


async def _drain_unbound(setup: _Setup, one: EchoBackend) -> None:
    """An unbound listener lets open connections continue for a while, and accepts no new ones."""
    port = free_port()
    async with _served(setup, setup.listener(port, one.backend, drain_seconds=60)) as (_, service):
        async with setup.slow_request(one, port) as client:
            service.start_leaving()
            await setup.closed(port, soon=True)
            one.go_on.set()
            response = await client.answer(setup.obey_within_seconds)
            require(response == "one", LEFT, f"a request that was under way was answered by {response!r}, not drained")
        took = await service.leave()
        require(took <= setup.obey_within_seconds, LEFT, f"it went on for {took:.2f} s after its last client had gone")


async def _cut_drain(setup: _Setup, one: EchoBackend) -> None:
    """`set_drain` overrides the listener's first drain time; connections that outlast it are reset."""
    port = free_port()
    async with _served(setup, setup.listener(port, one.backend, tenure=make_tenure(seconds=3600))) as (
        serving,
        service,
    ):
        async with setup.slow_request(one, port) as client:
            serving.set_drain(DRAIN_SECONDS)
            took = await service.leave()
            min_seconds = DRAIN_SECONDS / 2
            max_seconds = DRAIN_SECONDS + setup.obey_within_seconds
            seen = f"set_drain({DRAIN_SECONDS:g}) with an open connection, and leaving took {took:.2f} s"
            require(min_seconds <= took <= max_seconds, LEFT, seen)
            response = await client.answer(setup.obey_within_seconds)
            require(response == "", LEFT, f"after the drain a client heard {response!r} instead of an end")


async def _freebind(setup: _Setup) -> None:
    """A listener can be opened on an address that is not on the machine yet."""
    try:
        async with setup.proxy.serve(
            setup.listener(free_port(), address=NOWHERE, tenure=make_tenure(seconds=3600)), _ignore
        ):
            pass
    except ProxyError as error:
        raise AssertionError(f"{ENTERED}: {NOWHERE}, which is on no interface yet, was refused: {error}") from error


async def _refuse_taken(setup: _Setup) -> None:
    """A port that is in use is refused, with an error that names the address and the port."""
    with socket.socket() as other:
        other.bind(("127.0.0.1", 0))
        other.listen()
        port: int = other.getsockname()[1]
        refusal = await _refusal(setup, setup.listener(port))
    require(refusal is not None, REFUSAL, f"127.0.0.1:{port} was entered although another process listens there")
    named = refusal is not None and "127.0.0.1" in refusal and str(port) in refusal
    require(named, REFUSAL, f"{refusal!r} does not name 127.0.0.1 and {port}")


async def _refuse_ended(setup: _Setup) -> None:
    """A bound listener asks its tenure before it binds."""
    tenure = make_tenure()
    port = free_port()
    tenure.end()
    refusal = await _refusal(setup, setup.listener(port, tenure=tenure))
    require(refusal is not None, ENTERED, "a listener was opened in a tenure that was over")


async def _stand_by(setup: _Setup, proxy: SupportsStandby, one: EchoBackend) -> None:
    """A standby listens after each call of `listen`, and never in a tenure that is over."""
    port = free_port()
    over = make_tenure()
    over.end()
    async with proxy.stand_by(setup.listener(port, one.backend), _ignore) as standby:
        for _ in range(2):
            require(not await _accepts(port), STANDBY, f"127.0.0.1:{port} accepts connections before it is to listen")
            standby.listen(make_tenure(seconds=3600))
            require(await _accepts(port), STANDBY, f"127.0.0.1:{port} refuses connections although it listens")
            standby.relay()
            await setup.answers(port, "one", STANDBY)
            async with setup.slow_request(one, port) as client:
                began = current_time()
                await standby.close()
                took = current_time() - began
                require(took <= setup.obey_within_seconds, LEFT, f"closing a listener on standby took {took:.2f} s")
                await setup.closed(port)
                response = await client.answer(setup.obey_within_seconds)
                require(
                    response == "", LEFT, f"a client of a listener that was closed heard {response!r} instead of an end"
                )
        try:
            standby.listen(over)
        except ProxyError:
            require(not await _accepts(port), STANDBY, "a listener that was refused accepts connections")
        else:
            raise AssertionError(f"{STANDBY}: it listened in a tenure that was over")
        standby.listen(make_tenure(seconds=3600))
        standby.relay()
    await setup.closed(port)


async def _refuse_standby(setup: _Setup, proxy: SupportsStandby) -> None:
    """A port that is in use is refused already when the listener is prepared."""
    with socket.socket() as other:
        other.bind(("127.0.0.1", 0))
        other.listen()
        port: int = other.getsockname()[1]
        try:
            async with proxy.stand_by(setup.listener(port), _ignore):
                raise AssertionError(
                    f"{REFUSAL}: it went on standby for 127.0.0.1:{port}, where another process listens"
                )
        except ProxyError as error:
            require(str(port) in str(error), REFUSAL, f"{str(error)!r} does not name {port}")


async def _refusal(setup: _Setup, listener: Listener) -> str | None:
    """Open and close a listener; return the message of its ProxyError, or None if it opened."""
    try:
        async with setup.proxy.serve(listener, _ignore):
            return None
    except ProxyError as error:
        return str(error)
    except ExceptionGroup as group:
        raise AssertionError(f"{REFUSAL}: it raised {group!r}, not a ProxyError by itself") from group
