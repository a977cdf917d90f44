"""The announcer `probe`: an HTTP port that passes a load balancer's health check only on the holder.

A TCP check would not do, because the kernel of a frozen holder still accepts connections.
"""

from __future__ import annotations

import socket
from collections import Counter
from contextlib import asynccontextmanager, contextmanager
from ipaddress import ip_address
from typing import TYPE_CHECKING

from anyio import create_task_group, move_on_after, sleep

from kubevip import Handover
from kubevip.status import items, number
from kubevip_observing.server import Answer, open_listener, serve

if TYPE_CHECKING:
    from collections.abc import AsyncGenerator, Callable, Collection, Generator, Iterable, Sequence

    from kubevip import Health, Host, IPAddress, Tenure, VirtualIP
    from kubevip_announce_cloud._config import ProbeConfig
    from kubevip_observing.server import Request

#: After an upgrade, how long probes wait for this node to hold its addresses again.
RESUME_SECONDS = 4.0
_POLL_SECONDS = 0.02
_METHODS = ("GET", "HEAD", "OPTIONS")


@asynccontextmanager
async def open_probe(config: ProbeConfig, host: Host) -> AsyncGenerator[ProbeAnnouncer]:
    """Open the announcer, on the socket of the previous version if there was an upgrade."""
    before = host.handed_over or Handover()
    inherited = [socket.socket(fileno=descriptor) for descriptor in before.descriptors]
    if inherited and number(before.state, "port") == config.port:
        listener = inherited.pop()
        listener.setblocking(False)
        listener.set_inheritable(False)
    else:
        everywhere = "::" if socket.has_dualstack_ipv6() else "0.0.0.0"
        listener = open_listener(everywhere, config.port, name="probe", key="port")
    for unused in inherited:
        unused.close()
    announcer = ProbeAnnouncer(listener)
    with listener, _keep_port_open(host, f"tcp/{config.port}"):
        async with create_task_group() as tasks:
            tasks.start_soon(announcer.run, [ip_address(str(address)) for address in items(before.state, "held")])
            yield announcer
            tasks.cancel_scope.cancel()


@contextmanager
def _keep_port_open(host: Host, port: str) -> Generator[None]:
    """Tell the source `k8s` to leave `port` open at the addresses of Services, where Google sends its probes."""
    ports = host.shared("probed ports")
    ports.set({**ports.value, port: True})
    try:
        yield
    finally:
        ports.set({it: True for it in ports.value if it != port})


class ProbeAnnouncer:
    """Answers 200 for the addresses that this node holds, and 503 for the others."""

    def __init__(self, listener: socket.socket) -> None:
        self._listener = listener
        self._prepared: Counter[IPAddress] = Counter()
        self._tenures: dict[IPAddress, Tenure] = {}

    async def run(self, held_before: Collection[IPAddress]) -> None:
        """Answer probes until cancelled. `held_before` has the addresses that this node held before an upgrade."""
        # One 503 would take this node out of the load balancer, so probes wait in the socket's queue instead.
        with move_on_after(RESUME_SECONDS):
            while not self._holds_all(held_before):
                await sleep(_POLL_SECONDS)
        await serve(self._answer, self._listener, "probe", _METHODS)

    @asynccontextmanager
    async def prepare(self, vip: VirtualIP) -> AsyncGenerator[None]:
        """Count the address for the path `/`; see `kubevip.abc.SupportsPreparation`."""
        self._prepared[vip.address] += 1
        try:
            yield
        finally:
            self._prepared[vip.address] -= 1
            if not self._prepared[vip.address]:
                del self._prepared[vip.address]
                self._tenures.pop(vip.address, None)

    async def raise_all(self, led: Sequence[tuple[VirtualIP, Tenure]]) -> Collection[str]:
        """Pass the probes for these addresses; see `kubevip.abc.SupportsBatches`."""
        prepared = [(vip, tenure) for vip, tenure in led if vip.address in self._prepared]
        self._tenures |= {vip.address: tenure for vip, tenure in prepared}
        return {vip.name for vip, _ in prepared}

    async def silence_all(self, tenures: Collection[Tenure]) -> bool:
        """Fail the probes for the addresses of these tenures; see `kubevip.abc.SupportsBatches`."""
        ended = set(tenures)
        self._tenures = {address: tenure for address, tenure in self._tenures.items() if tenure not in ended}
        return True

    @asynccontextmanager
    async def announce(self, vip: VirtualIP, tenure: Tenure, report: Callable[[Health], None]) -> AsyncGenerator[None]:
        """Pass the probes for the address while the body runs; see `kubevip.abc.Announcer`."""
        self._tenures[vip.address] = tenure
        try:
            yield
        finally:
            if self._tenures.get(vip.address) is tenure:
                del self._tenures[vip.address]

    @asynccontextmanager
    async def hand_over(self, seconds: float) -> AsyncGenerator[Callable[[], Handover]]:
        """Pass the socket to the next version, so that no probe is refused; see `kubevip.abc.SupportsHandover`."""

        def describe() -> Handover:
            state = {"port": self._listener.getsockname()[1], "held": [str(address) for address in self._tenures]}
            return Handover(state=state, descriptors=(self._listener.fileno(),))

        yield describe

    async def _answer(self, request: Request) -> Answer:
        try:
            asked = list(self._prepared) if request.path == "/" else [ip_address(request.path[1:])]
        except ValueError:
            status = 404
            body = b"ask for / or /ADDRESS\n"
        else:
            is_holder = bool(asked) and self._holds_all(asked)
            status = 200 if is_holder else 503
            body = b"holder\n" if is_holder else b"not the holder\n"
        return Answer(status=status, body=b"" if request.method == "HEAD" else body)

    def _holds_all(self, addresses: Iterable[IPAddress]) -> bool:
        tenures = map(self._tenures.get, addresses)
        return all(tenure is not None and tenure.remaining_seconds > 0 for tenure in tenures)
