"""Chooses the backend for each connection of a listener, and tracks passive health from failed connections.

Each listener in a worker process has one `Backends`. A *target* is the worker's record of one backend, and its *key* is
the text that identifies the backend. A *route* is a rule that limits a client to some of the backends.

A backend that refused a connection or timed out is skipped for `RETRY_SECONDS`. After that, one connection at a time
tests whether it is back. If no other backend is left, backends that refused are tried anyway, because a refusal is
immediate and the backend may have recovered. Backends that timed out are not tried, because each client would wait for
the whole timeout.

A backend that has not answered its first check or lookup gets no client. A client that has no other backend waits.

With a limit per backend, a backend at its limit is skipped; when there is no other, the client waits. With a slow
start, a backend that came up or was added has a small share at first, which grows.
"""

from __future__ import annotations

from itertools import cycle
from typing import TYPE_CHECKING, NamedTuple

from kubevip_dataplane._backends.choice import MachineRendezvous, RoundRobin
from kubevip_dataplane._backends.slow_start import SlowStart
from kubevip_dataplane._backends.target import Target

if TYPE_CHECKING:
    from collections.abc import Callable, Collection, Iterable, Iterator, Sequence

#: How long a backend is skipped after a failed connection.
RETRY_SECONDS = 2.0
#: A backend that no client has tried for this long may have been up meanwhile.
_SAME_OUTAGE_SECONDS = 60.0

#: `Backends.choose` returns this when every backend that could serve the client is at its limit, or is unchecked.
BUSY = Target("busy", "", 0)
#: A placeholder that counts the bytes of a client that has no backend yet.
NOBODY = Target("nobody", "", 0)


class _Candidates(NamedTuple):
    """The indexes of a route's healthy backends. `rotation` cycles through them, if all have the same weight."""

    main: Sequence[int]
    backups: Sequence[int]
    rotation: Iterator[Target] | None


