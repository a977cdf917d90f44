"""Standing for a group: the candidacy that an election receives, and the reports that it makes."""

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

    An election that leads many groups by one promise gives all of them the same `lease`, where `Candidacy.shares_lease`
    says that the core reads it. It then renews the lease alone, however many groups there are.

    `rank` and `is_draining` are for announcers of routes, and may change within a term. Routers prefer the holder with
    the higher rank, so each holder of a group has a higher one than the holder before, on any node. 0 is the last
    resort; None: the election has no ranks. A holder that `is_draining` still answers, but attracts no clients.

    `needs_probes`: the election cannot rule out another holder, so announcers ask the network for each address first,
    and wait while another machine answers. It is read when a term begins. So is `vacant_until`, an exception to that:
    the previous holder has had all addresses, has silenced them, and no other node can take them before that time. An
    announcer that has heard the previous holder announce an address may raise it without probes until then.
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

    An election that gives leadership away in good order says until when no other node can lead, a reading of
    `anyio.current_time()`: the addresses may answer until the core withdraws them, which it does at once, one after the
    other. Otherwise all addresses fall silent first, and are withdrawn then.

    `cause` says why `leader` got the group, if the election knows that on every node.
    """

    leader: str | None = None
    valid_until: float = field(default=-math.inf, eq=False)
    cause: Cause | None = field(default=None, eq=False)


Leadership = Leading | Following  #: A report of an election.


@frozen(kw_only=True)
class Candidacy:
    """The core's request that an election stand for one group.

    `report` takes each change and each renewal, from the event-loop thread. `fitness` is 0 (unfit) to 100 and changes
    while standing. `grace_seconds` bounds the release after a cancellation. `withdrawn()` returns when no address of an
    earlier report answers any more: after reporting `Following`, an election that gives leadership away without being
    cancelled awaits it before it releases; without it, it waits for the end of the lease.

    `soonest_takeover()` is in seconds: this node's addresses cannot be silenced in less, should this process hang, so
    that no other node may take over sooner after the last renewal that was asked for. It is 0 where a fence silences
    them. It may change; an election that cannot keep it says so in its status.

    `shares_lease`: whether the core reads `Leading.lease`. Where it does not, each group is renewed by reports.

    `vips()` returns the group's current virtual IPs; they may change while standing.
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
