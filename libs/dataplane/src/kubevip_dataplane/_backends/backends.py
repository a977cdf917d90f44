"""The backends of one listener: which comes next, and which answered the last connection (passive health).

A backend that refused or stayed silent is left out for `RETRY_SECONDS`; after that one connection at a time finds out
whether it is back. When no other is left, backends that refused are tried all the same, because a refusal costs a
client nothing and a backend that came back serves at once; a silent one would cost each client the whole timeout.

A backend that has not answered its first check or lookup gets no client. A client that has no other backend waits.

With a limit per backend, a backend at its limit is skipped; when there is no other, the client waits. With a slow
start, a backend that came up or was added has a small share at first, which grows.
"""

from __future__ import annotations

from itertools import cycle
from typing import TYPE_CHECKING, NamedTuple

from kubevip_dataplane._backends.choice import Rendezvous, RoundRobin
from kubevip_dataplane._backends.target import Target

if TYPE_CHECKING:
    from collections.abc import Callable, Collection, Iterable, Iterator, Sequence

#: How long a backend that failed is left out.
RETRY_SECONDS = 2.0

#: The part of its share that a backend begins with, and the number of steps in which that grows to the whole.
FIRST_SHARE = 0.1
STEPS = 50


#: `Backends.choose` returns this when every backend that could serve the client is at its limit, or is unchecked.
BUSY = Target("busy", "", 0)
#: Counts the bytes of a client while that has no backend.
NOBODY = Target("nobody", "", 0)


