"""Keeps the table of nf_tables as the listeners want it: many changes at once are one transaction.

At rest it makes no transaction. When another program flushes the table, or loads a copy of it, it is written again.
"""

from __future__ import annotations

import errno
import logging
import os
import time
from collections import Counter
from contextlib import asynccontextmanager, suppress
from ipaddress import ip_address
from typing import TYPE_CHECKING, Any

from anyio import CancelScope, CapacityLimiter, Event, create_task_group, move_on_after, sleep, to_thread

from kubevip import Latest
from kubevip.errors import ProxyError
from kubevip_netfilter.lock import NameTaken, lock_name
from kubevip_netfilter.nftables import INET
from kubevip_netfilter.nftables_sender import OrderSocket, new_secret
from kubevip_netfilter.nftables_socket import NftablesSocket
from kubevip_netfilter.nftables_writer import WriterSocket
from kubevip_proxy_nft._kernel import will
from kubevip_proxy_nft._rules import table as rules
from kubevip_proxy_nft._rules.chains import order

if TYPE_CHECKING:
    import socket
    from collections.abc import AsyncGenerator, Mapping, Sequence

    from kubevip import Host, IPAddress
    from kubevip_netfilter.nftables import Change
    from kubevip_netfilter.nftables_sets import Sizes
    from kubevip_proxy_nft._rules.table import Elements

log = logging.getLogger("kubevip.nft")

#: Elements of one transaction, of more than one listener. The kernel takes some 10 µs for each, and all other programs
#: that change rules wait meanwhile.
MOST_ELEMENTS = 4000
RETRY_SECONDS = 1.0
#: How often the ruleset's generation is read. Clients get no backend for so long after a flush of the firewall. Where
#: other programs change rules all the time, the pause is so many times as long as the check took.
CHECK_SECONDS, CHECK_PAUSE = 0.2, 50

#: After an upgrade, the listeners that this version has not taken over by then are removed.
ADOPTION_SECONDS = 30.0
#: Of the table's sets and chains. A version goes on only with a table of its own layout.
LAYOUT = 1

#: Where a listener is: its key, of transport, address and port.
Place = bytes
Wanted = dict[str, "Elements"]


