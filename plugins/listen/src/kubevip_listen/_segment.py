"""Tracks the address claims and VRRP advertisements on a network segment, and detects conflicts. No I/O."""

from __future__ import annotations

from typing import TYPE_CHECKING, Literal

from attrs import define, field, frozen

if TYPE_CHECKING:
    from collections.abc import Iterator

Verb = Literal["asks", "answers", "announces"]

#: If a machine repeats its claim within this time, and another machine claimed the address in between, that is a
#: conflict and not a failover.
_RIVALRY_SECONDS = 3.0
#: Two replies count as replies to the same probe only if they arrive within this time.
_ANSWERS_SECONDS = 0.5
MOST_ADDRESSES = 65_536
_MOST_CLAIMANTS = 8
MOST_ROUTERS = 1024


@frozen(kw_only=True)
class Claim:
    """An ARP or neighbour discovery message about an address. The verb "asks" marks a query, which claims nothing."""

    time: float
    address: str
    hardware_address: str
    verb: Verb


@frozen(kw_only=True)
class Advert:
    """A VRRP advertisement. `password` is only compared, and never shown."""

    time: float
    source: str
    hardware_address: str
    router_id: int
    version: int
    interval_seconds: float
    priority: int
    addresses: tuple[str, ...]
    is_unicast: bool
    password: bytes = field(repr=False)

    def __str__(self) -> str:
        kind = ", unicast" * self.is_unicast + ", with a password" * bool(self.password)
        listed = " ".join(self.addresses) or "no address"
        return (
            f"VRRP router {self.router_id} at {self.source} ({self.hardware_address}): version {self.version}, every "
            f"{self.interval_seconds:g} s, priority {self.priority}{kind}, for {listed}"
        )

    def find_differences(self, other: Advert) -> list[str]:
        """Return the names of the differing fields that would make keepalived ignore the other advertisement."""
        pairs = {
            "id": (self.router_id, other.router_id),
            "version": (self.version, other.version),
            "interval": (self.interval_seconds, other.interval_seconds) if self.version == 2 else (0, 0),
            "password": (self.password, other.password),
            "unicast": (self.is_unicast, other.is_unicast),
            "addresses": (sorted(self.addresses), sorted(other.addresses)),
        }
        return [name for name, (ours, theirs) in pairs.items() if ours != theirs]


@define
class Claimant:
    """A machine that claims an address, with its message counts and the time of its last claim."""

    answers: int = 0
    announcements: int = 0
    time: float = 0.0


@define
class Router:
    """A VRRP router: its latest advertisement, when it began to advertise continuously, and its message count."""

    advert: Advert
    since: float
    adverts: int = 0


@frozen(kw_only=True)
class Conflict:
    """Two machines that claim the same address or VRRP router at the same time.

    `differing` names the fields in which their VRRP advertisements differ.
    """

    subject: str
    machines: tuple[str, ...]
    differing: tuple[str, ...] = ()

    def __str__(self) -> str:
        cause = f"; their adverts differ in {', '.join(self.differing)}" if self.differing else ""
        return f"CONFLICT: {' and '.join(self.machines)} both claim {self.subject}{cause}"


class Segment:
    """The claims and VRRP advertisements seen on a segment. `dropped` counts messages lost to full tables."""

    def __init__(self) -> None:
        self.claimants: dict[str, dict[str, Claimant]] = {}
        """The claimants by IP address, then by MAC address. The most recent claimant is last."""
        self.routers: dict[tuple[int, str], Router] = {}
        self.conflicts: dict[Conflict, None] = {}
        self.dropped = 0
        self._answers: dict[str, Claim] = {}  # the first reply to the latest probe for each address

    def hear(self, heard: Claim | Advert) -> Iterator[str]:
        """Record a message; yield a line for each new claimant, router or conflict."""
        if isinstance(heard, Advert):
            yield from self._hear_advert(heard)
        elif heard.verb == "asks":
            self._answers.pop(heard.address, None)
        elif heard.address in self.claimants or len(self.claimants) < MOST_ADDRESSES:
            yield from self._hear_claim(heard)
        else:
            self.dropped += 1

    def _hear_claim(self, claim: Claim) -> Iterator[str]:
        claimants = self.claimants.setdefault(claim.address, {})
        before = next(reversed(claimants), claim.hardware_address)
        own = claimants.pop(claim.hardware_address, None)
        if len(claimants) >= _MOST_CLAIMANTS:
            del claimants[next(iter(claimants))]
        is_rival = own is not None and claim.time - own.time <= _RIVALRY_SECONDS
        if claim.verb == "answers":
            first = self._answers.setdefault(claim.address, claim)
            is_rival |= first.hardware_address == before and claim.time - first.time <= _ANSWERS_SECONDS
        own = claimants[claim.hardware_address] = own or Claimant()
        is_new = not (own.answers if claim.verb == "answers" else own.announcements)
        own.answers += claim.verb == "answers"
        own.announcements += claim.verb == "announces"
        own.time = claim.time
        line = f"{claim.hardware_address} {claim.verb}{' for' * (claim.verb == 'answers')} {claim.address}"
        if before == claim.hardware_address:
            yield from [line] * is_new
        elif is_rival:
            machines = tuple(sorted((before, claim.hardware_address)))
            yield from self._add_conflict(Conflict(subject=claim.address, machines=machines))
        else:
            yield f"{line}, which was at {before}"

    def _hear_advert(self, advert: Advert) -> Iterator[str]:
        key = advert.router_id, advert.source
        if key not in self.routers and len(self.routers) >= MOST_ROUTERS:
            self.dropped += 1
            return
        router = self.routers.setdefault(key, Router(advert, since=advert.time))
        is_resumed = not _is_advertising(router.advert, advert.time)
        if is_resumed or not router.adverts or str(advert) != str(router.advert):
            yield str(advert)
        router.since = advert.time if is_resumed else router.since
        router.advert = advert
        router.adverts = router.adverts + 1
        for other in self.routers.values():
            rival = other.advert
            is_same = rival.router_id == advert.router_id and (":" in rival.source) == (":" in advert.source)
            if rival.source == advert.source or not (is_same or set(rival.addresses) & set(advert.addresses)):
                continue
            # During a normal failover, the two routers overlap for one or two advertisements.
            together = min(rival.time, advert.time) - max(other.since, router.since)
            if advert.priority and _is_advertising(rival, advert.time) and together >= 1.5 * advert.interval_seconds:
                first, second = sorted((rival, advert), key=lambda it: it.source)
                subject = f"VRRP router {first.router_id}"
                machines = (first.source, second.source)
                differing = tuple(first.find_differences(second))
                yield from self._add_conflict(Conflict(subject=subject, machines=machines, differing=differing))

    def _add_conflict(self, conflict: Conflict) -> Iterator[str]:
        if conflict not in self.conflicts and len(self.conflicts) < MOST_ADDRESSES:
            self.conflicts[conflict] = None
            yield str(conflict)


def _is_advertising(newest: Advert, now: float) -> bool:
    return newest.priority > 0 and now - newest.time <= 3 * newest.interval_seconds