class _Share(NamedTuple):
    """The backends of a route that have passed their checks, by index; `circle`: their turns, if all count alike."""

    main: Sequence[int]
    backups: Sequence[int]
    circle: Iterator[Target] | None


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
        self._shares: dict[Callable[[str], bool] | None, _Share] = {}  # by `among`
        self._drained: list[Target] = []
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
        self._is_even = False
        self._down = 0
        self.changes = 0
        """Grows whenever a backend goes down, comes up or fails for another reason."""
        self.configure(is_least_first=is_least_first, most_each=most_each, slow_seconds=slow_seconds, routed=routed)
        self.replace(targets)

    def configure(
        self,
        *,
        is_least_first: bool,
        most_each: int,
        slow_seconds: float,
        routed: frozenset[str],
        has_one_backup: bool = False,
    ) -> None:
        """Choose by these settings from the next `replace` on; see the class.

        :param has_one_backup: only the first backup that is up steps in.
        """
        self._is_least_first, self._most_each, self._slow_seconds = is_least_first, most_each, slow_seconds
        self._routed, self._has_one_backup = routed, has_one_backup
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
        self._resting, self._drained = [], []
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
                    old.illness, old.aliases = target.illness, target.aliases or old.aliases
                if old is not None or target.is_drained:
                    self._resting.append(old or target)
                if target.is_drained and not target.illness:
                    self._drained.append(old or target)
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
        self._all = [index for index in well if not kept[index].is_backup]
        self._down = sum(1 for target in kept if target.reason)
        self._is_even = not self._most_each and not self._unchecked and len({*weights}) == 1
        self._shares.clear()
        self._circle = None if self._is_least_first else self._share(None).circle
        self._of_routes.clear()
        self.changes += 1

    def of_route(self, names: frozenset[str]) -> Callable[[str], bool]:
        """Return `among` for a route that names these backends; without names, for the backends that no route names."""
        among = self._of_routes.get(names)
        if among is None:
            targets = (*self._targets, *self._unchecked, *self._drained)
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
        is_least_first: bool | None = None,
    ) -> Target | None:
        """Return the backend for a connection that has tried `tried`; None when there is none to try; maybe `BUSY`.

        :param among: returns whether the backend of a key may be chosen; None: all may.
        :param rather: returns whether the backend of a key is preferred while it is up.
        :param client: connections with the same value get the same backend while that is up; "": all take turns.
        :param is_least_first: replaces the setting of that name for this choice.

        The caller reports the outcome: `answered` or `failed`, or `spared` when it gave up before knowing.
        """
        is_free = not tried and not self._down and rather is None
        takes_turns = is_free and not client and not self._growing
        if takes_turns and among is None and self._circle is not None and not is_least_first:
            return next(self._circle)
        share = self._shares.get(among) or self._share(among)
        is_least_first = self._is_least_first if is_least_first is None else is_least_first
        if takes_turns and share.circle is not None and not is_least_first:
            return next(share.circle)
        if rather is not None and self._drained and (target := self._find_drained(now, tried, among, rather)):
            return target
        if self._unchecked and self._awaits_check(share, tried, among):
            return BUSY
        if self._growing and now >= self._grow_at:
            self._grow(now)
        usable = share.main if is_free and share.main else self._usable(share, now, tried)
        if self._most_each:
            free = [index for index in usable if self._targets[index].connections < self._most_each]
            if usable and not free:
                return BUSY
            usable = free
        if rather is not None:
            usable = [index for index in usable if rather(self._targets[index].key)] or usable
        index = self._next(usable, client, is_least_first)
        if index is None:
            return None
        target = self._targets[index]
        if target.reason:
            target.is_asked = True
        return target

    def _share(self, among: Callable[[str], bool] | None) -> _Share:
        """Return the backends that `among` allows; the result is kept, so that a route costs only its own backends."""
        main, backups = (
            [index for index in some if among is None or among(self._targets[index].key)]
            for some in (self._all, self._backups)
        )
        share = _Share(main, backups, cycle([self._targets[it] for it in main]) if self._is_even and main else None)
        if among is None or among in self._of_routes.values():  # a caller's own function may be new each time
            self._shares[among] = share
        return share

    def _find_drained(
        self, now: float, tried: Collection[Target], among: Callable[[str], bool] | None, rather: Callable[[str], bool]
    ) -> Target | None:
        """Return the drained backend that the client prefers, if that can serve it."""
        for target in self._drained:
            is_allowed = rather(target.key) and (among is None or among(target.key))
            if is_allowed and target not in tried and self._is_usable(target, now):
                return BUSY if 0 < self._most_each <= target.connections else target
        return None

    def _awaits_check(self, share: _Share, tried: Collection[Target], among: Callable[[str], bool] | None) -> bool:
        """Return whether an unchecked backend may turn out better than all that have passed: a backup is no match."""
        awaited = [it.is_backup for it in self._unchecked if among is None or among(it.key)]
        if not awaited or self._untried(share.main, tried):
            return False
        return not all(awaited) or not self._untried(share.backups, tried)

    def _usable(self, share: _Share, now: float, tried: Collection[Target]) -> Sequence[int]:
        """Return the backends that are up; else the backups; else the backends that refused."""
        main = self._untried(share.main, tried)
        if usable := [index for index in main if self._is_usable(self._targets[index], now)]:
            return usable
        backups = self._untried(share.backups, tried)
        if usable := [index for index in backups if self._is_usable(self._targets[index], now)]:
            return usable[:1] if self._has_one_backup else usable
        return [index for index in (main if share.main else backups) if not self._targets[index].is_silent]

    def _untried(self, indexes: Sequence[int], tried: Collection[Target]) -> Sequence[int]:
        return [index for index in indexes if self._targets[index] not in tried] if tried else indexes

    def _next(self, candidates: Sequence[int], client: str, is_least_first: bool) -> int | None:
        if client:
            return self._own.choose(candidates, client)
        if is_least_first and candidates:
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
        if target in self._targets:  # a removed backend does not count
            self._down += step
            self.changes += 1

    def down(self) -> dict[str, str]:
        """Return the reason of each backend that is down, by key."""
        return {target.key: target.reason for target in self._targets if target.reason}

    def traffic(self) -> dict[str, tuple[int, int, int]]:
        """Return the clients, accepted connections and bytes of each backend that was used, by key."""
        used = (target for target in (*self._targets, *self._resting) if target.accepted)
        return {it.key: (it.connections, it.accepted, it.transferred_bytes) for it in used}
