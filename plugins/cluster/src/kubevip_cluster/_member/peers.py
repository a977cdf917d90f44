"""Knows who the other members are, and sends requests to them.

The election names the members, or else the configuration does. VRRP knows no members, so in a pair that `kubevip init`
has made, each machine records the members that have called it. The election's members are recorded too, for the time in
which the election does not run.
"""

from __future__ import annotations

import logging
import math
from contextlib import suppress
from functools import partial
from ipaddress import ip_address
from itertools import islice
from typing import TYPE_CHECKING

from anyio import CapacityLimiter, Lock, create_task_group, current_time, sleep, to_thread

from kubevip import save_file
from kubevip.errors import KubevipError
from kubevip.status import ElectionRow, read_row, rows, text
from kubevip_cluster._channel.client import ANSWER_SECONDS, CONNECT_SECONDS, Endpoint, ask, strip_port
from kubevip_cluster._channel.connection import ChannelError, decode, encode, explain
from kubevip_cluster._channel.pool import Pool
from kubevip_cluster._channel.tls import load_member_context
from kubevip_cluster._versions.store import STATE_NAME

if TYPE_CHECKING:
    from collections.abc import Awaitable, Callable, Iterable, Iterator, Mapping, Sequence
    from pathlib import Path

    from kubevip import Host
    from kubevip_cluster._channel.connection import Message
    from kubevip_cluster._config import ClusterConfig

logger = logging.getLogger("kubevip.cluster")

#: The members come from the status, which is expensive with thousands of addresses. The list is therefore kept for
#: this many times as long as it took to get.
CACHE_FACTOR = 20
#: The pause of `Peers.repeat` is short after the start, and doubles up to its maximum. It is longer if listing the
#: members would take more than 1 / PAUSE_FACTOR of the time.
FIRST_PAUSE_SECONDS = 0.25
PAUSE_FACTOR = 100
#: A search for the members asks at this many virtual IPs.
MAX_VIRTUAL_IPS = 4
#: An idle member keeps sending these requests, so they reuse their connections.
REGULAR_VERBS = ("removals", "rank", "changed_files", "exchange", "agree")


