"""Keeps an nf_tables table in sync with the listeners (the balanced ports), and batches their changes.

Each listener calls `put` with the set elements that it needs, for example after a backend went down. The task `run`
compares the wanted elements with those in the kernel, and commits the differences of many listeners in one
transaction. A listener that must know the result awaits `settle`.

While nothing changes, no transaction is made. If another program flushes the table or loads a saved copy, the table is
written again. During an upgrade without downtime, the new version of kubevip adopts the table as it is.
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

#: The maximum number of elements in a transaction for several listeners. The kernel needs about 10 µs for each, and
#: blocks all other programs that change rules meanwhile.
MAX_ELEMENTS = 4000
RETRY_SECONDS = 1.0
#: How often the ruleset's generation number is read. After a firewall flush, clients get no backend for up to this
#: long. If other programs change rules all the time, the pause is CHECK_PAUSE_FACTOR times as long as the check took.
CHECK_SECONDS = 0.2
CHECK_PAUSE_FACTOR = 50

#: After an upgrade, the listeners that this version has not taken over by then are removed.
ADOPTION_SECONDS = 30.0
#: The version of the table's sets and chains. After an upgrade, a table is adopted only if its layout is the same.
LAYOUT = 1

#: The key of a group of elements. A listener's key consists of its transport, address and port. Elements that listeners
#: share have a key whose length is a multiple of four plus one.
EntryKey = bytes
#: The elements of one entry, by the name of their set.
Wanted = dict[str, "Elements"]


class KeptTable(ABC):
    """One table, whose rules a subclass supplies. It is installed with its first listener at the latest.

    :raises OSError: where there is no nf_tables.
    """

    def __init__(self, name: str, family: int) -> None:
        self.name = name
        self._family = family
        self._netlink = WriterSocket(name)
        self._is_installed = False
        self._secret = new_secret()  # authenticates the control packets that change sets without a transaction
        self._checked_generation = 0  # the ruleset's generation number at the last check
        self._pause = CHECK_SECONDS
        self._chains: set[str] = set()
        self._present: dict[EntryKey, Wanted] = {}  # what the kernel has
        # Each entry has its owner and its elements. The owner is None for an entry of the previous version.
        self._wanted: dict[EntryKey, tuple[object, Wanted | Callable[[], Wanted]]] = {}
        self._due: dict[EntryKey, None] = {}  # the entries that changed since the last transaction
        self._wake = Event()
        self._requested = 0  # counts the queued changes
        self._done = Latest(0)  # the value of `_requested` that the last transaction covered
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
        return sum(not _is_shared(entry_key) for entry_key in self._wanted)

    def put(self, entry_key: EntryKey, owner: object, elements: Wanted | Callable[[], Wanted]) -> None:
        """Queue `elements` for the listener at `entry_key`. They replace the elements of the previous owner.

        If `elements` is a function, it is called in the transaction's thread, and only if no later call has replaced
        it. So building the elements of a thousand backends does not block the event loop.
        """
        self._wanted[entry_key] = owner, elements
        self._queue(entry_key)

    def remove(self, entry_key: EntryKey, owner: object) -> None:
        """Queue the removal of the listener at `entry_key`, unless another owner of this version has replaced it."""
        if entry_key in self._wanted and self._wanted[entry_key][0] in (owner, None):
            del self._wanted[entry_key]
            self._queue(entry_key)

    async def settle(self) -> None:
        """Return when the kernel has all queued changes, or `problem` says why not."""
        requested = self._requested
        await self._done.wait_until(lambda done: done >= requested)

    def _queue(self, entry_key: EntryKey) -> None:
        self._due[entry_key] = None
        self._requested += 1
        self._wake.set()

    # Upgrades

    def describe(self) -> dict[str, object]:
        """Return the state that `adopt` needs, JSON-compatible.

        :raises BlockingIOError: while the kernel lacks a change.
        """
        if self._done.value < self._requested or self._due or not self._is_installed:
            raise BlockingIOError("the table of the proxy is being changed")
        return {
            "layout": LAYOUT,
            "written": self._netlink.describe(),
            "chains": [*self._chains],
            "secret": self._secret.hex(),
            "listeners": {entry_key.hex(): rules.describe_elements(it) for entry_key, it in self._present.items()},
        }

    def adopt(self, described: Mapping[str, Any]) -> None:
        """Adopt the table of the previous version, instead of calling `open`. Its listeners keep balancing."""
        listeners = described["listeners"].items()
        self._present = {bytes.fromhex(entry_key): rules.read_elements(elements) for entry_key, elements in listeners}
        self._wanted = {entry_key: (None, elements) for entry_key, elements in self._present.items()}
        self._chains = set(described["chains"])
        self._netlink.adopt(described["written"])
        self._secret = bytes.fromhex(described["secret"])
        self._is_installed = True
        self._wake.set()

    def has_listener(self, entry_key: EntryKey) -> bool:
        """Return whether there is a listener at `entry_key`, of this version or of the previous one."""
        return entry_key in self._wanted

    def has_inherited(self, entry_key: EntryKey) -> bool:
        """Return whether the listener at `entry_key` is still that of the previous version."""
        return entry_key in self._wanted and self._wanted[entry_key][0] is None

    async def remove_unadopted(self) -> None:
        """Wait for `ADOPTION_SECONDS`, then remove the previous version's listeners that were not adopted."""
        await sleep(ADOPTION_SECONDS)
        for entry_key in tuple(self._wanted):
            self.remove(entry_key, None)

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

            requested = self._requested
            problem = await self._write_due(limiter)
            self._report_problem(problem)
            self._done.set(requested)
            if is_repair:
                self.repairs.set(self.repairs.value + 1)
            if problem:
                await sleep(RETRY_SECONDS)

    async def _write_due(self, limiter: CapacityLimiter) -> str:
        """Write the changed entries, or all entries of a new table. Return why that failed; "" after success."""
        is_new = not self._is_installed
        if is_new:
            self._due |= dict.fromkeys(self._wanted)
        self._wake = Event()
        due = {entry_key: self._wanted.get(entry_key, (None, {}))[1] for entry_key in self._due}
        self._due.clear()
        try:
            with CancelScope(shield=True):
                await to_thread.run_sync(self._build_and_write, due, limiter=limiter)
            if is_new:
                self._repeat_orders()
        except OSError as error:
            for entry_key in (*due, *self._wanted):  # retry all listeners, and the removals
                self._due[entry_key] = None
            self._wake.set()
            return self._explain(error)
        return ""

    def _report_problem(self, problem: str) -> None:
        """Log and publish a problem, or its end, unless that has been done already."""
        if problem != self.problem.value:
            level = logging.WARNING if problem else logging.INFO
            log.log(level, "table %s: %s", self.name, problem or "is up to date again")
            self.problem.set(problem)

    async def _was_changed(self, limiter: CapacityLimiter) -> bool:
        """Return whether another program has changed the table. A thread is used only if the ruleset has changed."""
        try:
            generation = self._netlink.generation()
            self._pause = CHECK_SECONDS
            if generation == self._checked_generation:
                return False
            self._checked_generation = generation
            self._repeat_orders()  # control packets change the dynamic sets, so their sizes cannot be compared
            return not await to_thread.run_sync(self._is_intact, limiter=limiter)
        except OSError as error:
            log.debug("table %s cannot be read: %s", self.name, error)
            return False

    def _is_intact(self) -> bool:
        began = time.thread_time()
        is_intact = self._netlink.is_intact(self._sizes)
        self._pause = max(CHECK_SECONDS, CHECK_PAUSE_FACTOR * (time.thread_time() - began))
        return is_intact

    def _sizes(self) -> Sizes:
        """Return how many elements each set should have."""
        sizes = Counter[tuple[int, str]]()
        for elements in self._present.values():
            for set_name, keys in elements.items():
                sizes[self._family, set_name] += len(keys)
        return sizes

    def open(self) -> None:
        """Remove a table that a dead process left behind, or that was restored from a saved ruleset.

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
        """Send the control packets again whose effect a new or changed table may have lost."""

    def _explain(self, error: OSError) -> str:
        return explain(error)

    def fileno(self) -> int:
        """Return the descriptor of the table's socket."""
        return self._netlink.fileno()

    def close(self) -> None:
        """Remove the table, and close the socket."""
        with self._netlink, suppress(OSError):
            will.remove(self._netlink, self.name, self._family)

    def _build_and_write(self, queued: Mapping[EntryKey, Wanted | Callable[[], Wanted]]) -> None:
        self._write_changes(
            {entry_key: elements() if callable(elements) else elements for entry_key, elements in queued.items()}
        )

    def _write_changes(self, due: Mapping[EntryKey, Wanted]) -> None:
        """Commit the entries in transactions of about `MAX_ELEMENTS`. An entry without elements is removed."""
        if not self._is_installed:
            self._present = {}
            self._chains = set()
        # The list is processed from its end. Shared elements are added before their listeners, and removed after them.
        remaining = sorted(due.items(), key=lambda it: (bool(it[1]), _is_shared(it[0]) == bool(it[1])))
        while remaining or not self._is_installed:
            draft = self._draft()
            done = list[tuple[EntryKey, Wanted]]()
            while remaining and (not done or draft.size < MAX_ELEMENTS):
                entry_key, elements = remaining.pop()
                draft.replace(self._present.get(entry_key, {}), elements)
                done.append((entry_key, elements))
            self._commit(draft.changes())
            self._chains = draft.chains
            self._present.update(done)
            for entry_key, elements in done:
                if not elements:
                    del self._present[entry_key]

    def _commit(self, changes: list[Change]) -> None:
        try:
            if not self._is_installed:
                self._install(changes)
            elif changes:
                self._netlink.commit(changes)
        except FileNotFoundError, FileExistsError:  # the table differs from the known one: make it again
            self._is_installed = False
            raise


def _is_shared(entry_key: EntryKey) -> bool:
    """Return whether the key belongs to elements that several listeners share; see `EntryKey`."""
    return len(entry_key) % 4 == 1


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