class Backends:
    """The backends that new connections may use. Does no I/O; `now` is the time of a monotonic clock, in seconds.

    :param is_least_first: use least connections (relative to the weight) instead of round robin.
    :param most_each: the maximum number of concurrent clients of one backend; 0 means no limit.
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
        self.keys: frozenset[str] = frozenset()
        """The keys of all backends, including the inactive ones."""
        self._targets: tuple[Target, ...] = ()  # the backends with a weight; an index refers to this tuple
        self._configured: tuple[Target, ...] = ()  # `_targets`, followed by the backends of weight 0
        self._inactive: list[Target] = []  # the backends of weight 0 whose traffic is still counted
        self._drained: list[Target] = []  # the inactive backends that still serve their sticky sessions
        self._unchecked: Sequence[Target] = ()
        self._of_routes: dict[frozenset[str], Callable[[str], bool]] = {}  # the results of `of_route`
        self._candidates: dict[Callable[[str], bool] | None, _Candidates] = {}  # by `among`
        self._slow_start = SlowStart()
        self._has_started = False  # the initial backends skip slow start, whichever passes its check first
        self._round_robin = RoundRobin(())
        self._rendezvous = MachineRendezvous((), (), ())
        self._rotation: Iterator[Target] | None = None  # the fast path, while all backends have equal weights
        self._down = 0  # the number of backends whose last connection failed
        self.changes = 0
        """A counter that grows whenever a backend goes down, comes up, or fails for a different reason."""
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
        """Apply these settings, from the next call of `replace` on. The class docstring describes them.

        :param has_one_backup: use only the first backup that is up, instead of all backups.
        """
        self._uses_least_connections = is_least_first
        self._max_per_backend = most_each
        self._slow_start.set_duration(slow_seconds)
        self._routed = routed
        self._has_one_backup = has_one_backup

    def __len__(self) -> int:
        return len(self._targets)

    def replace(self, targets: Iterable[Target]) -> None:
        """Use `targets` from now on; targets that stay (same key and address) keep their state.

        A target of weight 0 is inactive: it gets no new connections, but its traffic is still counted. An address that
        DNS no longer returns also stays inactive, as long as it has connections and its name is configured.
        """
        targets = tuple(targets)
        known = {(it.key, it.address, it.is_encrypted): it for it in (*self._targets, *self._inactive)}
        self._inactive = []
        self._drained = []
        active: list[Target] = []
        for target in targets:
            old = known.get((target.key, target.address, target.is_encrypted))
            if not target.weight:
                self._add_inactive(target, old)
            elif old is not None:
                self._update_active(old, target)
                active.append(old)
            else:
                if known and self._has_started:
                    self._slow_start.begin(target)
                active.append(target)

        keys = {target.key for target in targets}
        names = frozenset(name for target in targets for name in (target.key, *target.aliases))
        for old in known.values():
            if old.connections and old.key not in keys and old.is_among(names):
                keys.add(old.key)
                _deactivate(old)
                self._inactive.append(old)

        self.keys = frozenset(keys)
        self._unchecked = [target for target in targets if target.is_unchecked]
        self._has_started = self._has_started or bool(targets and not self._unchecked)
        self._set_active(active)
        self._configured = (*active, *(target for target in targets if not target.weight))
        self._rendezvous = MachineRendezvous(
            [target.key for target in self._configured],
            [target.weight for target in self._configured],
            [target.address[0] + (" backup" if target.is_backup else "") for target in self._configured],
        )
        self.changes += 1

    def _add_inactive(self, target: Target, old: Target | None) -> None:
        """Record a backend of weight 0. `old` is the object that already has its counters, if there is one."""
        if old is not None:
            _deactivate(old)
            old.illness = target.illness
            old.aliases = target.aliases or old.aliases
        if old is not None or target.is_drained:
            self._inactive.append(old or target)
        if target.is_drained and not target.illness:
            self._drained.append(old or target)

    def _update_active(self, old: Target, new: Target) -> None:
        """Copy the settings of `new` into `old`, which keeps its counters and its passive health."""
        has_recovered = old.illness and not new.illness
        if not old.weight or has_recovered:
            self._slow_start.begin(old)
        old.weight = new.weight
        old.illness = new.illness
        old.is_backup = new.is_backup
        old.name = new.name
        old.aliases = new.aliases
        old.path = new.path

    def _set_active(self, targets: Sequence[Target]) -> None:
        """Balance among `targets`, and drop all that was cached for the previous backends."""
        self._targets = tuple(targets)
        weights = [target.weight for target in targets]
        self._round_robin = RoundRobin(weights)
        self._slow_start.keep_only(targets)
        self._down = sum(1 for target in targets if target.reason)
        self._candidates.clear()
        self._of_routes.clear()
        self._rotation = None if self._uses_least_connections else self._find_candidates(None).rotation

    def of_route(self, names: frozenset[str]) -> Callable[[str], bool]:
        """Return the `among` filter for a route with these backends. Empty `names` selects the backends of no route."""
        among = self._of_routes.get(names)
        if among is None:
            targets = (*self._configured, *self._drained)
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
        """Return the backend for a connection that has already tried the backends in `tried`.

        Return None if no backend is left to try, and `BUSY` if the client has to wait.

        :param among: returns whether the backend of a key may be chosen; None: all may.
        :param rather: returns whether the backend of a key is preferred while it is up.
        :param client: the key for sticky sessions: equal keys get the same backend while it is up. "" turns that off.
        :param is_least_first: replaces the setting of that name for this choice.

        The caller must report the outcome with `answered` or `failed`, or with `spared` if it abandoned the attempt.
        """
        is_unrestricted = not tried and not self._down and rather is None
        is_round_robin = is_unrestricted and not client and not self._slow_start.began_at
        if is_round_robin and among is None and self._rotation is not None and not is_least_first:
            return next(self._rotation)

        eligible = self._candidates.get(among) or self._find_candidates(among)
        is_least_first = self._uses_least_connections if is_least_first is None else is_least_first
        if is_round_robin and eligible.rotation is not None and not is_least_first:
            return next(eligible.rotation)

        if rather is not None and self._drained and (target := self._find_drained(now, tried, among, rather)):
            return target
        if self._unchecked and self._awaits_check(eligible, tried, among):
            return BUSY
        if self._slow_start.began_at and now >= self._slow_start.next_step_at:
            self._ramp_up_weights(now)

        usable = eligible.main if is_unrestricted and eligible.main else self._usable(eligible, now, tried)
        if self._max_per_backend:
            free = [index for index in usable if self._targets[index].connections < self._max_per_backend]
            if usable and not free:
                return BUSY
            usable = free
        if rather is not None:
            usable = [index for index in usable if rather(self._targets[index].key)] or usable

        index = self._pick(usable, client, among, is_least_first)
        if index is None:
            return None
        target = self._targets[index]
        if target.reason:
            target.is_asked = True
        return target

    def has_untried(self, tried: Collection[Target], among: Callable[[str], bool]) -> bool:
        """Return whether `among` allows a backend that is up and is not in `tried`."""
        return any(among(it.key) and not (it.illness or it.reason or it in tried) for it in self._targets)

    def began_refusing_after(self, when: float, among: Callable[[str], bool]) -> bool:
        """Return whether a backend that has not failed its health check began to refuse connections after `when`."""
        refusing = (it for it in self._targets if it.reason and it.is_refusing and among(it.key))
        return any(not it.illness and it.down_since > when for it in refusing)

    def _find_candidates(self, among: Callable[[str], bool] | None) -> _Candidates:
        """Return the backends that `among` allows.

        The result is cached, so a request scans only its route's backends.
        """
        targets = self._targets
        healthy = [index for index, it in enumerate(targets) if not it.illness and (among is None or among(it.key))]
        main = [index for index in healthy if not targets[index].is_backup]
        backups = [index for index in healthy if targets[index].is_backup]
        rotation = None
        if main and not self._max_per_backend and not self._unchecked and len({it.weight for it in targets}) == 1:
            rotation = cycle([targets[index] for index in main])

        eligible = _Candidates(main, backups, rotation)
        if among is None or among in self._of_routes.values():  # a caller's own function may be new each time
            self._candidates[among] = eligible
        return eligible

    def _find_drained(
        self, now: float, tried: Collection[Target], among: Callable[[str], bool] | None, rather: Callable[[str], bool]
    ) -> Target | None:
        """Return the drained backend that the client prefers, if that can serve it."""
        for target in self._drained:
            is_allowed = rather(target.key) and (among is None or among(target.key))
            if is_allowed and target not in tried and self._is_usable(target, now):
                return BUSY if 0 < self._max_per_backend <= target.connections else target
        return None

    def _awaits_check(
        self, eligible: _Candidates, tried: Collection[Target], among: Callable[[str], bool] | None
    ) -> bool:
        """Return whether the client should wait for a backend's first check.

        It waits if no healthy backend is left, or if only backups are left and a main backend is still unchecked.
        """
        awaited = [it.is_backup for it in self._unchecked if among is None or among(it.key)]
        if not awaited or self._untried(eligible.main, tried):
            return False
        return not all(awaited) or not self._untried(eligible.backups, tried)

    def _usable(self, eligible: _Candidates, now: float, tried: Collection[Target]) -> Sequence[int]:
        """Return the backends that are up; else the backups; else the backends that refused."""
        main = self._untried(eligible.main, tried)
        usable = [index for index in main if self._is_usable(self._targets[index], now)]
        if usable:
            return usable
        backups = self._untried(eligible.backups, tried)
        usable = [index for index in backups if self._is_usable(self._targets[index], now)]
        if usable:
            return usable[:1] if self._has_one_backup else usable
        return [index for index in (main if eligible.main else backups) if not self._targets[index].is_silent]

    def _untried(self, indexes: Sequence[int], tried: Collection[Target]) -> Sequence[int]:
        return [index for index in indexes if self._targets[index] not in tried] if tried else indexes

    def _pick(
        self, candidates: Sequence[int], client: str, among: Callable[[str], bool] | None, is_least_first: bool
    ) -> int | None:
        """Apply the balancing algorithm: sticky sessions, least connections or round robin."""
        if client:
            return self._rendezvous.choose(candidates, client, among)
        if is_least_first and candidates:
            weights = self._round_robin.weights
            loads = [(self._targets[index].connections + 1) / weights[index] for index in candidates]
            min_load = min(loads)
            candidates = [index for index, load in zip(candidates, loads, strict=True) if load == min_load]
        return self._round_robin.choose(candidates)

    @staticmethod
    def _is_usable(target: Target, now: float) -> bool:
        """Return whether `target` is up, or is due for a trial connection that no other client is making."""
        return not target.reason or (now >= target.down_until and not target.is_asked)

    def _ramp_up_weights(self, now: float) -> None:
        """Raise the weights of the backends in slow start to the values that are due now."""
        shares = self._slow_start.step(now)
        for index, target in enumerate(self._targets):
            if target in shares:
                self._round_robin.weights[index] = target.weight * shares[target]

    def answered(self, target: Target) -> None:
        """Note that `target` accepted a connection."""
        target.accepted += 1
        if target.reason:
            target.reason = ""
            target.is_silent = False
            if target in self._targets:
                self._slow_start.begin(target)
            self._add_to_down_count(target, -1)
        target.is_asked = False

    def failed(self, target: Target, reason: str, now: float, *, is_silent: bool = False) -> None:
        """Record that a connection to `target` failed. `is_silent` means that it timed out instead of being refused."""
        if not target.reason or now > target.down_until + _SAME_OUTAGE_SECONDS:
            target.down_since = now
        if not target.reason:
            self._add_to_down_count(target, +1)
        elif target.reason != reason:
            self.changes += 1
        target.reason = reason
        target.is_silent = is_silent
        target.is_refusing = False
        target.is_asked = False
        target.down_until = now + RETRY_SECONDS

    def spared(self, target: Target) -> None:
        """Note that a connection to `target` was given up before its outcome was known."""
        target.is_asked = False

    def _add_to_down_count(self, target: Target, step: int) -> None:
        if target in self._targets:  # a removed backend does not count
            self._down += step
            self.changes += 1

    def down(self) -> dict[str, str]:
        """Return the reason of each backend that is down, by key."""
        return {target.key: target.reason for target in self._targets if target.reason}

    def traffic(self) -> dict[str, tuple[int, int, int]]:
        """Return the clients, accepted connections and bytes of each backend that was used, by key."""
        used = (target for target in (*self._targets, *self._inactive) if target.accepted)
        return {it.key: (it.connections, it.accepted, it.transferred_bytes) for it in used}


def _deactivate(target: Target) -> None:
    """Give `target` the weight 0 and clear its passive health, because no further connection will update that."""
    target.weight = 0
    target.reason = ""
    target.is_silent = False
    target.is_asked = False
