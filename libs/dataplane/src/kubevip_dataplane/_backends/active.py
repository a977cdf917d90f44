"""Decides which backends may have connections, for the options `singleBackend` and `closeBackupConnections`.

The control process decides from the health checks, and the workers or the kernel get only the active backends. A worker
that tried another backend by itself, after one refused connection, would leave clients on two databases at once.
"""

from __future__ import annotations

import logging
from hashlib import blake2b
from typing import TYPE_CHECKING, NamedTuple

from anyio import Event, sleep

if TYPE_CHECKING:
    from collections.abc import Callable, Collection, Sequence

    from kubevip import Backend, DrainedBackends

logger = logging.getLogger("kubevip.dataplane")

#: Each write sorts and encodes all records, so the changes of this time are written together.
BATCH_SECONDS = 0.05


class Inactive(NamedTuple):
    """The backends that get no new connections, whatever their health, as `str(backend)`."""

    keys: frozenset[str] = frozenset()
    is_undecided: bool = False
    """If true, clients wait for the first checks. Otherwise the connections to these backends are closed."""


class ActiveRecords:
    """The active backend of each load balancer, which other plugins copy between the nodes. One for each proxy."""

    def __init__(self, shared: DrainedBackends) -> None:
        self._shared = shared
        self._unwritten: dict[str, str] = {}
        self._wake = Event()
        self.followers: dict[object, tuple[str, Callable[[], None]]] = {}
        """By owner: the key of a load balancer, and the function to call when its record has changed."""

    @property
    def is_shared(self) -> bool:
        """Whether other nodes get the records."""
        return self._shared.is_shared

    def read(self, key: str) -> str:
        """Return the recorded backend of a load balancer; "" if there is none."""
        return self._unwritten.get(key) or self._shared.active.get(key, "")

    def write(self, key: str, backend: str) -> None:
        """Record the active backend of a load balancer."""
        self._unwritten[key] = backend
        self._wake.set()

    async def run(self) -> None:
        """Write the records and call the followers, until cancelled."""
        stop_following = self._shared.text.follow(lambda _: self._wake.set())
        known = self._shared.active
        try:
            while True:
                await self._wake.wait()
                if self._unwritten:
                    self._shared.activate(self._unwritten)
                    self._unwritten = {}
                self._wake = Event()
                before = known
                known = self._shared.active
                for key, changed in tuple(self.followers.values()):
                    if known.get(key) != before.get(key):
                        changed()
                await sleep(BATCH_SECONDS)
        finally:
            stop_following()


class SingleBackend:
    """Keeps one listener on one backend until that fails. `changed` is called when another node has recorded a switch.

    Only a node that serves the listener records its choice, and standby nodes follow the record. Without a record the
    first backend is active. If nothing shares the records, each node follows its own checks.
    """

    def __init__(self, records: ActiveRecords, changed: Callable[[], None]) -> None:
        self._records = records
        self._changed = changed
        self._current = ""
        self._has_chosen = False
        self._is_recorded = False  # each choice is recorded once, so two nodes that disagree cannot take turns for ever

    def leave(self) -> None:
        """Forget the choice, and stop following the record, until the next call of `choose`."""
        self._records.followers.pop(self, None)
        self._current = ""
        self._has_chosen = False

    def choose(
        self,
        name: str,
        backends: Sequence[Backend],
        failed: Collection[str],
        unchecked: Collection[str],
        unconfirmed: Collection[str] = (),
        *,
        is_serving: bool,
    ) -> Inactive:
        """Return all backends but the active one. `name` is that of the load balancer.

        :param unconfirmed: the backends to which a switch waits for their next result. A node that loses its network
            would otherwise switch all nodes to the last backend to fail, or to the first one to return.
        """
        key = blake2b(name.encode(), digest_size=6).hexdigest()  # short, because raft sends it with each ping
        self._records.followers[self] = key, self._changed
        ordered = {str(backend): backend for backend in sorted(backends, key=lambda backend: backend.is_backup)}
        usable = [text for text, backend in ordered.items() if backend.weight and text not in failed]
        recorded = self._records.read(key)
        decides = is_serving or not self._records.is_shared

        if not self._has_chosen and unchecked and (recorded not in usable or recorded in unchecked):
            return Inactive(frozenset(ordered), is_undecided=True)
        preferred = [text for text in (recorded, self._current if decides else "") if text in usable]
        expected = recorded if recorded in ordered else next(iter(ordered), "")
        active = next(iter(preferred or usable), self._current or expected)
        if not preferred and active in unconfirmed:
            active = self._current or active
        if active != self._current and is_serving:
            logger.info("active backend listener=%r backend=%s", name, active)
        if active != self._current or not decides:
            self._is_recorded = False
        self._current = active
        self._has_chosen |= active in usable

        is_news = active != (recorded or next(iter(ordered), ""))
        if decides and is_news and not self._is_recorded and active in usable and active not in unchecked:
            self._is_recorded = True
            self._records.write(key, active)
        return Inactive(frozenset(ordered.keys() - {active}))


def find_spare_backups(
    backends: Sequence[Backend], failed: Collection[str], unchecked: Collection[str], *, has_one_backup: bool
) -> Inactive:
    """Return the backups that are not needed, because a main backend or an earlier backup has passed its check."""
    backups = [str(backend) for backend in backends if backend.is_backup]
    usable = [backend for backend in backends if backend.weight and str(backend) not in failed]
    main = [str(backend) for backend in usable if not backend.is_backup]
    if any(key not in unchecked for key in main):
        return Inactive(frozenset(backups))
    if has_one_backup and usable and not main and str(usable[0]) not in unchecked:
        return Inactive(frozenset(backups) - {str(usable[0])})
    return Inactive()