class Table:
    """The table of one instance of kubevip. Made by `open_table`.

    :param devices: the devices between which established connections pass through a flowtable, if the kernel has it.
    :raises OSError: where there is no nf_tables.
    """

    def __init__(self, name: str, devices: Sequence[str] = ()) -> None:
        self.name, self._devices = name, devices
        self.has_flowtable = False
        self._netlink, self._is_installed = WriterSocket(name), False
        self._orders, self._secret = OrderSocket(INET), new_secret()
        self._orders.use(self._secret)
        self._served: dict[IPAddress, set[object]] = {}  # the listeners that listen at each address
        self._can_refuse = True
        self._checked_in, self._pause = 0, CHECK_SECONDS  # the generation of the last check
        self._chains: set[str] = set()
        self._present: dict[Place, Wanted] = {}
        self._wanted: dict[Place, tuple[object, Wanted]] = {}
        self._due: dict[Place, None] = {}
        self._wake = Event()
        self._asked, self._done = 0, Latest(0)
        self.problem = Latest("")
        """The reason why the kernel lacks the wanted rules."""
        self.repairs = Latest(0)
        """How often the table was written again because another program had changed it."""

    @property
    def listeners(self) -> int:
        """How many listeners there are."""
        return len(self._wanted)

    def put(self, place: Place, owner: object, elements: Wanted) -> None:
        """Queue `elements` for the listener at `place`; they replace the previous owner's."""
        self._wanted[place] = owner, elements
        self._change(place)

    def remove(self, place: Place, owner: object) -> None:
        """Queue the removal of the listener at `place`, unless another owner of this version has replaced it."""
        if place in self._wanted and self._wanted[place][0] in (owner, None):
            del self._wanted[place]
            self._change(place)

    def serve(self, address: IPAddress, owner: object) -> None:
        """Let the listeners at `address` have an effect, at once.

        :raises OSError: when the order cannot be sent.
        """
        owners = self._served.setdefault(address, set())
        owners.discard(None)
        owners.add(owner)
        self._order(address)

    def stop_serving(self, address: IPAddress, owner: object) -> None:
        """Undo `serve`, at once if no other owner is left."""
        if (owners := self._served.get(address)) is not None:
            owners -= {owner, None}
            if not owners:
                del self._served[address]
                with suppress(OSError):  # the rules have no effect without the address either
                    self._order(address)

    def _order(self, address: IPAddress) -> None:
        body = order(address, is_served=address in self._served)
        try:
            self._orders.order(body)
        except OSError:
            self._orders.use(self._secret)  # which switches lo on
            self._orders.order(body)

    async def settle(self) -> None:
        """Return when the kernel has all queued changes, or `problem` says why not."""
        asked = self._asked
        await self._done.wait_until(lambda done: done >= asked)

    def _change(self, place: Place) -> None:
        self._due[place] = None
        self._asked += 1
        self._wake.set()

    # Upgrades

    def describe(self) -> dict[str, object]:
        """Return the state that `adopt` needs, JSON-compatible.

        :raises BlockingIOError: while the kernel lacks a change.
        """
        if self._done.value < self._asked or self._due or not self._is_installed:
            raise BlockingIOError("the table of the proxy is being changed")
        return {
            "layout": LAYOUT,
            "written": self._netlink.describe(),
            "chains": [*self._chains],
            "can_refuse": self._can_refuse,
            "secret": self._secret.hex(),
            "served": [str(address) for address in self._served],
            "has_flowtable": self.has_flowtable,
            "listeners": {place.hex(): rules.describe_elements(it) for place, it in self._present.items()},
        }

    def adopt(self, described: Mapping[str, Any]) -> None:
        """Go on with the table of the previous version, in the place of `open`. Its listeners go on balancing."""
        listeners = described["listeners"].items()
        self._present = {bytes.fromhex(place): rules.read_elements(elements) for place, elements in listeners}
        self._wanted = {place: (None, elements) for place, elements in self._present.items()}
        self._chains, self._can_refuse = set(described["chains"]), described["can_refuse"]
        self._netlink.adopt(described["written"])
        self._secret = bytes.fromhex(described["secret"])
        self._orders.use(self._secret)
        self._served = {ip_address(address): {None} for address in described["served"]}
        self.has_flowtable = bool(self._devices)
        self._is_installed = self.has_flowtable == described["has_flowtable"]
        self._wake.set()

    def has_inherited(self, place: Place) -> bool:
        """Return whether the listener at `place` is still that of the previous version."""
        return place in self._wanted and self._wanted[place][0] is None

    async def remove_unadopted(self) -> None:
        """Remove the listeners of the previous version that this one does not have, after a while."""
        await sleep(ADOPTION_SECONDS)
        for place in tuple(self._wanted):
            self.remove(place, None)
        for address in tuple(self._served):
            self.stop_serving(address, None)

    # The kernel

    async def run(self) -> None:
        """Commit the queued changes, until cancelled."""
        limiter = CapacityLimiter(1)
        while True:
            with move_on_after(self._pause):
                await self._wake.wait()
            is_repair = self._is_installed and await self._was_changed(limiter)
            if is_repair:
                log.warning("another program has removed or changed the table %s; writing it again", self.name)
                self._is_installed = False
            elif not self._wake.is_set():
                continue
            if is_new := not self._is_installed:
                self._due |= dict.fromkeys(self._wanted)
            self._wake = Event()
            asked, due = self._asked, {place: self._wanted.get(place, (None, {}))[1] for place in self._due}
            self._due.clear()
            try:
                with CancelScope(shield=True):
                    await to_thread.run_sync(self._carry_out, due, limiter=limiter)
                for address in self._served if is_new else ():
                    self._order(address)
                problem = ""
            except OSError as error:
                problem = explain(error)
            if problem != self.problem.value:
                log.log(logging.WARNING if problem else logging.INFO, "table %s: %s", self.name, problem or "is whole")
                self.problem.set(problem)
            self._done.set(asked)
            if is_repair:
                self.repairs.set(self.repairs.value + 1)
            if problem:  # retry all listeners, and the removals
                for place in (*due, *self._wanted):
                    self._due[place] = None
                self._wake.set()
                await sleep(RETRY_SECONDS)

    async def _was_changed(self, limiter: CapacityLimiter) -> bool:
        """Return whether another program has changed the table. Needs a thread only after somebody's transaction."""
        try:
            generation, self._pause = self._netlink.generation(), CHECK_SECONDS
            if generation == self._checked_in:
                return False
            self._checked_in = generation
            for address in self._served:  # orders change that set meanwhile, so it cannot be counted
                self._order(address)
            return not await to_thread.run_sync(self._is_intact, limiter=limiter)
        except OSError as error:
            log.debug("table %s cannot be read: %s", self.name, error)
            return False

    def _is_intact(self) -> bool:
        began = time.thread_time()
        is_intact = self._netlink.is_intact(self._sizes)
        self._pause = max(CHECK_SECONDS, CHECK_PAUSE * (time.thread_time() - began))
        return is_intact

    def _sizes(self) -> Sizes:
        sizes = Counter[tuple[int, str]]()
        for elements in self._present.values():
            for title, keys in elements.items():
                sizes[INET, title] += len(keys)
        return sizes

    def open(self) -> None:
        """Make the table, without listeners, and find out which optional parts the kernel has.

        :raises OSError: when the kernel refuses.
        """
        self._can_refuse = self.has_flowtable = False
        self._install([])
        try:
            self._netlink.commit(rules.install_refusals(self.name))
            self._can_refuse = True
        except OSError:
            log.warning("the kernel lacks nft_reject_inet: clients that get no backend may reach servers of this node")
        if self._devices:
            self._add_flowtable()

    def _install(self, changes: list[Change]) -> None:
        """Replace any table by a new one with these changes, in one transaction."""
        refusals = rules.install_refusals(self.name) if self._can_refuse else []
        self._netlink.install([INET], [*rules.install(self.name, self._secret), *refusals, *changes])
        self._is_installed = True
        if self.has_flowtable:
            self._add_flowtable()

    def _add_flowtable(self) -> None:
        try:
            self._netlink.commit(rules.install_flowtable(self.name, self._devices))
            self.has_flowtable = True
        except OSError as error:
            self._devices, self.has_flowtable = (), False  # tried and logged once
            log.warning(
                "the kernel has no flowtable (%s): established connections take their usual way; it needs the modules "
                "nf_flow_table, nf_flow_table_inet and nft_flow_offload",
                os.strerror(error.errno or 0).lower(),
            )

    def fileno(self) -> int:
        """Return the descriptor of the table's socket."""
        return self._netlink.fileno()

    def close(self) -> None:
        """Remove the table, and close the socket."""
        with self._netlink, self._orders, suppress(OSError):
            will.remove(self._netlink, self.name)

    def _carry_out(self, due: Mapping[Place, Wanted]) -> None:
        if not self._is_installed:
            self._present, self._chains = {}, set()
        left = list(due.items())
        while left or not self._is_installed:
            draft, done = rules.TransactionDraft(self.name, self._chains), list[tuple[Place, Wanted]]()
            while left and (not done or draft.size < MOST_ELEMENTS):
                place, elements = left.pop()
                draft.replace(self._present.get(place, {}), elements)
                done.append((place, elements))
            self._commit(draft.changes())
            self._chains = draft.chains
            self._present.update(done)
            for place, elements in done:
                if not elements:
                    del self._present[place]

    def _commit(self, changes: list[Change]) -> None:
        try:
            if not self._is_installed:
                self._install(changes)
            elif changes:
                self._netlink.commit(changes)
        except (FileNotFoundError, FileExistsError):  # the table differs from the known one: make it anew
            self._is_installed = False
            raise


