"""Keeps an nf_tables table in sync with the listeners, and batches their changes into transactions.

While nothing changes, no transaction is made. If another program flushes the table or loads a saved copy, the table is
written again.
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
#: long. If other programs change rules all the time, the pause is CHECK_PAUSE times as long as the check took.
CHECK_SECONDS = 0.2
CHECK_PAUSE = 50

#: After an upgrade, the listeners that this version has not taken over by then are removed.
ADOPTION_SECONDS = 30.0
#: The version of the table's sets and chains. After an upgrade, a table is adopted only if its layout is the same.
LAYOUT = 1

#: The key of a group of elements. A listener's key consists of its transport, address and port. Elements that listeners
#: share have a key whose length is a multiple of four plus one.
EntryKey = bytes
Wanted = dict[str, "Elements"]


class KeptTable(ABC):
    """One table of an instance of kubevip. It is installed with its first listener at the latest.

    :raises OSError: where there is no nf_tables.
    """

    def __init__(self, name: str, family: int) -> None:
        self.name = name
        self._family = family
        self._netlink = WriterSocket(name)
        self._is_installed = False
        self._secret = new_secret()
        # the generation of the last check
        self._checked_in = 0
        self._pause = CHECK_SECONDS
        self._chains: set[str] = set()
        self._present: dict[EntryKey, Wanted] = {}
        self._wanted: dict[EntryKey, tuple[object, Wanted | Callable[[], Wanted]]] = {}
        self._due: dict[EntryKey, None] = {}
        self._wake = Event()
        self._requested = 0
        self._done = Latest(0)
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
        self._change(entry_key)

    def remove(self, entry_key: EntryKey, owner: object) -> None:
        """Queue the removal of the listener at `entry_key`, unless another owner of this version has replaced it."""
        if entry_key in self._wanted and self._wanted[entry_key][0] in (owner, None):
            del self._wanted[entry_key]
            self._change(entry_key)

    async def settle(self) -> None:
        """Return when the kernel has all queued changes, or `problem` says why not."""
        requested = self._requested
        await self._done.wait_until(lambda done: done >= requested)

    def _change(self, entry_key: EntryKey) -> None:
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
            is_new = not self._is_installed
            if is_new:
                self._due |= dict.fromkeys(self._wanted)
            self._wake = Event()
            requested = self._requested
            due = {entry_key: self._wanted.get(entry_key, (None, {}))[1] for entry_key in self._due}
            self._due.clear()
            try:
                with CancelScope(shield=True):
                    await to_thread.run_sync(self._build_and_write, due, limiter=limiter)
                if is_new:
                    self._repeat_orders()
                problem = ""
            except OSError as error:
                problem = self._explain(error)
            if problem != self.problem.value:
                level = logging.WARNING if problem else logging.INFO
                log.log(level, "table %s: %s", self.name, problem or "is up to date again")
                self.problem.set(problem)
            self._done.set(requested)
            if is_repair:
                self.repairs.set(self.repairs.value + 1)
            if problem:  # retry all listeners, and the removals
                for entry_key in (*due, *self._wanted):
                    self._due[entry_key] = None
                self._wake.set()
                await sleep(RETRY_SECONDS)

    async def _was_changed(self, limiter: CapacityLimiter) -> bool:
        """Return whether another program has changed the table. A thread is used only if the ruleset has changed."""
        try:
            generation = self._netlink.generation()
            self._pause = CHECK_SECONDS
            if generation == self._checked_in:
                return False
            self._checked_in = generation
            self._repeat_orders()  # control packets change the dynamic sets, so their sizes cannot be compared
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
        if not self._is_installed:
            self._present = {}
            self._chains = set()
        # The list is processed from its end. Shared elements are added before their listeners, and removed after them.
        left = sorted(due.items(), key=lambda it: (bool(it[1]), _is_shared(it[0]) == bool(it[1])))
        while left or not self._is_installed:
            draft = self._draft()
            done = list[tuple[EntryKey, Wanted]]()
            while left and (not done or draft.size < MAX_ELEMENTS):
                entry_key, elements = left.pop()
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
        except (FileNotFoundError, FileExistsError):  # the table differs from the known one: make it again
            self._is_installed = False
            raise


def _is_shared(entry_key: EntryKey) -> bool:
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
