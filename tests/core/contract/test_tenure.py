"""A lease that many groups share: one renewal serves all of them, and its end ends all."""

from __future__ import annotations

import math

import pytest
from anyio import create_task_group, current_time, sleep

from kubevip import Candidacy, Following, Latest, Leading, Lease, Placement, Tenure
from kubevip._runtime.leadership.campaign import Campaign

pytestmark = [pytest.mark.anyio, pytest.mark.virtual_time]

GROUPS = [f"g{number}" for number in range(100)]


class SharingElection:
    """Leads all groups by one lease."""

    def __init__(self, seconds: float) -> None:
        self.lease = Lease(current_time() + seconds)
        self.candidacies: dict[str, Candidacy] = {}

    async def campaign(self, candidacy: Candidacy) -> None:
        assert candidacy.shares_lease
        self.candidacies[candidacy.group] = candidacy
        candidacy.report(Leading(term=1, valid_until=self.lease.valid_until, lease=self.lease))
        await sleep(math.inf)


async def stand(campaign: Campaign, election: SharingElection) -> None:
    await campaign.run(election.campaign, fitness=Latest(100), placement=Placement(), grace_seconds=1.0)


async def test_one_renewal_keeps_all_groups_of_a_lease() -> None:
    election = SharingElection(1.0)
    campaigns = [Campaign(group) for group in GROUPS]
    async with create_task_group() as tg:
        for campaign in campaigns:
            tg.start_soon(stand, campaign, election)
        await sleep(0.1)
        for _ in range(10):
            assert election.lease.renew(current_time() + 1.0)
            await sleep(0.5)
            assert all(campaign.tenure.value is not None for campaign in campaigns)
        await sleep(0.49)
        assert all(campaign.tenure.value is not None for campaign in campaigns)
        await sleep(0.02)
        assert all(campaign.tenure.value is None for campaign in campaigns)
        assert not election.lease.renew(current_time() + 1.0)
        tg.cancel_scope.cancel()


async def test_shortened_lease_ends_all_groups_earlier() -> None:
    election = SharingElection(10.0)
    campaigns = [Campaign(group) for group in GROUPS]
    async with create_task_group() as tg:
        for campaign in campaigns:
            tg.start_soon(stand, campaign, election)
        await sleep(0.1)
        assert election.lease.renew(current_time() + 0.5)
        await sleep(0.51)
        assert all(campaign.tenure.value is None for campaign in campaigns)
        tg.cancel_scope.cancel()


async def test_given_group_leaves_the_others_their_lease() -> None:
    election = SharingElection(1.0)
    campaigns = [Campaign(group) for group in GROUPS]
    async with create_task_group() as tg:
        for campaign in campaigns:
            tg.start_soon(stand, campaign, election)
        await sleep(0.1)
        first = campaigns[0].tenure.value
        assert first is not None
        election.candidacies["g0"].report(Following(leader="n2", valid_until=current_time() + 0.2))
        election.lease.renew(current_time() + 1.0)
        await sleep(0.01)
        assert first.remaining_seconds < 0.2
        assert campaigns[0].tenure.value is None
        assert all(campaign.tenure.value is not None for campaign in campaigns[1:])
        election.candidacies["g1"].report(Leading(term=1, valid_until=current_time() + 0.1))  # as without a lease
        await sleep(0.11)
        assert campaigns[1].tenure.value is None
        assert campaigns[2].tenure.value is not None
        tg.cancel_scope.cancel()


async def test_tenure_tells_followers_of_renewals_and_its_end() -> None:
    lease = Lease(current_time() + 1.0)
    kept, given = (Tenure(group, 1, lease.valid_until, lease=lease) for group in ("kept", "given"))
    told: list[tuple[str, float]] = []
    stop = kept.follow(lambda until: told.append(("kept", until)))
    given.follow(lambda until: told.append(("given", until)))
    until = current_time() + 2.0
    lease.renew(until)
    given._move(-math.inf)
    stop()
    lease.renew(until + 1)
    assert told == [("kept", until), ("given", until), ("given", -math.inf), ("given", -math.inf)]


async def test_waiting_goes_on_when_the_owner_of_the_timer_leaves() -> None:
    lease = Lease(current_time() + 1.0)
    over = list[float]()

    async def wait() -> None:
        await lease.wait_until_over()
        over.append(current_time())

    began = current_time()
    async with create_task_group() as tg:
        async with create_task_group() as first:
            first.start_soon(wait)
            await sleep(0.1)
            tg.start_soon(wait)
            tg.start_soon(wait)
            await sleep(0.1)
            first.cancel_scope.cancel()
    assert [round(at - began, 3) for at in over] == [1.0, 1.0]
