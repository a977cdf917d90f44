"""The driver that runs the operator's commands `isHere` and `moveHere`."""

from __future__ import annotations

from ipaddress import IPv4Address
from typing import TYPE_CHECKING

from anyio import CapacityLimiter

from kubevip import Finding
from kubevip_announce_cloud._driver import Anchor, Answer, CloudError, Intervals, Location, require_tenure
from kubevip_announce_cloud._drivers.machine import read_default_sources, read_links
from kubevip_observing.commands.programs import CommandError
from kubevip_observing.commands.running import ExitError, make_environment, run_command

if TYPE_CHECKING:
    from collections.abc import Callable, Collection, Mapping, Sequence

    from kubevip import Host, IPAddress, Outlook
    from kubevip_announce_cloud._config import HosterConfig

#: The exit status of `isHere` for "no". A script that breaks exits with 1 or 2.
ELSEWHERE = 10
#: The most moves that run at a time.
MAX_MOVES = 16

_NO_ANCHOR = (
    "this machine has no address in the networks of `anchors`, or only the source address of its default route: fix "
    "that key, or add an address"
)


class HosterDriver:
    """See `Driver`."""

    reads_all_at_once = False

    def __init__(self, config: HosterConfig, host: Host | Outlook) -> None:
        self.intervals = Intervals(config.poll, config.standby_poll)
        self.max_seconds: float = 2 * config.timeout
        self._config = config
        self._host = host
        self._moving = CapacityLimiter(MAX_MOVES)

    async def read(self, addresses: Collection[IPAddress]) -> Mapping[IPAddress, Answer]:
        """Run `isHere` for each address."""
        return {address: await self._locate(address) for address in addresses}

    async def move_here(self, address: IPAddress, still_holds: Callable[[], bool]) -> None:
        """Run `moveHere`."""
        async with self._moving:
            require_tenure(still_holds)
            try:
                await self._run(self._config.move_here, address)
            except CommandError as error:
                raise CloudError(f"moveHere: {error}") from error

    async def examine(self, addresses: Collection[IPAddress]) -> Sequence[Finding]:
        """Say that the permission cannot be tested."""
        return [Finding(fact="moveHere was not run, because it would move the address; test it with `kubevip move`")]

    async def _locate(self, address: IPAddress) -> Answer:
        is_here = True
        try:
            await self._run(self._config.is_here, address)
        except CommandError as error:
            if not isinstance(error, ExitError) or error.status != ELSEWHERE:
                return CloudError(f"isHere: {error}")
            is_here = False
        if not self._config.anchors or address.version != 4:
            return Location(is_here=is_here)
        anchor = await self._find_anchor(address)
        if anchor is None:
            return Location(is_here=is_here, problem=_NO_ANCHOR, is_node_at_fault=True)
        return Location(is_here=is_here, anchor=anchor)

    async def _find_anchor(self, vip: IPAddress) -> Anchor | None:
        taken = {vip, *await read_default_sources()}
        for link in await read_links():
            for own in link.addresses:
                if isinstance(own, IPv4Address) and own not in taken and any(own in it for it in self._config.anchors):
                    return Anchor(own, link.name)
        return None

    async def _run(self, words: Sequence[str], address: IPAddress) -> None:
        config = self._config
        environment = make_environment(self._host, config.environment, address=str(address))
        secrets = config.environment.values()
        await run_command(words, environment, config.timeout, is_privileged=config.privileged, secrets=secrets)
