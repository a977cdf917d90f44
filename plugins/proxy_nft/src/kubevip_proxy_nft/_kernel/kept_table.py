"""Keeps a table of nf_tables as the listeners want it: many changes at once are one transaction.

At rest it makes no transaction. When another program flushes the table, or loads a copy of it, it is written again.
"""

from __future__ import annotations

import errno
import logging
import time
from abc import ABC, abstractmethod
from collections import Counter
from contextlib import suppress
from typing import TYPE_CHECKING, Any

from anyio import CancelScope, CapacityLimiter, Event, move_on_after, sleep, to_thread

from kubevip import Latest
from kubevip_netfilter.nftables_sender import new_secret
from kubevip_netfilter.nftables_writer import WriterSocket
from kubevip_proxy_nft._kernel import will
from kubevip_proxy_nft._rules import table as rules

if TYPE_CHECKING:
    from collections.abc import Callable, Mapping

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
#: Elements that listeners share have a place of their own, which is one byte longer than whole words.
Place = bytes
Wanted = dict[str, "Elements"]


class KeptTable(ABC):
    """One table of an instance of kubevip. It is installed with its first listener at the latest.

    :raises OSError: where there is no nf_tables.
    """

    def __init__(self, name: str, family: int) -> None:
        self.name, self._family = name, family
        self._netlink, self._is_installed = WriterSocket(name), False
        self._secret = new_secret()
        self._checked_in, self._pause = 0, CHECK_SECONDS  # the generation of the last check
        self._chains: set[str] = set()
        self._present: dict[Place, Wanted] = {}
        self._wanted: dict[Place, tuple[object, Wanted | Callable[[], Wanted]]] = {}
        self._due: dict[Place, None] = {}
        self._wake = Event()
        self._asked, self._done = 0, Latest(0)
        self.problem = Latest("")
        """The reason why the kernel lacks the wanted rules."""
        self.repairs = Latest(0)
        """How often the table was written again because another program had changed it."""

    @property
    def is_installed(self) -> bool:
        """Whether the table is in the kernel."""
        return self._is_installed

    @property
    def listeners(self) -> int:
        """How many listeners there are."""
        return sum(not _is_shared(place) for place in self._wanted)

    def put(self, place: Place, owner: object, elements: Wanted | Callable[[], Wanted]) -> None:
        """Queue `elements` for the listener at `place`; they replace the previous owner's.

        A function is called in the thread that makes the transaction, and only if no later call has replaced it. So
        the elements of a thousand backends cost the event loop nothing.
        """
        self._wanted[place] = owner, elements
        self._change(place)

    def remove(self, place: Place, owner: object) -> None:
        """Queue the removal of the listener at `place`, unless another owner of this version has replaced it."""
        if place in self._wanted and self._wanted[place][0] in (owner, None):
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
            "secret": self._secret.hex(),
            "listeners": {place.hex(): rules.describe_elements(it) for place, it in self._present.items()},
        }

    def adopt(self, described: Mapping[str, Any]) -> None:
        """Go on with the table of the previous version, in the place of `open`. Its listeners go on balancing."""
        listeners = described["listeners"].items()
        self._present = {bytes.fromhex(place): rules.read_elements(elements) for place, elements in listeners}
        self._wanted = {place: (None, elements) for place, elements in self._present.items()}
        self._chains = set(described["chains"])
        self._netlink.adopt(described["written"])
        self._secret = bytes.fromhex(described["secret"])
        self._is_installed = True
        self._wake.set()

    def has_listener(self, place: Place) -> bool:
        """Return whether there is a listener at `place`, of this version or of the previous one."""
        return place in self._wanted

    def has_inherited(self, place: Place) -> bool:
        """Return whether the listener at `place` is still that of the previous version."""
        return place in self._wanted and self._wanted[place][0] is None

    async def remove_unadopted(self) -> None:
        """Remove the listeners of the previous version that this one does not have, after a while."""
        await sleep(ADOPTION_SECONDS)
        for place in tuple(self._wanted):
            self.remove(place, None)

    # The kernel

    async def run(self) -> None:
        """Commit the queued changes, until cancelled."""
        limiter = CapacityLimiter(1)
        while True:
            with move_on_after(self._pause if self._is_installed else None):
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
                    await to_thread.run_sync(self._build_and_carry_out, due, limiter=limiter)
                if is_new:
                    self._repeat_orders()
                problem = ""
            except OSError as error:
                problem = self._explain(error)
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
            self._repeat_orders()  # they change their sets meanwhile, so these cannot be counted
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
                sizes[self._family, title] += len(keys)
        return sizes

    def open(self) -> None:
        """Remove a table that a dead process left, or that a saved firewall brought.

        :raises OSError: when the kernel refuses.
        """
        will.remove(self._netlink, self.name, self._family)

    @abstractmethod
    def _install(self, changes: list[Change]) -> None:
        """Replace any table by a new one with these changes, in one transaction."""

    @abstractmethod
    def _draft(self) -> rules.TransactionDraft:
        """Begin a transaction."""

    def _repeat_orders(self) -> None:  # noqa: B027 -- not every table needs that
        """Give the orders again that a new or changed table may lack."""

    def _explain(self, error: OSError) -> str:
        return explain(error)

    def fileno(self) -> int:
        """Return the descriptor of the table's socket."""
        return self._netlink.fileno()

    def close(self) -> None:
        """Remove the table, and close the socket."""
        with self._netlink, suppress(OSError):
            will.remove(self._netlink, self.name, self._family)

    def _build_and_carry_out(self, queued: Mapping[Place, Wanted | Callable[[], Wanted]]) -> None:
        self._carry_out({place: elements() if callable(elements) else elements for place, elements in queued.items()})

    def _carry_out(self, due: Mapping[Place, Wanted]) -> None:
        if not self._is_installed:
            self._present, self._chains = {}, set()
        # Last goes first: shared elements come before their listeners, and go after them.
        left = sorted(due.items(), key=lambda it: (bool(it[1]), _is_shared(it[0]) == bool(it[1])))
        while left or not self._is_installed:
            draft, done = self._draft(), list[tuple[Place, Wanted]]()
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


def _is_shared(place: Place) -> bool:
    return len(place) % 4 == 1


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