@asynccontextmanager
async def open_table(
    host: Host, devices: Sequence[str] = (), before: Mapping[str, Any] | None = None
) -> AsyncGenerator[Table]:
    """Keep the table of an instance while the body runs; it is gone afterwards, also when the process dies.

    :param devices: see `Table`.
    :param before: the previous version's description of the table that it left at work.
    :raises ProxyError: when this machine cannot, naming the remedy.
    """
    with lock_table(host.instance):
        try:
            table = Table(rules.table_name(host.instance), devices)
        except OSError as error:
            raise ProxyError(explain(error)) from error
        let_go = host.keep_open(table.fileno())  # to close it, the kernel waits for other programs' transactions
        host.will(will.ORDER, will.FUNCTION, table.name.encode())
        try:
            try:
                if before is not None and before["layout"] == LAYOUT:
                    table.adopt(before)
                else:
                    await to_thread.run_sync(table.open)
            except OSError as error:
                raise ProxyError(explain(error)) from error
            async with create_task_group() as tg:
                tg.start_soon(table.run)
                tg.start_soon(table.remove_unadopted)
                try:
                    yield table
                finally:
                    tg.cancel_scope.cancel()
        finally:
            with CancelScope(shield=True):  # the kernel needs some 20 ms
                await to_thread.run_sync(table.close)
            host.will(will.ORDER, will.FUNCTION, None)
            let_go()


def cleanup(instance: str) -> Sequence[str]:
    """Remove the table that a dead process left, or that a saved firewall brought; return a line if there was one.

    :raises ProxyError: when the instance runs in this network namespace.
    """
    name = rules.table_name(instance)
    with lock_table(instance), suppress(OSError), NftablesSocket() as netlink:
        if will.remove(netlink, name):
            return [f"nftables table inet {name}"]
    return []


def lock_table(instance: str) -> socket.socket:
    """Return a socket that locks the instance's table: two processes would write it again and again.

    :raises ProxyError: when another process has the lock.
    """
    try:
        return lock_name(f"kubevip-nft/{instance}")
    except NameTaken as taken:
        raise ProxyError(
            f"instance {instance!r} already balances in this network namespace ({taken}): stop it, or give this one a "
            "name of its own with --instance"
        ) from None


def explain(error: OSError) -> str:
    """Describe an error and its remedy."""
    if error.errno in (errno.EPERM, errno.EACCES):
        return "the packet filter refuses: give kubevip the capability CAP_NET_ADMIN"
    if error.errno in (errno.EOPNOTSUPP, errno.EPROTONOSUPPORT, errno.EAFNOSUPPORT, errno.ENOENT, errno.EINVAL):
        return (
            f"the kernel cannot balance in nf_tables ({error.strerror}): it needs Linux 5.12 with nft_nat, nft_masq, "
            "nft_numgen, nft_hash, nft_ct and nft_fib_inet"
        )
    return f"nf_tables: {(error.strerror or str(error)).lower()}"
