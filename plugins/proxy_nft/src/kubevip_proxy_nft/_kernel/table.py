"""Keeps the table of nf_tables as the listeners want it: many changes at once are one transaction."""

from __future__ import annotations

import errno
import logging
import os
from contextlib import asynccontextmanager
from typing import TYPE_CHECKING

from anyio import CancelScope, CapacityLimiter, Event, create_task_group, sleep, to_thread

from kubevip import Latest
from kubevip.errors import ProxyError
from kubevip_netfilter.nftables_socket import NftablesSocket
from kubevip_proxy_nft._rules import table as rules

if TYPE_CHECKING:
    from collections.abc import AsyncGenerator, Mapping, Sequence

    from kubevip_proxy_nft._rules.table import Elements

log = logging.getLogger("kubevip.nft")

#: Elements of one transaction, of more than one listener. The kernel takes some 10 µs for each, and all other programs
#: that change rules wait meanwhile: a fence, too, whose lease has to be renewed.
MOST_ELEMENTS = 4000
RETRY_SECONDS = 1.0
#: How long a process that had the table before may take to end.
_TRIES, _TRY_SECONDS = 20, 0.1

#: Where a listener is: its transport, address and port.
Place = tuple[int, object, int]
Wanted = dict[str, "Elements"]


class Table:
    """The table of one instance of kubevip. Made by `open_table`.

    :param devices: the devices between which established connections pass through a flowtable, if the kernel has it.
    """

    def __init__(self, name: str, devices: Sequence[str] = ()) -> None:
        self.name, self._devices = name, devices
        self.has_flowtable = False
        self._netlink: NftablesSocket | None = None
        self._chains: set[str] = set()
        self._present: dict[Place, Wanted] = {}
        self._wanted: dict[Place, tuple[object, Wanted]] = {}
        self._due: dict[Place, None] = {}
        self._wake = Event()
        self._asked, self._done = 0, Latest(0)
        self.problem = Latest("")
        """The reason why the kernel lacks the wanted rules."""

    @property
    def listeners(self) -> int:
        """How many listeners there are."""
        return len(self._wanted)

    def put(self, place: Place, owner: object, elements: Wanted) -> None:
        """Queue `elements` for the listener at `place`; they replace the previous owner's."""
        self._wanted[place] = owner, elements
        self._change(place)

    def remove(self, place: Place, owner: object) -> None:
        """Queue the removal of the listener at `place`, unless another owner has replaced it."""
        if place in self._wanted and self._wanted[place][0] is owner:
            del self._wanted[place]
            self._change(place)

    async def settle(self) -> None:
        """Return when the kernel has all queued changes, or `problem` says why not."""
        asked = self._asked
        await self._done.wait_until(lambda done: done >= asked)

    def _change(self, place: Place) -> None:
        self._due[place] = None
        self._asked += 1
        self._wake.set()

    # The kernel

    async def run(self) -> None:
        """Commit the queued changes, until cancelled."""
        limiter = CapacityLimiter(1)
        while True:
            await self._wake.wait()
            self._wake = Event()
            asked, due = self._asked, {place: self._wanted.get(place, (None, {}))[1] for place in self._due}
            self._due.clear()
            try:
                with CancelScope(shield=True):
                    await to_thread.run_sync(self._carry_out, due, limiter=limiter)
                problem = ""
            except OSError as error:
                problem = explain(error)
            if problem != self.problem.value:
                log.log(logging.WARNING if problem else logging.INFO, "table %s: %s", self.name, problem or "is whole")
                self.problem.set(problem)
            self._done.set(asked)
            if problem:  # retry all listeners, and the removals
                for place in (*due, *self._wanted):
                    self._due[place] = None
                self._wake.set()
                await sleep(RETRY_SECONDS)

    def open(self) -> None:
        """Make the table, without listeners.

        :raises OSError: when the kernel refuses; EPERM also while another process has it.
        """
        self.close()
        netlink = NftablesSocket()
        try:
            netlink.commit(rules.install(self.name))
        except BaseException:
            netlink.close()
            raise
        self._netlink = netlink
        try:
            netlink.commit(rules.install_refusals(self.name))
        except OSError:
            log.warning("the kernel lacks nft_reject_inet: clients that get no backend may reach servers of this node")
        if self._devices:
            self._add_flowtable(netlink)

    def _add_flowtable(self, netlink: NftablesSocket) -> None:
        try:
            netlink.commit(rules.install_flowtable(self.name, self._devices))
            self.has_flowtable = True
        except OSError as error:
            self._devices, self.has_flowtable = (), False  # tried and logged once
            log.warning(
                "the kernel has no flowtable (%s): established connections take their usual way; it needs the modules "
                "nf_flow_table, nf_flow_table_inet and nft_flow_offload",
                os.strerror(error.errno or 0).lower(),
            )

    def close(self) -> None:
        """Close the socket; the kernel then removes the table."""
        if self._netlink is not None:
            self._netlink.close()
        self._netlink = None
        self._present, self._chains = {}, set()

    def _carry_out(self, due: Mapping[Place, Wanted]) -> None:
        if self._netlink is None:
            self.open()
        left = list(due.items())
        while left:
            draft, done = rules.TransactionDraft(self.name, self._chains), list[tuple[Place, Wanted]]()
            while left and (not done or draft.size < MOST_ELEMENTS):
                place, elements = left.pop()
                draft.replace(self._present.get(place, {}), elements)
                done.append((place, elements))
            if changes := draft.changes():
                assert self._netlink is not None
                try:
                    self._netlink.commit(changes)
                except (FileNotFoundError, FileExistsError):  # the table differs from the known one: make it anew
                    self.close()
                    raise
            self._chains = draft.chains
            self._present.update(done)
            for place, elements in done:
                if not elements:
                    del self._present[place]


@asynccontextmanager
async def open_table(instance: str, devices: Sequence[str] = ()) -> AsyncGenerator[Table]:
    """Keep the table of `instance` while the body runs; it is gone afterwards.

    :param devices: see `Table`.
    :raises ProxyError: when this machine cannot, naming the remedy.
    """
    table = Table(rules.table_name(instance), devices)
    for tries_left in reversed(range(_TRIES)):
        try:
            await to_thread.run_sync(table.open)
            break
        except OSError as error:
            if error.errno != errno.EPERM or not tries_left:
                raise ProxyError(explain(error)) from error
        await sleep(_TRY_SECONDS)
    try:
        async with create_task_group() as tg:
            tg.start_soon(table.run)
            try:
                yield table
            finally:
                tg.cancel_scope.cancel()
    finally:
        with CancelScope(shield=True):  # the kernel needs some 20 ms
            await to_thread.run_sync(table.close)


def explain(error: OSError) -> str:
    """Describe an error and its remedy."""
    if error.errno in (errno.EPERM, errno.EACCES):
        return (
            "the packet filter refuses: give kubevip the capability CAP_NET_ADMIN, and end any other kubevip of the "
            "same instance here"
        )
    if error.errno in (errno.EOPNOTSUPP, errno.EPROTONOSUPPORT, errno.EAFNOSUPPORT, errno.ENOENT, errno.EINVAL):
        return (
            f"the kernel cannot balance in nf_tables ({error.strerror}): it needs Linux 5.12 with nft_nat, nft_masq, "
            "nft_numgen, nft_hash, nft_ct and nft_fib_inet"
        )
    return f"nf_tables: {(error.strerror or str(error)).lower()}"
