"""Which backend is active: the rules, and their record on several nodes."""

import pytest
from anyio import create_task_group
from tests.support.waiting import until

from kubevip import Backend, DrainedBackends
from kubevip_dataplane._backends.active import ActiveRecords, Inactive, SingleBackend, find_spare_backups

pytestmark = pytest.mark.anyio

BACKENDS = [Backend(address="b", port=1, is_backup=True), Backend(address="a", port=1), Backend(address="c", port=1)]
ALL = {"a:1", "b:1", "c:1"}


class Node:
    def __init__(self, *, is_shared=True):
        self.shared = DrainedBackends()
        self.shared.is_shared = is_shared
        self.records = ActiveRecords(self.shared)
        self.calls = 0
        self.single = SingleBackend(self.records, self.count)

    def count(self):
        self.calls += 1

    def active(self, failed="", unchecked="", unconfirmed="", *, is_serving=True):
        keys = ([f"{it}:1" for it in letters] for letters in (failed, unchecked, unconfirmed))
        return "".join(it[0] for it in ALL - self.single.choose("db", BACKENDS, *keys, is_serving=is_serving).keys)


async def test_backend_stays_active_until_it_fails():
    node = Node()
    assert node.active(unchecked="c") == ""
    steps = ["", "a", "", "c", "ac", "", "abc", "bc"]
    assert "".join(map(node.active, steps)) == "accabbba"


async def test_node_that_is_cut_off_records_no_switch():
    node = Node()
    steps = [("", ""), ("a", "bc"), ("ac", "b"), ("abc", ""), ("", "")]
    assert [node.active(failed, "", unconfirmed) for failed, unconfirmed in steps] == [*"aaaaa"]
    assert node.records._unwritten == {}


async def test_node_that_starts_without_its_network_records_no_switch():
    node = Node()
    steps = [("abc", ""), ("ab", "c"), ("", "")]
    assert [node.active(failed, "", unconfirmed) for failed, unconfirmed in steps][1:] == [*"aa"]
    assert node.records._unwritten == {}


async def test_node_that_starts_without_dns_waits_for_the_first_checks():
    node = Node()
    node.active("abc")
    assert [node.active("ab", "c"), node.active("b", "ac"), node.active()] == ["", "", "a"]


async def test_switch_waits_until_the_next_backend_has_passed():
    node = Node()
    assert [node.active(), node.active("a", "", "c"), node.active("a"), node.active("a", "", "c")] == [*"aacc"]


async def test_new_holder_keeps_the_backend_of_the_old_one():
    holder, standby = Node(), Node()
    async with create_task_group() as tg:
        tg.start_soon(holder.records.run)
        tg.start_soon(standby.records.run)
        assert [standby.active(failed, is_serving=False) for failed in ("a", "")] == ["c", "a"]
        assert [holder.active(failed) for failed in ("", "a", "")] == ["a", "c", "c"]
        standby.shared.merge(await until(lambda: holder.shared.text.value))
        await until(lambda: standby.calls)
        assert standby.active() == "c"
        assert standby.shared.names == frozenset()
        tg.cancel_scope.cancel()
    restarted = Node()
    restarted.shared.merge(holder.shared.text.value)
    assert [restarted.active(unchecked=it) for it in ("abc", "bc", "b")] == ["", "", "c"]


async def test_standby_follows_its_own_checks_without_sharing():
    node = Node(is_shared=False)
    assert [node.active(failed, is_serving=False) for failed in ("", "a", "")] + [node.active()] == [*"accc"]


async def test_nodes_that_disagree_record_once():
    node = Node()
    assert node.active("a") == "c"
    (key,) = node.records._unwritten
    node.records._unwritten.clear()
    node.shared.activate({key: "a:1"})
    assert (node.active("a"), node.records._unwritten) == ("c", {})


async def test_thousand_switches_are_one_write():
    node = Node()
    writes = []
    node.shared.text.follow(writes.append)
    async with create_task_group() as tg:
        tg.start_soon(node.records.run)
        for number in range(1000):
            SingleBackend(node.records, node.count).choose(f"db{number}", BACKENDS, ["a:1"], [], is_serving=True)
        await until(lambda: len(node.shared.active), 1000)
        tg.cancel_scope.cancel()
    assert len(writes) == 1


@pytest.mark.parametrize(
    ("failed", "unchecked", "has_one", "spare"),
    [("", "", False, "bd"), ("ac", "", False, ""), ("ac", "", True, "d"), ("abc", "", True, "b"), ("a", "c", True, "")],
)
def test_backups_are_spare_while_another_backend_serves(failed, unchecked, has_one, spare):
    backends = [*BACKENDS, Backend(address="d", port=1, is_backup=True)]
    failed, unchecked, spare = (frozenset(f"{it}:1" for it in letters) for letters in (failed, unchecked, spare))
    assert find_spare_backups(backends, failed, unchecked, has_one_backup=has_one) == Inactive(spare)