class Peers:
    """The other members of this node.

    :param recorded: the result of `load_peers`.
    """

    def __init__(self, config: ClusterConfig, host: Host, recorded: Mapping[str, str]) -> None:
        self._config = config
        self._host = host
        self._recorded = recorded
        self._has_save_failed = False
        self._listed = {member.name: str(member.address) for member in config.members}
        self._elections: Sequence[ElectionRow] = ()
        self.virtual_ips: Sequence[str] = ()  # the first few, as of the last `refresh`
        self._probed: set[str] = set()
        self.removed = frozenset[str]()  # no members, even if a record or an election still has them
        self._refreshed_at = -math.inf
        self._fresh_until = 0.0
        self._refreshing = Lock()
        self._thread = CapacityLimiter(1)
        self._pool = Pool()

    def close(self) -> None:
        """Close the connections to the members."""
        self._pool.close()

    @property
    def elections(self) -> Sequence[ElectionRow]:
        """The elections that name members, as of the last `refresh`."""
        return [election for election in self._elections if any(_list_addresses([election]))]

    @property
    def is_raft_closed(self) -> bool:
        """Whether an election `raft` was not open at the last `refresh`, and so could not name its members."""
        return any(it.provider == "raft" and it.state != "open" for it in self._elections)

    @property
    def addresses(self) -> Mapping[str, str]:
        """The IP addresses of the members by name, as of the last `refresh`. This node may be among them."""
        known = {**dict(_list_addresses(self._elections)), **self._listed} or self._recorded
        return {name: address for name, address in known.items() if name not in self.removed}

    @property
    def endpoints(self) -> Mapping[str, Endpoint]:
        """The other members by name, as of the last `refresh`."""
        addresses = self.addresses
        others = sorted(addresses.keys() - {self._host.node_name})
        return {name: Endpoint(name=name, address=addresses[name], port=self._config.port) for name in others}

    @property
    def unheard(self) -> frozenset[str]:
        """The members that the election did not hear at the last `refresh`."""
        return frozenset(row.name for election in self._elections for row in election.members if not row.is_heard)

    def list_uncompared(self) -> Sequence[str]:
        """Return the members that no election lists, and whose configurations no election therefore compares."""
        return sorted(self.endpoints.keys() - dict(_list_addresses(self._elections)).keys())

    def has_heard_all_within(self, seconds: float) -> bool:
        """Return whether a `refresh` within the last `seconds` has found other members, and none that is unheard."""
        return current_time() < self._refreshed_at + seconds and bool(self.endpoints) and not self.unheard

    async def refresh(self) -> None:
        """Ask the elections for their members, unless the last answer is recent."""
        async with self._refreshing:
            began = current_time()
            if began >= self._fresh_until:
                status = await self._host.status()
                self._elections = [read_row(ElectionRow, row) for row in rows(status, "elections")]
                self.virtual_ips = list(_list_virtual_ips(status))
                self._refreshed_at = began
                self._fresh_until = began + min((current_time() - began) * CACHE_FACTOR, ANSWER_SECONDS)
                await self._record(dict(_list_addresses(self._elections)) or self._recorded)

    async def repeat(self, action: Callable[[], Awaitable[None]], max_pause_seconds: float) -> None:
        """Regularly refresh the members and call `action`, until cancelled."""
        pause = FIRST_PAUSE_SECONDS
        while True:
            began = current_time()
            await self.refresh()
            cost = current_time() - began
            try:
                await action()
            except KubevipError as error:
                logger.debug("cannot ask the other members: %s", error)
            await sleep(pause if pause < max_pause_seconds else max(pause, cost * PAUSE_FACTOR))
            pause = min(2 * pause, max_pause_seconds)

    async def identify(self, names: Sequence[str], address: str) -> str:
        """Return the member that has a certificate of the CA with these names; "" if it is not a member's."""
        if self._host.node_name in names:
            return self._host.node_name
        if self.endpoints.keys().isdisjoint(names):
            await self.refresh()
        name = next((name for name in names if name in self.endpoints), "")
        if self._config.ca_key is None:  # the CA may be a company's, which also signs for other machines
            return name
        name = name or names[0]
        if not self.elections and name not in self.removed and not await self._runs_elsewhere(name, address):
            await self._record({**self._recorded, name: address})
        return name

    async def _runs_elsewhere(self, name: str, address: str) -> bool:
        """Return whether a caller's recorded address still answers. It may be a clone, or have several addresses."""
        if name not in self.endpoints or self.endpoints[name].address == address:
            return False
        if name in self._probed:  # two members must not probe each other in turns
            return True
        self._probed.add(name)
        try:
            answers = await self.ask([name], "members", seconds=CONNECT_SECONDS)
        finally:
            self._probed.discard(name)
        return not isinstance(answers[name], ChannelError)

    async def forget(self, name: str) -> None:
        """Remove a member that has left from the record."""
        await self._record({other: address for other, address in self._recorded.items() if other != name})

    async def ask(
        self, names: Iterable[str], verb: str, args: Message | None = None, seconds: float = ANSWER_SECONDS
    ) -> Mapping[str, Message | KubevipError]:
        """Send a request to these members at once. Return the answer or the error of each."""
        endpoints = [self.endpoints[name] for name in names]
        if not endpoints:
            return {}
        try:
            context = await to_thread.run_sync(load_member_context, self._config.pki, limiter=self._thread)
        except OSError as error:
            failure = ChannelError(f"the certificates in {self._config.pki} cannot be used: {explain(error)}")
            return {endpoint.name: failure for endpoint in endpoints}
        self._pool.keep_only(self.endpoints.values(), context)
        answers: dict[str, Message | KubevipError] = {}

        async def ask_one(endpoint: Endpoint) -> None:
            try:
                if verb in REGULAR_VERBS:
                    answers[endpoint.name] = await self._pool.ask(endpoint, context, verb, args, seconds)
                else:
                    answers[endpoint.name] = await ask(endpoint, context, verb, args, seconds)
            except KubevipError as error:
                answers[endpoint.name] = error

        async with create_task_group() as tasks:
            for endpoint in endpoints:
                tasks.start_soon(ask_one, endpoint)
        return dict(sorted(answers.items()))

    async def _record(self, recorded: Mapping[str, str]) -> None:
        if recorded == self._recorded and not self._has_save_failed:
            return
        self._recorded = recorded
        try:
            await to_thread.run_sync(partial(save_peers, self._host.state_dir, recorded), limiter=self._thread)
        except OSError as error:
            if not self._has_save_failed:
                logger.warning("cannot save the members: %s: %s", error.filename, error.strerror)
            self._has_save_failed = True
        else:
            self._has_save_failed = False


def load_peers(state_dir: Path) -> Mapping[str, str]:
    """Return the recorded addresses of the other members, by name. Blocks."""
    with suppress(OSError, ValueError):  # the members call again
        recorded = decode((state_dir / STATE_NAME / "peers.json").read_bytes())
        return {name: str(ip_address(str(address))) for name, address in recorded.items()}
    return {}


def save_peers(state_dir: Path, addresses: Mapping[str, str]) -> None:
    """Record the addresses of the other members. Blocks.

    :raises OSError: when the disk refuses.
    """
    (state_dir / STATE_NAME).mkdir(mode=0o700, exist_ok=True)
    save_file(state_dir / STATE_NAME / "peers.json", encode(addresses))


def _list_addresses(elections: Iterable[ElectionRow]) -> Iterator[tuple[str, str]]:
    """Yield the name and IP address of each member. The members of etcd are servers with URLs, and are left out."""
    for election in elections:
        for member in election.members:
            with suppress(ValueError):
                yield member.name, str(ip_address(strip_port(member.address)))


def _list_virtual_ips(status: Message) -> Iterator[str]:
    """Yield the first virtual IPs, except those that still wait for DHCP."""
    for vip in islice(rows(status, "vips"), MAX_VIRTUAL_IPS):
        with suppress(ValueError):
            yield str(ip_address(text(vip, "address")))
