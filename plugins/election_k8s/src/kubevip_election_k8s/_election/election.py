"""The election `k8s` as kubevip's core sees it: the holder of a Kubernetes Lease holds a group of virtual IPs.

The core calls `campaign` once for each group that this node could hold. `LeaseElection` maps the group to its Leases,
and starts an `Elector` for each: the task that acquires and renews one Lease. The configured `scope` decides whether
all groups share one Lease or each group has its own. All electors share one watch and one rate limiter.
"""

from __future__ import annotations

import logging
import math
from collections.abc import Iterator, Mapping, Sequence
from pathlib import Path
from random import Random

from anyio import CancelScope, Event, create_task_group, sleep
from anyio.abc import TaskGroup

from kubevip import Candidacy, Host
from kubevip.errors import ElectionError
from kubevip_election_k8s._config import LeaseConfig, Scope
from kubevip_election_k8s._election.cleanup_action import Access, CleanupAction
from kubevip_election_k8s._election.client import LeaseClient
from kubevip_election_k8s._election.drained import DrainedAnnotation
from kubevip_election_k8s._election.elector import Elector
from kubevip_election_k8s._election.groups import Clock
from kubevip_election_k8s._election.multi_lease import campaign_for_all
from kubevip_election_k8s._election.rate_limit import RateLimiter
from kubevip_election_k8s._election.watch import LeaseWatch
from kubevip_election_k8s._lease.candidate import Candidate
from kubevip_election_k8s._lease.leftovers import Leftovers
from kubevip_election_k8s._lease.record import warning_about
from kubevip_k8s import LEASES, Api, ApiError, Conflict, CountsAnswers, Forbidden, JsonObject, NotFound
from kubevip_k8s.fields import text
from kubevip_k8s.leases import SCOPE_LABEL, LeaseName, lease_of_group, leases_of_group, scope_label
from kubevip_k8s.options import parse_lease_name

logger = logging.getLogger("kubevip.lease")

#: The interval of the search for Leases whose group was removed. A random factor from 1 to 2 lengthens it.
CLEANUP_SECONDS = 60.0

#: This many problems are shown in `status`.
MAX_PROBLEMS = 3

#: A node warns of too many Leases only if the rate limiter still refuses Leases after this time.
SETTLE_SECONDS = 10.0

#: The overload is over when the rate limiter has refused no Lease for this long.
RECOVERY_SECONDS = 60.0

#: The namespace of the Leases that kubelets use as heartbeats.
NODE_LEASES = "kube-node-lease"

#: Random bits that make a holder identity unique. The incarnation is not enough, because it begins at 1 again if the
#: state directory is lost.
UNIQUE_BITS = 40

#: The last terms that this process reported, by state directory, node and Lease. An election that is opened again must
#: not repeat a term.
_last_terms: dict[tuple[Path, str, str], dict[str, int]] = {}


class _OverloadWarning:
    """Warns while the `electors` want more Leases than the API server can renew."""

    def __init__(self, limiter: RateLimiter, electors: Mapping[str, Elector]) -> None:
        self._limiter = limiter
        self._electors = electors
        self.text = ""
        """The warning; "" while there is no overload."""

    async def run(self) -> None:
        """Log once when the overload begins, and once when it is over, until cancelled."""
        while True:
            await self._limiter.refused.wait_until(bool)
            if not await self._is_refused_within(SETTLE_SECONDS):
                continue
            held = sum(elector.candidate.is_ours for elector in self._electors.values())
            self.text = (
                f"{len(self._electors)} groups need a Lease each, and the API can renew {self._limiter.max_leases} "
                f"for this node (an answer takes {self._limiter.answer_seconds * 1000:.0f} ms): the node keeps the "
                f"{held} that it holds, and takes no more. Put several addresses into one group, or let raft elect"
            )
            logger.warning("%s", self.text)
            while await self._is_refused_within(RECOVERY_SECONDS):
                pass
            self.text = ""
            logger.info("the API can renew the Leases of all %s groups again", len(self._electors))

    async def _is_refused_within(self, seconds: float) -> bool:
        self._limiter.refused.set(False)
        await sleep(seconds)
        return self._limiter.refused.value


