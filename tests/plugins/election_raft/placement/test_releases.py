"""Groups are given back together, each as soon as it is withdrawn."""

from types import SimpleNamespace

import pytest
from anyio import create_task_group, sleep, sleep_forever

from kubevip_election_raft._releases import Releases

pytestmark = [pytest.mark.anyio, pytest.mark.virtual_time]


@pytest.mark.parametrize("stuck", [0, 1, 40])
async def test_stuck_withdrawals_hold_up_no_other_group(stuck: int) -> None:
    groups = [f"g{number}" for number in range(500)]
    steps = []
    node = SimpleNamespace(release_leaving=lambda groups, now: steps.append(groups))

    async def wait_until_withdrawn(group: str) -> None:
        if group in groups[:stuck]:
            await sleep_forever()

    releases = Releases(SimpleNamespace(do=lambda action: action(node, 0.0)), wait_until_withdrawn)
    async with create_task_group() as tg:
        tg.start_soon(releases.run)
        releases.withdraw(groups)
        await sleep(0.11)
        tg.cancel_scope.cancel()
    assert steps == [groups[stuck:]]
