"""The values that the core and an election plugin exchange about one group of virtual IPs.

The core passes a `Candidacy` to `Election.campaign`, and the election reports `Leading` or `Following`. Announcers act
on these reports.
"""

from __future__ import annotations

import math
from collections.abc import Collection
from typing import TYPE_CHECKING

from attrs import field, frozen

from kubevip._contract.toolbox.latest import Latest

if TYPE_CHECKING:
    from collections.abc import Awaitable, Callable

    from kubevip._contract.desired import Placement, VirtualIP
    from kubevip._contract.tenure import Cause, Lease


@frozen(kw_only=True)
class Leading:
    """An election's report that this node leads a group of virtual IPs."""

    term: int
    """A number that identifies one tenure of the group on this node.

    Within one process, the election never uses the same term for two tenures of a group. To renew the lease, the
    election reports `Leading` again with the current term, which only changes the time at which the tenure ends. If it
    reports `Leading` with another term, the core ends the current tenure and begins a new one.
    """
    valid_until: float
    """The time until which this node leads, on the clock of `anyio.current_time()`. No other node takes over sooner."""
    cause: Cause | None = None
    lease: Lease | None = field(default=None, eq=False)
    """A `Lease` object that several groups share, for an election that renews all these groups at once.

    An election may use this field if `Candidacy.shares_lease` is true. The election then puts the same `Lease` object
    into the `Leading` report of each group that shares the lease. Afterwards one call of `Lease.renew` renews all these
    groups, however many there are.
    """
    needs_probes: bool = False
    """Whether the election cannot rule out that another node still holds the group.

    If `needs_probes` is true, announcers probe the network before they assign an address, and wait while another
    machine answers for the address. The election reports a `Leading` object for each renewal of its lease, but the core
    reads `needs_probes` only from the first one with a new `term`.
    """
    vacant_until: float = field(default=-math.inf, eq=False)
    """The time until which announcers may skip the probes that `needs_probes` asks for.

    The election sets `vacant_until` only if it knows both of these facts:
    - The previous holder had all addresses of the group, and has stopped answering for them.
    - No other node can take the addresses before the time `vacant_until`.

    Even then, an announcer may skip the probes for an address only if it has heard the previous holder announce that
    address. The core reads `vacant_until` only from the first `Leading` report of a term.
    """
    rank: int | None = field(default=None, eq=False)
    """How strongly routers should prefer this node, for announcers that advertise routes.

    If two nodes advertise a route to the same virtual IP, for example by BGP, routers prefer the node with the higher
    rank. The election must therefore give each new holder of a group a higher rank than the previous holder had. Rank 0
    makes this node the last resort, and None means that the election has no ranks. The rank may change within a term.
    """
    is_draining: bool = field(default=False, eq=False)
    """Whether this node should stop attracting clients, while its addresses still answer.

    Announcers that advertise routes then withdraw the routes to this node. The value may change within a term.
    """


@frozen(kw_only=True)
class Following:
    """An election's report that this node does not lead a group of virtual IPs."""

    leader: str | None = None
    """The name of the node that leads the group; None if the election does not know of one."""
    valid_until: float = field(default=-math.inf, eq=False)
    """After an orderly transfer of the group: the time until which no other node can lead.

    The time is on the clock of `anyio.current_time()`. `valid_until` decides how the core gives up the addresses:
    - If the election sets `valid_until`, no other node can answer for the addresses yet. The core starts at once to
      withdraw them, but each address may keep answering until it is withdrawn.
    - Otherwise the core first stops all addresses of the group from answering, and withdraws them afterwards.
    """
    cause: Cause | None = field(default=None, eq=False)
    """Why the node `leader` got the group. Only an election that knows the cause on every node sets this field.

    Without a `leader`, only `silent_since` counts: the time since which the group may have had none.
    """


Leadership = Leading | Following  #: An election's report on whether this node leads a group.


