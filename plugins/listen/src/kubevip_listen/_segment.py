"""Tracks the address claims and VRRP advertisements on a network segment, and detects conflicts. No I/O.

`kubevip listen` passes each captured message to `Segment.hear`, and prints the lines that it yields. A machine claims
an IP address when it answers or announces it by ARP or neighbour discovery. Two claimants are a conflict if both answer
the same request, or if they take turns. Otherwise the address has just moved.
"""

from __future__ import annotations

from typing import TYPE_CHECKING, Literal

from attrs import define, field, frozen

if TYPE_CHECKING:
    from collections.abc import Iterator

Verb = Literal["asks", "answers", "announces"]

#: If a machine repeats its claim within this time, and another machine claimed the address in between, that is a
#: conflict and not a failover.
_CONFLICT_SECONDS = 3.0
#: Two replies count as replies to the same probe only if they arrive within this time.
_ANSWERS_SECONDS = 0.5
MAX_ADDRESSES = 65_536
_MAX_CLAIMANTS = 8
MAX_ROUTERS = 1024


@frozen(kw_only=True)
class Claim:
    """An ARP or neighbour discovery message about an address. The verb "asks" marks a query, which claims nothing."""

    time: float
    address: str
    hardware_address: str
    verb: Verb


@frozen(kw_only=True)
class Advertisement:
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
        kind = ", unicast" if self.is_unicast else ""
        if self.password:
            kind += ", with a password"
        listed = " ".join(self.addresses) or "no address"
        return (
            f"VRRP router {self.router_id} at {self.source} ({self.hardware_address}): version {self.version}, every "
            f"{self.interval_seconds:g} s, priority {self.priority}{kind}, for {listed}"
        )

    def find_differences(self, other: Advertisement) -> list[str]:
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

    advertisement: Advertisement
    since: float
    count: int = 0


@frozen(kw_only=True)
class Conflict:
    """Two machines that claim the same address or VRRP router at the same time.

    `differing` names the fields in which their VRRP advertisements differ.
    """

    subject: str
    machines: tuple[str, ...]
    differing: tuple[str, ...] = ()

    def __str__(self) -> str:
        cause = f"; their advertisements differ in {', '.join(self.differing)}" if self.differing else ""
        return f"CONFLICT: {' and '.join(self.machines)} both claim {self.subject}{cause}"


class Segment:
    """The claims and VRRP advertisements seen on a segment. `dropped` counts messages lost to full tables."""

    def __init__(self) -> None:
        self.claimants: dict[str, dict[str, Claimant]] = {}
        """The claimants by IP address, then by MAC address. The most recent claimant is last."""
        self.routers: dict[tuple[int, str], Router] = {}  # by router ID and source address
        self.conflicts: dict[Conflict, None] = {}  # an ordered set
        self.dropped = 0
        self._answers: dict[str, Claim] = {}  # the first reply to the latest probe for each address

    def hear(self, heard: Claim | Advertisement) -> Iterator[str]:
        """Record a message; yield a line for each new claimant, router or conflict."""
        if isinstance(heard, Advertisement):
            yield from self._hear_advertisement(heard)
        elif heard.verb == "asks":
            self._answers.pop(heard.address, None)
        elif heard.address in self.claimants or len(self.claimants) < MAX_ADDRESSES:
            yield from self._hear_claim(heard)
        else:
            self.dropped += 1

    def _hear_claim(self, claim: Claim) -> Iterator[str]:
        claimants = self.claimants.setdefault(claim.address, {})
        previous_mac = next(reversed(claimants), claim.hardware_address)
        claimant = claimants.pop(claim.hardware_address, None)
        if len(claimants) >= _MAX_CLAIMANTS:
            del claimants[next(iter(claimants))]

        is_conflict = claimant is not None and claim.time - claimant.time <= _CONFLICT_SECONDS
        if claim.verb == "answers":
            first = self._answers.setdefault(claim.address, claim)
            is_conflict |= first.hardware_address == previous_mac and claim.time - first.time <= _ANSWERS_SECONDS

        claimant = claimants[claim.hardware_address] = claimant or Claimant()
        is_new = not (claimant.answers if claim.verb == "answers" else claimant.announcements)
        claimant.time = claim.time
        if claim.verb == "answers":
            claimant.answers += 1
            line = f"{claim.hardware_address} answers for {claim.address}"
        else:
            claimant.announcements += 1
            line = f"{claim.hardware_address} announces {claim.address}"

        if previous_mac == claim.hardware_address:
            if is_new:
                yield line
        elif is_conflict:
            machines = tuple(sorted((previous_mac, claim.hardware_address)))
            yield from self._add_conflict(Conflict(subject=claim.address, machines=machines))
        else:
            yield f"{line}, which was at {previous_mac}"

    def _hear_advertisement(self, advertisement: Advertisement) -> Iterator[str]:
        key = advertisement.router_id, advertisement.source
        if key not in self.routers and len(self.routers) >= MAX_ROUTERS:
            self.dropped += 1
            return
        router = self.routers.setdefault(key, Router(advertisement, since=advertisement.time))
        is_resumed = not _is_advertising(router.advertisement, advertisement.time)
        if is_resumed or not router.count or str(advertisement) != str(router.advertisement):
            yield str(advertisement)
        router.since = advertisement.time if is_resumed else router.since
        router.advertisement = advertisement
        router.count += 1

        for other in self.routers.values():
            theirs = other.advertisement
            is_same_ip_version = (":" in theirs.source) == (":" in advertisement.source)
            is_same_router = theirs.router_id == advertisement.router_id and is_same_ip_version
            shares_address = not set(theirs.addresses).isdisjoint(advertisement.addresses)
            if theirs.source == advertisement.source or not (is_same_router or shares_address):
                continue
            # During a normal failover, the two routers overlap for one or two advertisements.
            overlap_seconds = min(theirs.time, advertisement.time) - max(other.since, router.since)
            if (
                advertisement.priority
                and _is_advertising(theirs, advertisement.time)
                and overlap_seconds >= 1.5 * advertisement.interval_seconds
            ):
                first, second = sorted((theirs, advertisement), key=lambda it: it.source)
                subject = f"VRRP router {first.router_id}"
                machines = (first.source, second.source)
                differing = tuple(first.find_differences(second))
                yield from self._add_conflict(Conflict(subject=subject, machines=machines, differing=differing))

    def _add_conflict(self, conflict: Conflict) -> Iterator[str]:
        if conflict not in self.conflicts and len(self.conflicts) < MAX_ADDRESSES:
            self.conflicts[conflict] = None
            yield str(conflict)


def _is_advertising(newest: Advertisement, now: float) -> bool:
    """Return whether a router is still the master, judging by its newest advertisement."""
    return newest.priority > 0 and now - newest.time <= 3 * newest.interval_seconds
