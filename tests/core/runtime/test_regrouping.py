"""An election permits addresses one by one, and an edit that moves an address to another group is safe."""

from __future__ import annotations

from contextlib import asynccontextmanager
from copy import copy

import pytest
from anyio import sleep
from attrs import evolve
from tests.support.node_rig import API, WEB, Rig

from kubevip import Kind, Place, Places
from kubevip._runtime.leadership.stalls import STALL_SECONDS
from kubevip._runtime.reconciler import REGROUP_SECONDS

pytestmark = [pytest.mark.anyio, pytest.mark.virtual_time]

SECOND = evolve(WEB, group="api")
IN_FILE = Places(root=Place(file="config.yaml", line=7))
RENAMED = evolve(API, name="new", group="new", places=IN_FILE)


@pytest.fixture
def rig(tmp_path):
    return Rig(tmp_path)


def list_held(rig):
    return [vip.name for vip in rig.store.snapshot().vips if vip.is_held]


async def test_node_assigns_only_the_permitted_addresses(rig):
    async with rig.running(rig.resolved(API, SECOND)):
        candidacy = rig.election.candidacies["api"]
        assert sorted(candidacy.addresses.value) == ["192.0.2.1", "192.0.2.2"]
        candidacy.permit_addresses({"192.0.2.1"})
        rig.election.lead("api", 100)
        await sleep(3 * STALL_SECONDS)
        assert (list_held(rig), candidacy.fitness.value) == (["api"], 100)
        rig.record.clear()
        candidacy.permit_addresses({"192.0.2.1", "192.0.2.2"})
        await sleep(1)
        assert rig.record.words == ["address announce web", "arp announce web"]


async def test_address_stays_listed_until_it_is_withdrawn(rig):
    async with rig.running(rig.resolved(API, SECOND)):
        rig.election.lead("api", 100)
        await sleep(1)
        rig.election.candidacies["api"].addresses.follow(lambda listed: rig.record(f"lists {' '.join(listed)}"))
        await rig.change(rig.resolved(API))
        assert rig.record.words == ["arp withdraw web", "address withdraw web", "lists 192.0.2.1"]


async def test_holder_keeps_the_lease_of_a_renamed_group_a_while(rig):
    async with rig.running(rig.resolved(API)):
        term = rig.election.lead("api", 100)
        await sleep(1)
        await rig.change(rig.resolved(RENAMED), REGROUP_SECONDS / 2)
        rig.election.lead("api", 100, term=term)
        assert rig.record.words == ["arp withdraw api", "address withdraw api", "stand new"]
        assert [group.name for group in rig.store.snapshot().groups] == ["new"]
        assert not rig.reconciler.leads
        await sleep(REGROUP_SECONDS)
        assert rig.record.words[-1] == "release api"


async def test_rename_can_be_undone_at_once(rig):
    async with rig.running(rig.resolved(API)):
        rig.election.lead("api", 100)
        await sleep(1)
        await rig.change(rig.resolved(RENAMED), REGROUP_SECONDS / 2)
        await rig.change(rig.resolved(API), 0.1)
        assert rig.record.words == ["release api", "release new", "stand api"]
        rig.election.lead("api", 100)
        await sleep(1)
        assert list_held(rig) == ["api"]


@pytest.mark.parametrize("has_permits", [False, True])
async def test_rename_warns_unless_the_election_knows_addresses(rig, has_permits):
    async with rig.running(rig.resolved(evolve(API, places=IN_FILE))):
        if has_permits:
            rig.election.candidacies["api"].permit_addresses({"192.0.2.1"})
        await rig.change(rig.resolved(RENAMED))
        warnings = [line for line in rig.reconciler.interruptions if "prevent split brain" in line]
        expected = "config.yaml:7: the edit moves 192.0.2.1 to another group"
        assert [line.partition(". ")[0] for line in warnings] == ([] if has_permits else [expected])


async def test_first_tenure_in_another_election_needs_probes(rig):
    @asynccontextmanager
    async def open_other(config, host):
        yield copy(rig.election)  # another object, which the test controls through the same candidacies

    def with_election(name):
        resolved = rig.resolved(API)
        raft = next(instance for instance in resolved.instances if instance.kind is Kind.ELECTION)
        other = evolve(raft, name="other", provider=evolve(raft.provider, open=open_other))
        groups = tuple(evolve(group, election=name, places=IN_FILE) for group in resolved.groups)
        return evolve(resolved, instances=(*resolved.instances, other), groups=groups)

    async def needs_probes():
        rig.election.lead("api", 100)
        await sleep(1)
        return rig.reconciler._shared.group_states["api"].campaign.tenure.value.needs_probes

    async with rig.running(with_election("raft")):
        assert not await needs_probes()
        await rig.change(with_election("other"))
        assert "the edit gives the group api another election" in rig.reconciler.interruptions[-1]
        assert [await needs_probes(), await needs_probes()] == [True, False]


async def test_renamed_group_does_not_start_without_its_address(rig):
    """Raft lets a group start as soon as it has no address that another group serves."""
    events = []
    async with rig.running(rig.resolved(API)):
        rig.context.holders.note_elected = lambda group, elected: events.append(elected)
        rig.election.follow("api", "n2")
        await sleep(1)
        rig.election.candidacies["api"].addresses.follow(lambda listed: listed or rig.election.lead("api", 100))
        await rig.change(rig.resolved(RENAMED))
    assert {event.holder for event in events} == {None, "n2"}
