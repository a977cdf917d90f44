"""From the status to changes of groups, on virtual time."""

import pytest
from anyio import current_time, sleep
from tests.support.observed_node import make_node

from kubevip_observing.changes import CLOSE_SECONDS, UPGRADE_SECONDS, DeliveryError

pytestmark = [pytest.mark.anyio, pytest.mark.virtual_time]


@pytest.fixture
def node(tmp_path, monkeypatch):
    return make_node(tmp_path, monkeypatch)


async def test_slow_hook_gets_every_change_in_order(node):
    node.seconds = 1
    async with node.observed():
        await node.change(web="n1")
        await node.change(web="n2", fitness=0)
        await node.change(web="n1")
        await sleep(10)
        node.is_standing = False
    assert [it.split()[0] for it in node.told] == [
        "started",
        "gained",
        "unfit",
        "lost",
        "fit",
        "gained",
        "lost",
        "stopped",
    ]


async def test_hook_that_is_removed_tells_of_no_loss(node):
    node.holders = {"web": "n1", "other": "n1"}
    async with node.observed(groups=("web",)):
        pass
    assert node.told == ["gained web"]


async def test_hook_that_hangs_delays_the_stop_only_so_long(node, caplog):
    node.seconds = 1000
    async with node.observed():
        began = current_time()
    assert current_time() - began == pytest.approx(CLOSE_SECONDS)
    assert "1 changes were not delivered" in caplog.text


async def test_status_shows_a_failure_until_a_success(node):
    node.error = DeliveryError("it broke")
    async with node.observed():
        assert node.observer.status()["problems"] == ["event started of group web: it broke"]
        node.error = None
        await node.change(web="n1")
        assert node.observer.status()["problems"] == []


async def test_upgrade_repeats_nothing_and_misses_no_loss(node):
    node.holders = {"web": "n1", "gone": "n1"}
    async with node.observed(), node.observer.hand_over(8) as describe:
        handover = describe()
    node.told, node.holders = [], {"web": None, "gone": None}
    async with node.observed(handover):
        await node.change(web="n1")
        assert node.told == []
        await sleep(UPGRADE_SECONDS)
    assert node.told == ["lost gone"]


async def test_hook_hears_of_a_thousand_groups(node):
    node.holders = {f"g{number}": "n1" for number in range(1000)}
    async with node.observed():
        assert node.told == [f"gained g{number}" for number in range(1000)]
