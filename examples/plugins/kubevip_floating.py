"""The announcer "floating": assigns a cloud's floating IP to the node that holds it. It needs httpx.

Use it as `announce: [address, floating]`. The announcer `address` sets up the fence, which decides which node may
answer. The cloud only decides where packets go. Four rules follow:
1. Never unassign the address. The fence has silenced the old holder, so the next holder need not wait for it.
2. Read first, and write only if the answer is wrong. A restart or an upgrade then needs no write.
3. Check the tenure right before each write, and let no library repeat a write.
4. Keep reading, because a former holder's request can arrive late, and take the address away.

An announcer for production needs more, as `plugins/announce_cloud` shows:
- `SupportsPreparation`, so that a group moves only to a node that reaches the API;
- `SupportsBatches` for many addresses, and `SupportsHandover` for upgrades without downtime;
- a file with the cloud's last answer, so that a holder can restart while the API is down;
- longer intervals, because APIs limit requests, and two holders must not take an address from each other for ever.
"""

from collections.abc import AsyncIterator, Callable, Iterator
from contextlib import asynccontextmanager
from importlib import import_module
from typing import TYPE_CHECKING

from anyio import Event, create_task_group, move_on_after, sleep, to_thread
from attrs import frozen

from kubevip import Health, Host, Level, Provider, Tenure, VirtualIP, hookimpl

if TYPE_CHECKING:
    from httpx import AsyncClient

REQUEST_SECONDS = 4.0
POLL_SECONDS = 1.5
PATIENCE_SECONDS = 5.0


@frozen(kw_only=True)
class FloatingConfig:
    """`announcers: {floating: {url: https://cloud.example/v1}}`."""

    url: str
    """Where the API is."""


class Floating:
    #: How long `announce` waits for the cloud. Without this attribute, the core would take the wait for a hang.
    max_start_seconds = 2 * REQUEST_SECONDS

    def __init__(self, client: "AsyncClient", node: str) -> None:
        self._client = client
        self._node = node

    @asynccontextmanager
    async def announce(self, vip: VirtualIP, tenure: Tenure, report: Callable[[Health], None]) -> AsyncIterator[None]:
        confirmed = Event()
        async with create_task_group() as tasks:
            tasks.start_soon(self._keep_assigned, vip, tenure, report, confirmed)
            with move_on_after(self.max_start_seconds):
                await confirmed.wait()
            yield
            tasks.cancel_scope.cancel()

    async def _keep_assigned(
        self, vip: VirtualIP, tenure: Tenure, report: Callable[[Health], None], confirmed: Event
    ) -> None:
        import httpx

        path = f"/ips/{vip.address}"
        is_here = False
        while True:
            try:
                is_here = (await self._client.get(path)).raise_for_status().text == self._node
                if not is_here and tenure.remaining_seconds > 0:
                    (await self._client.put(path, content=self._node)).raise_for_status()
                    is_here = True
                if is_here:
                    confirmed.set()
                    report(Health())
            except httpx.HTTPError as error:
                # Without the API, only the node at which the cloud points can serve. Any other gives the group away.
                reason = f"the cloud's API fails: {type(error).__name__}"
                lost = 0.0 if is_here else 1.0
                report(Health(level=Level.DEGRADED, reason=reason, shortfall=lost, settle_seconds=PATIENCE_SECONDS))
            await sleep(POLL_SECONDS)


@asynccontextmanager
async def open_floating(config: FloatingConfig, host: Host) -> AsyncIterator[Floating]:
    httpx = await to_thread.run_sync(import_module, "httpx")  # in a thread, so that no heartbeat waits for it
    async with httpx.AsyncClient(base_url=config.url, timeout=REQUEST_SECONDS) as client:
        yield Floating(client, host.node_name)


FLOATING = Provider(
    name="floating",
    summary="Assign a cloud's floating IP",
    config=FloatingConfig,
    open=open_floating,
    needs_one_holder=True,
    is_routed=True,  # ARP says nothing in this network, so `address` does not probe for a duplicate
)


@hookimpl
def kubevip_announcers() -> Iterator[Provider]:
    yield FLOATING
