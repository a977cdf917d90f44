"""The values that the core and an election plugin exchange about one group of virtual IPs.

The core passes a `Candidacy` to `Election.campaign`, and the election reports `Leading` or `Following`. The node that
leads a group is its holder, and one unbroken period of holding is a tenure. Announcers (the plugins that make an
address reachable) act on these reports. Fitness is a number that says how much of the group this node could serve. The
fence is the set of firewall rules that silences an address when its lease expires.
"""

from __future__ import annotations

import math
from typing import TYPE_CHECKING

from attrs import field, frozen

from kubevip._contract.toolbox.latest import Latest

if TYPE_CHECKING:
    from collections.abc import Awaitable, Callable, Collection

    from kubevip._contract.desired import Placement, VirtualIP
    from kubevip._contract.tenure import Cause, Lease


@frozen(kw_only=True)
class Leading:
    """This node leads until `valid_until`, a reading of `anyio.current_time()`; no other node takes over sooner.

    `term` is an integer that never repeats for a group within this process. A report with the same term moves the end
    of the tenure; one with another term ends it and begins the next.

    An election that leads many groups with one promise gives all of them the same `lease`, if `Candidacy.shares_lease`
    is true. It then renews only that lease, however many groups there are.

    `rank` and `is_draining` are for announcers of routes, and may change within a term. Routers prefer the holder with
    the higher rank, so each new holder of a group must have a higher rank than the previous holder. Rank 0 is the last
    resort, and None means that the election has no ranks. A holder that `is_draining` still answers, but attracts no
    clients.

    `needs_probes` means that the election cannot rule out another holder. Announcers then probe the network for each
    address first, and wait while another machine answers. `vacant_until` is an exception: the previous holder had all
    addresses and has silenced them, and no other node can take them before that time. Until then an announcer may
    assign an address without probes, if it has heard the previous holder announce that address. Both fields are read
    only when a term begins.
    """

    term: int
    valid_until: float
    cause: Cause | None = None
    lease: Lease | None = field(default=None, eq=False)
    needs_probes: bool = False
    vacant_until: float = field(default=-math.inf, eq=False)
    rank: int | None = field(default=None, eq=False)
    is_draining: bool = field(default=False, eq=False)


@frozen(kw_only=True)
class Following:
    """This node does not lead; `leader` is the name of the node that does, if it is known.

    After an orderly transfer, `valid_until` is the `anyio.current_time()` until which no other node can lead. The
    addresses may then answer until the core has withdrawn them, which it starts at once. Without `valid_until` all
    addresses are silenced first, and withdrawn afterwards.

    `cause` says why `leader` got the group, if the election knows that on every node.
    """

    leader: str | None = None
    valid_until: float = field(default=-math.inf, eq=False)
    cause: Cause | None = field(default=None, eq=False)


Leadership = Leading | Following  #: A report of an election.


@frozen(kw_only=True)
class Candidacy:
    """The core's request that an election make this node a candidate for one group.

    The election calls `report` for each change and each renewal, from the event-loop thread. `fitness` is 0 (unfit) to
    100, and changes over time. `grace_seconds` limits how long the release after a cancellation may take. `withdrawn()`
    returns when the addresses of all earlier reports have stopped answering. An election that gives up leadership
    without being cancelled reports `Following`, awaits `withdrawn()`, and then releases. If `withdrawn` is None, it
    waits until the lease expires.

    `soonest_takeover()` returns the seconds that this node's addresses need to stop answering if this process hangs. No
    other node may take over sooner than that after the last renewal was requested. The value is 0 if a fence silences
    the addresses, and it may change. An election that cannot respect it reports that in its status.

    `shares_lease`: whether the core reads `Leading.lease`. Where it does not, each group is renewed by reports.

    `vips()` returns the group's current virtual IPs; they may change during the candidacy.
    `is_drained`: whether the fitness is 0 on purpose, as after `kubevip drain`, and not for a fault alone.
    `is_second_choice`: whether the fitness is lowered on purpose, by `Group.is_second_choice`.
    `fitness_without_checks`: the fitness if all checks passed, for an election that weighs checks itself.
    `weights`: the sum of the `NodeCheck.weight`s that count now, for an election with priorities.
    `may_lead()`: False while the core would refuse to lead, and end the candidacy; see `Group.withdraws_when_unfit`.
    `has_all_up()`: whether every address of the group is up on this node.
    """

    group: str
    report: Callable[[Leadership], None]
    fitness: Latest[int]
    placement: Placement
    grace_seconds: float
    withdrawn: Callable[[], Awaitable[None]] | None = None
    soonest_takeover: Callable[[], float] = lambda: 0.0
    shares_lease: bool = False
    vips: Callable[[], Collection[VirtualIP]] = tuple
    is_drained: Latest[bool] = field(factory=lambda: Latest(False))
    is_second_choice: Latest[bool] = field(factory=lambda: Latest(False))
    fitness_without_checks: Latest[int] = field(factory=lambda: Latest(100))
    weights: Latest[int] = field(factory=lambda: Latest(0))
    may_lead: Callable[[], bool] = lambda: True
    has_all_up: Callable[[], bool] = lambda: False