@frozen(kw_only=True)
class Candidacy:
    """The core's request to an election to make this node a candidate for one group of virtual IPs.

    The core passes a `Candidacy` to `Election.campaign`.
    """

    group: str
    report: Callable[[Leadership], None]
    """The election calls `report` with `Leading` or `Following` for each change of leadership and each lease renewal.

    The election must call `report` from the event-loop thread.
    """
    fitness: Latest[int]
    """How much of the group this node could serve, from 0 (unfit) to 100. The value changes over time."""
    placement: Placement
    grace_seconds: float
    """How long the election may take to release the lease after the core has cancelled `Election.campaign`."""
    withdrawn: Callable[[], Awaitable[None]] | None = None
    """`await withdrawn()` returns when this node no longer answers for the addresses of a group that it has led.

    An election needs `withdrawn` when it gives the group up by its own decision, while the core has not cancelled
    `Election.campaign`. The election then takes three steps:
    1. It reports `Following`, which makes the core silence the group's addresses.
    2. It awaits `withdrawn()`. If `withdrawn` is None, the election waits until the lease has expired instead.
    3. It releases the lease, so that another node can take over.
    """
    soonest_takeover: Callable[[], float] = lambda: 0.0
    """`soonest_takeover()` returns the seconds that this node's addresses need to stop answering if kubevip hangs.

    After this node's last request to renew the lease, the election must wait at least `soonest_takeover()` seconds
    before it lets another node take over. An election that cannot guarantee this delay says so in its status.

    The result of `soonest_takeover()` may change during the candidacy. It is 0 if the addresses have a fence, because
    no further wait is needed then.
    """
    soonest_probed_takeover: Callable[[], float] = lambda: 0.0
    """The same as `soonest_takeover`, for an election that sets `Leading.needs_probes`.

    This time leaves out the wait for an address to expire, because the next holder's probes find that address.
    """
    shares_lease: bool = False
    """Whether the core reads `Leading.lease`. If not, the election has to renew each group with a call of `report`."""
    vips: Callable[[], Collection[VirtualIP]] = tuple
    """`vips()` returns the group's current virtual IPs, which may change during the candidacy."""
    is_drained: Latest[bool] = field(factory=lambda: Latest(False))
    """Whether this node's fitness is 0 on purpose, as after `kubevip drain`, and not only because of a fault."""
    is_second_choice: Latest[bool] = field(factory=lambda: Latest(False))
    """Whether this node's fitness is lowered on purpose, because `Group.is_second_choice` is set."""
    is_last_choice: Latest[bool] = field(factory=lambda: Latest(False))
    """Whether this node's fitness is low on purpose because `Group.is_last_choice` is set, as on a cordoned Node."""
    fitness_without_checks: Latest[int] = field(factory=lambda: Latest(100))
    """The fitness that this node would have if all health checks passed, for an election that weighs checks itself."""
    weights: Latest[int] = field(factory=lambda: Latest(0))
    """The amount that weighted health checks currently add to this node's priority, for an election with priorities.

    To compute `weights`, the core adds up the `NodeCheck.weight` values of the group's checks. A positive weight counts
    while its check passes, and a negative weight counts while its check fails.
    """
    may_lead: Callable[[], bool] = lambda: True
    """`may_lead()` returns False while this node must not hold the group; see `Group.withdraws_when_unfit`.

    If the election reports `Leading` during that time, the core ignores the report and ends the candidacy.
    """
    has_all_up: Callable[[], bool] = lambda: False
    """`has_all_up()` returns whether every address of the group is up on this node."""
    addresses: Latest[Collection[str]] = field(factory=lambda: Latest[Collection[str]](()))
    """The group's addresses on this node, as text, for an election that keeps two groups from sharing an address.

    Each node has its own configuration, so two nodes may have the same address in different groups. An address stays in
    `addresses` until this node has withdrawn it. The collection changes in place, so copy it if you keep it.
    """
    permit_addresses: Callable[[Collection[str]], None] = lambda addresses: None
    """`permit_addresses(addresses)` lets this node assign only those of the group's addresses while it leads.

    An election that never calls it permits all addresses. Any other election calls it before it reports `Leading`, and
    again for each change. To take back an address that is still in `addresses`, the election must end the tenure.
    """
