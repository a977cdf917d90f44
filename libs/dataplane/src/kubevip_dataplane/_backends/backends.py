"""The backends of one listener: which comes next, and which answered the last connection (passive health).

A backend that refused or stayed silent is left out for `RETRY_SECONDS`; after that one connection at a time finds out
whether it is back. When no other is left, backends that refused are tried all the same, because a refusal costs a
client nothing and a backend that came back serves at once; a silent one would cost each client the whole timeout.

A backend that has not answered its first check or lookup gets no client. A client that has no other backend waits.

With a limit per backend, a backend at its limit is skipped; when there is no other, the client waits. With a slow
start, a backend that came up or was added has a small share at first, which grows.
"""

from __future__ import annotations

import socket
from itertools import cycle
from typing import TYPE_CHECKING, Any

from kubevip_dataplane._backends.choice import Rendezvous, RoundRobin

if TYPE_CHECKING:
    from collections.abc import Callable, Collection, Iterable, Iterator, Mapping, Sequence

#: How long a backend that failed is left out.
RETRY_SECONDS = 2.0

#: The part of its share that a backend begins with, and the number of steps in which that grows to the whole.
FIRST_SHARE = 0.1
STEPS = 50


class Target:
    """One backend, with its last known health. Compared by identity; `key` identifies the backend."""

    __slots__ = (
        "accepted",
        "address",
        "aliases",
        "connections",
        "down_until",
        "family",
        "illness",
        "is_asked",
        "is_backup",
        "is_encrypted",
        "is_silent",
        "is_unchecked",
        "key",
        "name",
        "path",
        "reason",
        "transferred_bytes",
        "unanswered",
        "weight",
    )

    def __init__(
        self, key: str, host: str, port: int, weight: int = 1, *, name: str = "", is_encrypted: bool = False
    ) -> None:
        self.key = key
        self.address = (host, port)
        self.name = name or host
        """The name that the backend's certificate has to bear: the host as it was configured."""
        self.is_encrypted = is_encrypted
        self.aliases: Sequence[str] = ()
        """The configured backends, as "NAME:PORT", whose address this is."""
        self.path = b""
        """The path of its URL without the last slash: it goes before the path of each request."""
        self.connections = 0
        """The clients that the backend serves now, in this process."""
        self.accepted = self.transferred_bytes = 0
        """The connections that it accepted from this process, and their bytes in both directions."""
        self.is_backup = False
        """Whether the backend is used only while no other one is up."""
        self.illness = ""
        """Why the backend failed its health check; empty: it did not, or there is none. An ill backend gets no
        clients."""
        self.is_unchecked = False
        """Whether its first check or lookup is under way."""
        self.family = socket.AF_INET6 if ":" in host else socket.AF_INET
        self.weight = weight
        self.reason = ""
        """Why the backend is down; empty: it is up."""
        self.unanswered = 0
        """The requests in a row that the backend accepted and left without a response."""
        self.down_until = 0.0
        self.is_silent = False
        self.is_asked = False
        """Whether a connection is finding out if the backend is back."""

    @classmethod
    def parse(cls, wire: Mapping[str, Any]) -> Target:  # Any: JSON
        """Make a target from its form in a message."""
        target = cls(
            str(wire["key"]),
            str(wire["host"]),
            int(wire["port"]),
            int(wire["weight"]),
            name=str(wire["name"]),
            is_encrypted=bool(wire["isEncrypted"]),
        )
        target.illness, target.is_backup = str(wire["illness"]), bool(wire["isBackup"])
        target.path = str(wire.get("path", "")).encode()
        target.aliases, target.is_unchecked = wire.get("aliases", ()), bool(wire.get("isUnchecked"))
        return target

    def is_among(self, names: frozenset[str]) -> bool:
        """Return whether `names` has this backend as "HOST:PORT", by its address or by its configured name."""
        return self.key in names or not names.isdisjoint(self.aliases)


#: `Backends.choose` returns this when every backend that could serve the client is at its limit, or is unchecked.
BUSY = Target("busy", "", 0)
#: Counts the bytes of a client while that has no backend.
NOBODY = Target("nobody", "", 0)


