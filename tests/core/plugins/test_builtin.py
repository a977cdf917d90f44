"""The core's own providers: the election of a node that is alone, and the static source."""

from __future__ import annotations

import pytest
from anyio import create_task_group, current_time, sleep

from kubevip import Candidacy, Desired, Latest, Leadership, Leading, Placement
from kubevip._plugins import builtin
from kubevip._plugins.builtin import LEASE_SECONDS, SingleElection, StaticSource
from kubevip._runtime.leadership.campaign import Campaign
from kubevip.abc import SupportsFitness, SupportsLoad
from kubevip.testing import check_plugin

pytestmark = [pytest.mark.anyio, pytest.mark.virtual_time]


@pytest.mark.process
def test_built_in_plugin_keeps_the_rules_of_plugins() -> None:
    assert check_plugin(builtin).names == (("election", "single"), ("source", "static"))


async def test_single_node_leads_at_once_while_it_stands() -> None:
    campaign = Campaign("api")
    async with create_task_group() as tg:

        async def stand() -> None:
            await campaign.run(SingleElection().campaign, fitness=Latest(0), placement=Placement(), grace_seconds=1.0)

        tg.start_soon(stand)
        await sleep(0.001)
        held = campaign.tenure.value
        assert held is not None
        for _ in range(100):
            await sleep(0.7)
            assert campaign.tenure.value is held
            assert held.remaining_seconds > LEASE_SECONDS / 2
        tg.cancel_scope.cancel()


async def test_single_election_never_repeats_a_term() -> None:
    reports: list[Leadership] = []
    for _ in range(3):
        candidacy = Candidacy(
            group="api", report=reports.append, fitness=Latest(100), placement=Placement(), grace_seconds=1.0
        )
        async with create_task_group() as tg:
            tg.start_soon(SingleElection().campaign, candidacy)
            await sleep(0.1)
            tg.cancel_scope.cancel()
    terms = [now.term for now in reports if isinstance(now, Leading)]
    assert len(set(terms)) == len(terms) == 3
    last = reports[-1]
    assert isinstance(last, Leading)
    assert last.valid_until <= current_time() + LEASE_SECONDS


def test_core_finds_what_the_built_in_services_support() -> None:
    assert isinstance(SingleElection(), SupportsFitness)
    assert isinstance(StaticSource(Desired()), SupportsLoad)