class LeaseElection:
    """Runs this node's side of the election, for all groups. The electors run in the task group `tasks`."""

    def __init__(
        self, config: LeaseConfig, host: Host, api: Api, tasks: TaskGroup, clock: Clock, access: Access
    ) -> None:
        """Create the components. Nothing happens before `run`."""
        self._config = config
        self._api = api
        self._tasks = tasks
        self._clock = clock
        self._node = host.node_name
        self._lease = config.lease_name
        self._leases = tuple(map(parse_lease_name, sorted(set(config.leases))))  # in the order in which they are taken
        self._rng = Random(host.rng.getrandbits(64))
        # The identity is unique to this process, so that it never renews a Lease that another process acquired.
        self._identity = f"{host.node_name}_{host.incarnation}-{self._rng.getrandbits(UNIQUE_BITS):010x}"
        self.cleanup = CleanupAction(host.will, self._identity, access, may_patch=config.may_patch)
        self._last_terms = _last_terms.setdefault((host.state_dir, host.node_name, config.lease), {})
        self._electors: dict[str, Elector] = {}
        self._cancel_scopes: dict[str, CancelScope] = {}
        self._leftovers = Leftovers()
        self._drained = DrainedAnnotation(api, self._lease.namespace, host.drained_backends)
        self._limiter = RateLimiter(clock, config.timing.retry_seconds)
        self._overload = _OverloadWarning(self._limiter, self._electors)
        self._is_wanted = Event()  # set by the first call of `campaign`
        is_named = config.scope is Scope.NAMED
        selector = {
            Scope.LEASE: {"fieldSelector": f"metadata.name={self._lease.name}"},
            Scope.SERVICE: {"labelSelector": f"{SCOPE_LABEL}={scope_label(self._lease)}"},
            # kube-vip's Leases have no label to select by. Exclude at least the many Leases of the kubelets.
            Scope.NAMED: {"fieldSelector": f"metadata.namespace!={NODE_LEASES}"},
        }[config.scope]
        watched = config.namespace if is_named else self._lease.namespace
        self._watch = LeaseWatch(
            api,
            watched,
            selector,
            self._on_lease,
            self._on_list,
            timing=config.timing,
            clock=clock,
            rng=self._rng,
            with_namespace=is_named,
        )

    @property
    def follows_fitness(self) -> bool:
        """Always true: a holder that fails its health checks hands its Lease over once another node is ready."""
        return True

    def marks(self, group: str) -> Sequence[str]:
        """Return IDs by which a node can tell its own cluster's announcements from those of another cluster.

        The only ID is the UID of the group's Lease. The result is empty until the Lease has been read.
        """
        elector = self._electors.get(self._key(self._leases_of(group)[0]))
        seen = elector.candidate.seen if elector is not None else None
        uid = text(seen.lease, "metadata", "uid") if seen is not None else ""
        return (uid,) if uid else ()

    def why_nobody_leads(self, group: str) -> str:
        """Return the problem of the Lease of `group`, if it has one."""
        electors = (self._electors.get(self._key(lease)) for lease in self._leases_of(group))
        return next((it.problem for it in electors if it is not None and it.problem), "")

    async def run(self) -> None:
        """Wait for the first call of `campaign`, then watch the Leases until cancelled."""
        await self._is_wanted.wait()
        async with create_task_group() as tg:
            tg.start_soon(self._watch.run)
            if self._config.may_patch:
                tg.start_soon(self._drained.run)
            if self._config.scope is Scope.SERVICE:
                tg.start_soon(self._delete_leftovers)
            if self._config.scope is not Scope.LEASE:
                tg.start_soon(self._overload.run)

    async def _delete_leftovers(self) -> None:
        """Regularly delete the Leases of removed groups. Stop for good if RBAC forbids the deletion."""
        while True:
            await sleep(CLEANUP_SECONDS * self._rng.uniform(1, 2))  # not all nodes at once
            for found in tuple(self._leftovers.due(self._clock.now(), self._electors.keys())):
                path = LEASES.path(self._lease.namespace, found.name)
                seconds = self._config.timing.renew_seconds
                try:
                    await self._api.request("DELETE", path, body=found.delete_options(), timeout_seconds=seconds)
                except Conflict, NotFound:
                    continue  # it is in use again, or another node was faster: the watch will show it
                except ApiError as error:
                    logger.warning("lease=%s cannot be deleted, although its group is gone: %s", found.name, error)
                    if isinstance(error, Forbidden):
                        return
                    break
                logger.info("lease=%s deleted: its group is gone", found.name)

    async def campaign(self, candidacy: Candidacy) -> None:
        """Compete for a group until cancelled. Then release its Lease, unless another group still needs the Lease."""
        await campaign_for_all(self._leases_of(candidacy.group), candidacy, self._campaign_for_lease)

    async def _campaign_for_lease(self, lease: LeaseName, candidacy: Candidacy) -> None:
        elector = self._elector_of(lease)
        key = self._key(lease)
        self._is_wanted.set()
        try:
            await elector.campaign_for(candidacy)
        finally:
            if elector.is_idle and self._config.scope is not Scope.LEASE and self._electors.get(key) is elector:
                del self._electors[key]
                self._cancel_scopes.pop(key).cancel()

    async def move(self, group: str, to: str) -> None:
        """Move the Lease that elects for `group`, with all groups that share it; return when `to` holds it.

        :raises ElectionError: `to` did not ask for the Lease in time, or another node was faster.
        """
        lease = self._leases_of(group)[0]  # the group's other Leases follow the first one
        elector = self._electors.get(self._key(lease))
        if elector is None:
            raise ElectionError(f"group {group!r}: this node is not a candidate for Lease {lease}")
        await elector.move(to)

    def status(self) -> Mapping[str, object]:
        """Return the holder, the term and any problems, as JSON-compatible data for `kubevip status`.

        With `scope: service` each group has its own holder. `leases` is then the number of Leases that this node
        competes for, `held` is the number that it holds, and `bearable` is the number that it could renew.
        """
        electors = tuple(self._electors.values())
        problems = {elector.problem: None for elector in electors if elector.problem}
        now = self._clock.now()
        described: dict[str, object] = {
            "lease": str(self._lease),
            "identity": self._identity,
            "leases": len(electors),
            "warnings": [
                *_shorten_problems(list(problems)),
                *filter(None, (self._overload.text, self._watch.problem, *self._warn_of_other_holders())),
            ],
        }
        if isinstance(self._api, CountsAnswers):
            described["answers"] = dict(self._api.answers)
            described["renewal_ms"] = round(1000 * self._limiter.answer_seconds, 1) or None
            described["renewals"] = self._limiter.writes.status()
        if self._config.scope is not Scope.LEASE:
            described["held"] = sum(elector.candidate.holds(now) for elector in electors)
            described["bearable"] = self._limiter.max_leases
        if self._config.scope is Scope.LEASE and electors:
            elector = electors[0]
            candidate = elector.candidate
            holds = candidate.holds(now)
            other_holder = None if candidate.is_ours else candidate.shown_holder
            described |= {
                "leader": self._node if holds else other_holder,
                "term": elector.term,
                "lease_seconds_left": round(candidate.valid_until - now, 3) if holds else None,
            }
        holds_from = (it.candidate.holds_from for it in electors)
        upcoming = [at for at in holds_from if at is not None and at > now]
        if upcoming:
            left = f"{min(upcoming) - now:.1f} s"
            described["waiting"] = f"waiting {left}: the Lease is new, and another node may still hold an older one"
        if problems and not any(elector.candidate.holds(now) for elector in electors):
            described["waiting"] = f"waiting for the API: {next(iter(problems))}"
        return described

    def _warn_of_other_holders(self) -> Iterator[str]:
        for elector in self._electors.values():
            seen = elector.candidate.seen
            if seen is not None and not elector.candidate.is_ours:
                yield warning_about(elector.lease, seen.record)

    def _leases_of(self, group: str) -> Sequence[LeaseName]:
        if self._config.scope is Scope.LEASE:
            return (self._lease,)
        named = leases_of_group(group) if self._config.scope is Scope.NAMED else ()
        return named or self._leases or (lease_of_group(self._lease, group),)

    def _key(self, lease: LeaseName) -> str:
        """Return the name by which the watch reports a Lease."""
        return str(lease) if self._config.scope is Scope.NAMED else lease.name

    def _elector_of(self, lease: LeaseName) -> Elector:
        """Return the elector of a Lease, and start one if there is none."""
        key = self._key(lease)
        if key in self._electors:
            return self._electors[key]
        labels = {SCOPE_LABEL: scope_label(self._lease)} if self._config.scope is Scope.SERVICE else {}
        elector = self._electors[key] = Elector(
            LeaseClient(self._api, lease, labels),
            Candidate(self._identity, self._config.timing, self._watch.absent_since(key)),
            node=self._node,
            clock=self._clock,
            rng=self._rng,
            last_terms=self._last_terms,
            update_cleanup=self.cleanup.set,
            limiter=self._limiter,
            is_alone=self._is_alone,
        )
        self._cancel_scopes[key] = scope = CancelScope()
        self._tasks.start_soon(_run_in, scope, elector)
        return elector

    def _is_alone(self, elector: Elector) -> bool:
        """Return whether no elector other than `elector` has a problem."""
        return not any(it.problem for it in self._electors.values() if it is not elector)

    def _on_lease(self, name: str, lease: JsonObject | None, version: str, absent_since: float) -> None:
        if self._config.scope is not Scope.NAMED:  # its watch also brings the Leases of other programs
            self._leftovers.apply_lease(name, lease, self._clock.now())
            self._drained.apply_lease(name, lease)
        elector = self._electors.get(name)
        if elector is not None:
            elector.apply_lease(lease, version, absent_since)

    def _on_list(self, names: frozenset[str], version: str) -> None:
        """Tell each elector whose Lease is missing from a full list that the Lease does not exist."""
        self._leftovers.apply_list(names)
        for name, elector in self._electors.items():
            if name not in names and self._config.scope is not Scope.SERVICE:  # that scope lists only labelled Leases
                elector.apply_lease(None, version, math.inf)


def _shorten_problems(problems: list[str]) -> list[str]:
    """Return a few problems, and how many more there are: in an outage each of many Leases has its own."""
    more = len(problems) - MAX_PROBLEMS
    return [*problems[:MAX_PROBLEMS], f"and {more} more Leases with problems"] if more > 0 else problems


async def _run_in(scope: CancelScope, elector: Elector) -> None:
    with scope:
        await elector.run()