class Backends:
    """The backends that new connections may use; pure: `now` is any clock that does not jump, in seconds.

    :param is_least_first: the backend with the fewest clients for its weight comes next, regardless of turns.
    :param most_each: the most clients of one backend at a time; 0: no limit.
    :param slow_seconds: how long the share of a backend grows after it came up, or was added.
    :param routed: the backends that any route names.
    """

    def __init__(
        self,
        targets: Iterable[Target] = (),
        *,
        is_least_first: bool = False,
        most_each: int = 0,
        slow_seconds: float = 0.0,
        routed: frozenset[str] = frozenset(),
    ) -> None:
        self._of_routes: dict[frozenset[str], Callable[[str], bool]] = {}
        self._growing: dict[int, float | None] = {}  # by index: when its slow start began; None: at the next choice
        self._grow_at = 0.0
        self.keys: frozenset[str] = frozenset()
        """The keys of all backends, including the resting ones."""
        self._targets: tuple[Target, ...] = ()
        self._resting: list[Target] = []
        self._unchecked: Sequence[Target] = ()
        self._has_started = False  # the backends of the start begin alike, whichever passes its check first
        self._turns, self._own = RoundRobin(()), Rendezvous((), ())
        self._circle: Iterator[Target] | None = None  # the turns while all are up and of equal weight
        self._all: Sequence[int] = ()
        self._backups: Sequence[int] = ()
        self._down = 0
        self.changes = 0
        """Grows whenever a backend goes down, comes up or fails for another reason."""
        self.configure(is_least_first=is_least_first, most_each=most_each, slow_seconds=slow_seconds, routed=routed)
        self.replace(targets)

    def configure(self, *, is_least_first: bool, most_each: int, slow_seconds: float, routed: frozenset[str]) -> None:
        """Choose by these settings from the next `replace` on; see the class."""
        self._is_least_first, self._most_each, self._slow_seconds = is_least_first, most_each, slow_seconds
        self._routed = routed
        if not slow_seconds:
            self._growing = {}

    def __len__(self) -> int:
        return len(self._targets)

    def replace(self, targets: Iterable[Target]) -> None:
        """Use `targets` from now on; targets that stay (same key and address) keep their state.

        Targets of weight 0 rest: no new connection may use them, but their traffic is still counted. So does an
        address that has left the answer for a name, for as long as it has connections and the name is configured.
        """
        targets = tuple(targets)
        known = {(it.key, it.address, it.is_encrypted): it for it in (*self._targets, *self._resting)}
        self._resting = []
        grew = {self._targets[index]: since for index, since in self._growing.items()}
        self._growing, self._grow_at = {}, 0.0
        kept: list[Target] = []
        keys: set[str] = set()
        for target in targets:
            keys.add(target.key)
            old = known.get((target.key, target.address, target.is_encrypted))
            if not target.weight:
                if old is not None:
                    old.weight, old.reason, old.is_silent, old.is_asked = 0, "", False, False
                    self._resting.append(old)
                continue
            if old is not None:
                if old in grew:
                    self._growing[len(kept)] = grew[old]
                if not old.weight or (old.illness and not target.illness):
                    self._grow_from_now(len(kept))
                old.weight, old.illness, old.is_backup = target.weight, target.illness, target.is_backup
                old.name, old.aliases, old.path = target.name, target.aliases, target.path
                target = old
            elif known and self._has_started:
                self._grow_from_now(len(kept))
            kept.append(target)
        names = frozenset(name for target in targets for name in (target.key, *target.aliases))
        for old in known.values():
            if old.connections and old.key not in keys and old.is_among(names):
                keys.add(old.key)
                old.weight, old.reason, old.is_silent, old.is_asked = 0, "", False, False
                self._resting.append(old)
        self._unchecked = [target for target in targets if target.is_unchecked]
        self._has_started = self._has_started or bool(targets and not self._unchecked)
        self.keys, self._targets = frozenset(keys), tuple(kept)
        weights = [target.weight for target in kept]
        self._turns, self._own = RoundRobin(weights), Rendezvous([target.key for target in kept], weights)
        well = [index for index, target in enumerate(kept) if not target.illness]
        self._backups = [index for index in well if kept[index].is_backup]
        self._all = [index for index in well if not kept[index].is_backup] or self._backups
        self._down = sum(1 for target in kept if target.reason)
        is_even = not self._is_least_first and not self._most_each and len({*weights}) == 1
        self._circle = (
            cycle([kept[index] for index in self._all]) if is_even and self._all and not self._unchecked else None
        )
        self._of_routes.clear()
        self.changes += 1

    def of_route(self, names: frozenset[str]) -> Callable[[str], bool]:
        """Return `among` for a route that names these backends; without names, for the backends that no route names."""
        among = self._of_routes.get(names)
        if among is None:
            targets = (*self._targets, *self._unchecked)
            if names:
                keys = {target.key for target in targets if target.is_among(names)}
            else:
                keys = {target.key for target in targets if not target.is_among(self._routed)}
            among = self._of_routes[names] = keys.__contains__
        return among

    def choose(
        self,
        now: float,
        tried: Collection[Target] = (),
        client: str = "",
        among: Callable[[str], bool] | None = None,
        rather: Callable[[str], bool] | None = None,
    ) -> Target | None:
        """Return the backend for a connection that has tried `tried`; None when there is none to try; maybe `BUSY`.

        :param among: returns whether the backend of a key may be chosen; None: all may.
        :param rather: returns whether the backend of a key is preferred while it is up.
        :param client: connections with the same value get the same backend while that is up; "": all take turns.

        The caller reports the outcome: `answered` or `failed`, or `spared` when it gave up before knowing.
        """
        is_free = not tried and not self._down and among is None and rather is None
        if is_free and self._circle is not None and not client and not self._growing:
            return next(self._circle)
        if self._unchecked and self._awaits_check(tried, among):
            return BUSY
        if self._growing and now >= self._grow_at:
            self._grow(now)
        if is_free and not self._most_each:
            index = self._next(self._all, client)
        else:
            usable = self._usable(now, tried, among)
            if self._most_each:
                free = [index for index in usable if self._targets[index].connections < self._most_each]
                if usable and not free:
                    return BUSY
                usable = free
            if rather is not None:
                usable = [index for index in usable if rather(self._targets[index].key)] or usable
            index = self._next(usable, client)
        if index is None:
            return None
        target = self._targets[index]
        if target.reason:
            target.is_asked = True
        return target

    def _awaits_check(self, tried: Collection[Target], among: Callable[[str], bool] | None) -> bool:
        """Return whether an unchecked backend may turn out better than all that have passed: a backup is no match."""
        awaited = [it.is_backup for it in self._unchecked if among is None or among(it.key)]
        passed = [self._targets[index].is_backup for index in self._open((*self._all, *self._backups), tried, among)]
        return bool(awaited) and (not passed or min(awaited) < min(passed))

    def _usable(self, now: float, tried: Collection[Target], among: Callable[[str], bool] | None) -> list[int]:
        """Return the backends that are up; else the backups; else the backends that refused."""
        open_ = self._open(self._all, tried, among)
        usable = [index for index in open_ if self._is_usable(self._targets[index], now)]
        if not usable:
            backups = self._open(self._backups, tried, among)
            usable = [index for index in backups if self._is_usable(self._targets[index], now)]
        return usable or [index for index in open_ if not self._targets[index].is_silent]

    def _open(
        self, indexes: Iterable[int], tried: Collection[Target], among: Callable[[str], bool] | None
    ) -> list[int]:
        """Return the backends that were not tried and may be chosen."""
        left = [index for index in indexes if self._targets[index] not in tried]
        return left if among is None else [index for index in left if among(self._targets[index].key)]

    def _next(self, candidates: Sequence[int], client: str) -> int | None:
        if client:
            return self._own.choose(candidates, client)
        if self._is_least_first and candidates:
            weights = self._turns.weights
            loads = [(self._targets[index].connections + 1) / weights[index] for index in candidates]
            least = min(loads)
            candidates = [index for index, load in zip(candidates, loads, strict=True) if load == least]
        return self._turns.choose(candidates)

    @staticmethod
    def _is_usable(target: Target, now: float) -> bool:
        return not target.reason or (now >= target.down_until and not target.is_asked)

    def _grow_from_now(self, index: int) -> None:
        if self._slow_seconds:
            self._growing[index], self._grow_at = None, 0.0

    def _grow(self, now: float) -> None:
        """Give the backends that came up lately the share that is due by now."""
        self._grow_at = now + self._slow_seconds / STEPS
        for index, since in tuple(self._growing.items()):
            if since is None:
                since = self._growing[index] = now
            part = max(FIRST_SHARE, (now - since) / self._slow_seconds)
            if part >= 1:
                part = 1
                del self._growing[index]
            self._turns.weights[index] = self._targets[index].weight * part

    def answered(self, target: Target) -> None:
        """Note that `target` accepted a connection."""
        target.accepted += 1
        if target.reason:
            target.reason, target.is_silent = "", False
            if self._slow_seconds and target in self._targets:
                self._grow_from_now(self._targets.index(target))
            self._count(target, -1)
        target.is_asked = False

    def failed(self, target: Target, reason: str, now: float, *, is_silent: bool = False) -> None:
        """Note that `target` did not accept a connection; `is_silent`: it let the whole timeout pass."""
        if not target.reason:
            self._count(target, +1)
        elif target.reason != reason:
            self.changes += 1
        target.reason, target.is_silent, target.is_asked = reason, is_silent, False
        target.down_until = now + RETRY_SECONDS

    def spared(self, target: Target) -> None:
        """Note that a connection to `target` was given up before its outcome was known."""
        target.is_asked = False

    def _count(self, target: Target, step: int) -> None:
        if any(target is own for own in self._targets):  # a removed backend does not count
            self._down += step
            self.changes += 1

    def down(self) -> dict[str, str]:
        """Return the reason of each backend that is down, by key."""
        return {target.key: target.reason for target in self._targets if target.reason}

    def traffic(self) -> dict[str, tuple[int, int, int]]:
        """Return the clients, accepted connections and bytes of each backend that was used, by key."""
        used = (target for target in (*self._targets, *self._resting) if target.accepted)
        return {it.key: (it.connections, it.accepted, it.transferred_bytes) for it in used}
