"""Agents in one process, with real disks. Only the CA, the wall clock and the channel are replaced."""

import json
import os
import shutil
import time
from contextlib import asynccontextmanager

import pytest
from anyio import Event, create_task_group, from_thread, sleep_forever
from attrs import evolve
from tests.support.acme_records import damage, issue
from tests.support.certificates import Authority
from tests.support.waiting import until

from kubevip.control import REQUEST_LIMIT
from kubevip.errors import ControlError
from kubevip.testing import make_host
from kubevip_acme import _agent, _members, _store
from kubevip_acme._agent import AcmeAgent
from kubevip_acme._ca import CaError
from kubevip_acme._client import make_key
from kubevip_acme._config import LETS_ENCRYPT, AcmeConfig
from kubevip_acme._members import Members
from kubevip_acme._records import AT_ONCE, MAX_PEM_LENGTH, MAX_REASON_LENGTH, Record
from kubevip_acme._store import Store
from kubevip_dataplane.pem import SHARED_SELF_SIGNED

pytestmark = pytest.mark.anyio

DAY = 86400


def configure(*names, **keys):
    return AcmeConfig(names=names, accept_terms=True, group="web", **keys)


class World:
    """The CA, the clock and the channel. The CA's certificates are valid from a day ago until a day from now."""

    def __init__(self, directory):
        self.directory = directory
        self.now = time.time()  # noqa: TID251
        self.uptime = 0.0
        self.orders = []
        self.accounts = set()
        self.deactivated = set()
        self.outcomes = {}  # by name: an error, "hang", or an event to wait for
        self.agents = {}
        self.asked = []
        self.request_sizes = []

    def pass_time(self, seconds):
        self.now += seconds
        self.uptime += seconds

    async def make_account_key(self):
        return make_key()

    async def make_self_signed(self):
        return "self-signed"

    async def replace_account(self, config, old_key):
        if "" in self.outcomes:
            raise self.outcomes[""]
        self.deactivated.add(old_key)
        return make_key(), True

    async def order(self, config, account_key, name):
        self.orders.append(name)
        self.accounts.add(account_key)
        if self.outcomes.get(name) == "hang":
            await sleep_forever()
        if isinstance(self.outcomes.get(name), Event):
            await self.outcomes.pop(name).wait()
        if account_key in self.deactivated:
            raise CaError("deactivated", "the account is deactivated")
        if name in self.outcomes:
            raise self.outcomes[name]
        file = Authority(self.directory).issue(name)
        pem = file.read_text()
        file.unlink()
        return pem

    async def ask_windows(self, config, pems):
        return [None] * len(pems), 0

    def connect(self, node):
        def request(verb, args):
            self.request_sizes.append(len(json.dumps(args)))
            assert self.request_sizes[-1] < REQUEST_LIMIT - 1000
            others = {name: it for name, it in self.agents.items() if name != node}
            if args.get("node"):
                others = {args["node"]: others[args["node"]]}
            self.asked += others
            return {
                name: {"answer": from_thread.run(it.request, args["verb"], args["args"])} for name, it in others.items()
            }

        return request

    @asynccontextmanager
    async def open(self, node, config, *, is_holder=False):
        async def status():
            return {"agents": [{"name": "sites", "provider": "acme"}]}

        (self.directory / node).mkdir(exist_ok=True)
        host = evolve(make_host(self.directory / node), status=status)
        store = Store(host.state_dir, config, lambda: self.now)
        await store.load()
        members = Members(host, store)
        members._daemon.request = self.connect(node)
        agent = self.agents[node] = AcmeAgent(host, store, members, self, lambda: self.now)
        async with create_task_group() as tasks:
            tasks.start_soon(store.run)
            await members.exchange()
            await store.wait_for_disk()
            if is_holder:
                tasks.start_soon(agent.run, print)
            yield store
            await store.wait_for_disk()
            tasks.cancel_scope.cancel()
        del self.agents[node]

    def list_served(self, node):
        return sorted(it.stem for it in (self.directory / node).glob("automatic-certificates/*.pem"))

    def list_problems(self, node):
        return [(it["kind"], *it["objects"]) for it in self.agents[node].status()["problem_details"]]


@pytest.fixture
def world(tmp_path, monkeypatch):
    monkeypatch.setattr(_agent, "START_SECONDS", 0)
    monkeypatch.setattr(_agent, "MAX_SLEEP_SECONDS", 0.01)
    monkeypatch.setattr(_store, "POLL_SECONDS", 0.01)
    monkeypatch.setattr(_agent, "SELF_SIGNED_SECONDS", 0)
    monkeypatch.setattr(_agent, "REPLACE_SECONDS", 0)
    world = World(tmp_path)
    monkeypatch.setattr(_store, "monotonic", lambda: world.uptime)
    return world


async def test_failover_loses_only_the_running_order(world):
    config = configure("a.org", "b.org", "c.org")
    world.outcomes["b.org"] = "hang"
    async with world.open("n2", config), world.open("n1", config, is_holder=True) as first:
        await until(lambda: world.orders, ["a.org", "b.org"])
    world.outcomes.clear()
    async with world.open("n2", config, is_holder=True) as second:
        await until(lambda: world.list_served("n2"), ["a.org", "c.org"])
        assert world.orders == ["a.org", "b.org", "c.org"]
        world.now += 121
        await until(lambda: world.list_served("n2"), ["a.org", "b.org", "c.org"])
    assert second.get("") == first.get("")


async def test_anycast_holders_order_each_name_once(world):
    config = configure("a.org", "b.org", "c.org")
    async with world.open("n1", config), world.open("n2", config), world.open("n3", config):
        async with create_task_group() as tasks:
            for number, agent in enumerate(world.agents.values()):
                agent._clock = lambda number=number: world.now + number / 1000  # no two clocks are the same
                tasks.start_soon(agent.run, print)
            await until(lambda: [len(world.list_served(node)) for node in world.agents], [3, 3, 3])
            tasks.cancel_scope.cancel()
    assert sorted(world.orders) == ["a.org", "b.org", "c.org"]
    assert len(world.accounts) == 1


async def test_other_holder_waits_for_a_slow_order(world, monkeypatch):
    monkeypatch.setattr(_agent, "EXTEND_SECONDS", 0.01)
    world.outcomes["a.org"] = "hang"
    config = configure("a.org")
    async with world.open("n2", config) as other, world.open("n1", config, is_holder=True):
        await until(lambda: world.orders)
        world.now += 100
        await until(lambda: other.get("a.org").retry_at, world.now + 120)
        assert other.get("a.org").attempts == 1


async def test_edit_of_the_settings_retries_failed_names(world):
    world.outcomes = {"a.org": CaError("account", "refused"), "b.org": CaError("rateLimited", "too many")}
    async with world.open("n1", configure("a.org", "b.org", "c.org"), is_holder=True) as store:
        await until(lambda: world.list_served("n1"), ["c.org"])
        world.outcomes.clear()
        store.reconfigure(configure("a.org", "b.org", "c.org", email="admin@a.org"))
        await until(lambda: world.list_served("n1"), ["a.org", "c.org"])
    assert world.orders == ["a.org", "b.org", "c.org", "a.org"]


async def test_failed_renewal_keeps_the_certificate(world):
    config = configure("a.org")
    async with world.open("n2", config), world.open("n1", config, is_holder=True) as store:
        await until(lambda: world.list_served("n2"), ["a.org"])
        pem = store.get("a.org").pem
        world.outcomes["a.org"] = CaError("rateLimited", "too many", 5000)
        world.now += DAY / 2
        await until(lambda: ("acme-failed", "a.org") in world.list_problems("n2"))
        assert store.get("a.org").retry_at == world.now + 5000
    assert (world.directory / "n1/automatic-certificates/a.org.pem").read_text() == pem


async def test_agent_keeps_the_users_own_certificates(world):
    own = world.directory / "n1/certificates/a.org.pem"
    own.parent.mkdir(parents=True)
    for file in own, own.with_stem("b.org"):
        file.write_text("a key")
    async with world.open("n1", configure("a.org"), is_holder=True) as store:
        await until(lambda: store.get("a.org").pem)
    assert [it.read_text() for it in own.parent.glob("*.pem")] == ["a key", "a key"]


async def test_renew_on_a_standby_reaches_the_holder(world):
    config = configure("a.org")
    async with world.open("n2", config) as store, world.open("n1", config, is_holder=True):
        first = await until(lambda: store.get("a.org").pem)
        assert (await world.agents["n2"].request("renew", {"name": "A.org"})).keys() == {
            "expires_at",
            "reason",
            "remedy",
        }
        await until(lambda: store.get("a.org").pem != first)
        with pytest.raises(ControlError):
            await world.agents["n2"].request("renew", {"name": "b.org"})
    assert world.orders == ["a.org", "a.org"]


async def test_removed_name_is_kept_until_it_expires(world):
    async with world.open("n1", configure("a.org", "b.org"), is_holder=True) as store:
        await until(lambda: world.list_served("n1"), ["a.org", "b.org"])
        store.reconfigure(configure("a.org"))
        await until(lambda: world.list_served("n1"), ["a.org"])
    async with world.open("n1", configure("a.org", "b.org")):
        assert world.list_served("n1") == ["a.org", "b.org"]
    world.now += 2 * DAY
    async with world.open("n1", configure("a.org")):
        assert list(world.directory.glob("n1/**/*b.org*")) == []


async def test_member_that_lacks_an_edit_keeps_the_record(world):
    async with world.open("n2", configure("a.org")) as standby:
        async with world.open("n1", configure("a.org", "b.org"), is_holder=True):
            await until(lambda: standby.get("b.org").pem)
        await until(lambda: world.list_served("n2"), ["a.org"])
        standby.reconfigure(configure("a.org", "b.org"))
        await until(lambda: world.list_served("n2"), ["a.org", "b.org"])


@pytest.mark.parametrize(
    ("names", "differs"),
    [(["a.org"], True), (["a.org", "c.org"], True), (["a.org", "b.org", "c.org"], True), (["B.org", "a.org"], False)],
)
async def test_member_with_other_names_is_reported_after_a_while(world, monkeypatch, names, differs):
    config = configure("a.org", "b.org")

    async def is_reported(after_seconds):
        monkeypatch.setattr(_members, "current_time", lambda: after_seconds)
        await world.agents["n1"]._members.exchange()
        return ("acme-differs", "n2") in world.list_problems("n1")

    async with world.open("n1", config), world.open("n2", configure(*names)) as second:
        assert not await is_reported(0)
        assert not await is_reported(1)  # an edit may be under way
        assert await is_reported(10) is differs
        second.reconfigure(config)
        assert not await is_reported(20)
        second.reconfigure(configure(*names))
        assert not await is_reported(30)


async def test_member_without_the_agent_is_reported_unless_it_is_unreachable(world, monkeypatch):
    requests = []

    def request(verb, args):
        requests.append(args)
        return {"n2": {"answer": None}, "n3": {"error": "no answer"}}

    async with world.open("n1", configure("a.org")):
        members = world.agents["n1"]._members
        members._daemon.request = request
        for now in (0, 10):
            monkeypatch.setattr(_members, "current_time", lambda now=now: now)
            await members.exchange()
        assert world.list_problems("n1") == [("acme-missing", "a.org"), ("acme-differs", "n2")]
        assert len(requests) == 2  # it has no records to fetch


async def test_report_of_other_names_ends_before_the_next_regular_exchange(world, monkeypatch):
    monkeypatch.setattr(_members, "FIRST_PAUSE_SECONDS", DAY)
    monkeypatch.setattr(_members, "DIFFERING_PAUSE_SECONDS", 0.01)
    monkeypatch.setattr(_members, "EDIT_SECONDS", 0)
    config = configure("a.org")
    async with world.open("n1", config), world.open("n2", configure("b.org")) as second, create_task_group() as tasks:
        tasks.start_soon(world.agents["n1"]._members.run)
        await until(lambda: world.list_problems("n1"), [("acme-missing", "a.org"), ("acme-differs", "n2")])
        second.reconfigure(config)
        await until(lambda: world.list_problems("n1"), [("acme-missing", "a.org")])
        tasks.cancel_scope.cancel()


async def test_damaged_record_leaves_its_certificate(world):
    async with world.open("n1", configure("a.org"), is_holder=True):
        await until(lambda: world.list_served("n1"), ["a.org"])
    (file,) = world.directory.glob("n1/automatic-certificates/acme/*a.org.json")
    file.write_text("{")
    async with world.open("n1", configure("a.org")):
        assert world.list_served("n1") == ["a.org"]


async def test_bad_disk_is_reported_and_written_later(world):
    config = configure("a.org")
    async with world.open("n2", config), world.open("n1", config) as store:
        (world.directory / "n1/automatic-certificates").write_text("in the way")
        await store.merge([Record(LETS_ENCRYPT, "a.org", "pem", world.now, world.now + DAY)])
        await until(lambda: world.list_problems("n1"), [("acme-unsaved",)])
        (world.directory / "n1/automatic-certificates").unlink()
        await until(lambda: world.list_problems("n1"), [])
        assert world.list_served("n1") == ["a.org"]


async def test_node_without_members_says_so(world):
    async with world.open("n1", configure("a.org")):
        assert world.list_problems("n1") == [("acme-missing", "a.org"), ("acme-unshared",)]


async def test_members_that_agree_send_one_short_request(world):
    records = [Record(LETS_ENCRYPT, f"s{it}.org", retry_at=world.now) for it in range(50)]
    async with world.open("n1", configure("a.org")) as first, world.open("n2", configure("a.org")) as second:
        await first.merge(records)
        await second.merge(reversed(records))
        world.request_sizes.clear()
        await world.agents["n2"]._members.exchange()
        (size,) = world.request_sizes
        assert size < 100

        await first.merge([records[7]._replace(revision=1)])
        await world.agents["n2"]._members.exchange()
        assert second.get("s7.org").revision == 1


async def test_older_records_do_not_hide_a_newer_one(world):
    old = [Record(LETS_ENCRYPT, f"s{it}.org", retry_at=world.now) for it in range(120)]
    new = [it._replace(revision=1) for it in old]
    async with world.open("n1", configure("a.org")) as first, world.open("n2", configure("a.org")) as second:
        await first.merge([*old[:-1], new[-1]])
        await second.merge([*new[:-1], old[-1]])
        await world.agents["n2"]._members.exchange()
        assert list(second.records.values()) == new


async def test_new_member_fetches_from_one_member(world):
    records = [Record(LETS_ENCRYPT, f"s{it}.org", retry_at=world.now) for it in range(50)]
    async with world.open("n1", configure("a.org")) as first, world.open("n2", configure("a.org")) as second:
        await first.merge(records)
        await second.merge(records)
        world.asked.clear()
        async with world.open("n3", configure("a.org")) as third:
            assert third.records == first.records
        assert world.asked.count("n2") == 1


async def test_restarted_node_has_one_copy_of_a_certificate(world):
    async with world.open("n1", configure("a.org"), is_holder=True):
        await until(lambda: world.list_served("n1"), ["a.org"])
    async with world.open("n1", configure("a.org")) as store:
        assert store._on_disk["a.org.pem"] is store.get("a.org").pem


@pytest.mark.computing
async def test_new_member_fetches_thousands_of_records(world, monkeypatch):
    monkeypatch.setattr(_store, "save_private_file", lambda path, text, sync: None)
    records = [Record(LETS_ENCRYPT, f"s{it}.org", retry_at=world.now) for it in range(2000)]
    async with world.open("n1", configure("a.org")) as first:
        await first.merge(records)
        async with world.open("n2", configure("a.org")) as second:
            assert second.records == first.records
            largest = issue("s0.org")._replace(reason="é" * MAX_REASON_LENGTH)
            largest = largest._replace(pem=largest.pem.ljust(MAX_PEM_LENGTH, "\n"))
            await world.agents["n2"]._publish(largest)
            assert first.get("s0.org") == largest


def store_record(world, node, record):
    (file,) = world.directory.glob(f"{node}/automatic-certificates/acme/*-{record.name}.json")
    file.write_text(json.dumps(record._asdict()))


@pytest.mark.parametrize("name", ["a.org", ""], ids=["certificate", "account"])
async def test_damaged_record_is_replaced_on_three_members(world, name):
    config = configure("a.org")
    async with world.open("n2", config) as second, world.open("n1", config, is_holder=True) as first:
        async with world.open("n3", config):
            await until(lambda: world.list_served("n3"), ["a.org"])
        good = first.get(name)
        damaged = damage(good, "key")._replace(revision=good.revision + 1)
        store_record(world, "n3", damaged)
        async with world.open("n3", config) as third:
            await world.agents["n3"]._members.exchange(damaged)  # as kubevip 0.7.0 would
            assert [it.get(name) for it in (first, second, third)] == [good] * 3
    assert world.orders == ["a.org"]
    assert damaged.pem not in [
        json.loads(it.read_text())["pem"] for it in world.directory.glob("n?/automatic-certificates/acme/*.json")
    ]


async def test_damage_that_only_the_root_could_show_renews(world):
    config = configure("a.org")
    good = issue("a.org")
    async with world.open("n2", config) as second:
        await second.merge([damage(good, "last signature")._replace(revision=1)])
        async with world.open("n1", config) as first, create_task_group() as tasks:
            await first.merge([good._replace(revision=2)])
            await first.merge_from_member([second.get("a.org")._replace(revision=3)])
            assert first.get("a.org").pem == good.pem
            tasks.start_soon(world.agents["n1"].run, print)
            await until(lambda: world.orders and first.get("a.org").pem == second.get("a.org").pem)
            tasks.cancel_scope.cancel()
    assert world.orders == ["a.org"]


@pytest.mark.parametrize("pattern", ["a.org.pem", "acme/*a.org.json"])
@pytest.mark.parametrize("fault", ["delete", "overwrite", "delete all"])
async def test_lost_or_changed_file_comes_back(world, pattern, fault):
    directory = world.directory / "n1/automatic-certificates"
    async with world.open("n1", configure("a.org")) as store:
        await store.merge([issue("a.org")])
        await store.wait_for_disk()
        (file,) = directory.glob(pattern)
        text = file.read_text()
        if fault == "delete":
            file.unlink()
        elif fault == "overwrite":
            file.write_text("other")
        else:
            shutil.rmtree(directory)
        await until(file.read_text, text, ignoring=FileNotFoundError)


@pytest.mark.parametrize(
    ("error", "seconds"),
    [
        (CaError("untrusted", "expired"), 120),
        (CaError("ca", "reset"), 120),
        (CaError("rateLimited", "wait", 600), 600),
    ],
    ids=str,
)
@pytest.mark.parametrize("holder", ["n1", "n2"], ids=["restart", "failover"])
async def test_wrong_clock_does_not_lengthen_the_delay(world, error, seconds, holder):
    config = configure("a.org")
    world.outcomes["a.org"] = error
    world.now += DAY / 4
    async with world.open("n2", config) as store, world.open("n1", config, is_holder=True):
        await until(lambda: store.get("a.org").error)
    world.outcomes.clear()
    world.now -= DAY / 4
    async with world.open(holder, config, is_holder=True):
        world.pass_time(seconds)
        await until(lambda: world.list_served(holder), ["a.org"])


async def test_holder_with_a_slower_clock_waits_for_a_running_order(world):
    config = configure("a.org")
    world.outcomes["a.org"] = "hang"
    async with world.open("n2", config), world.open("n1", config, is_holder=True):
        await until(lambda: world.orders)
        world.agents["n2"]._clock = lambda: world.now - 300
        assert world.agents["n2"]._find_next() == ("a.org", 120)


@pytest.mark.parametrize("pattern", ["a.org.pem", "acme/*a.org.json"])
@pytest.mark.parametrize("part", ["key", "last signature"])
async def test_single_node_keeps_the_copy_that_has_not_changed(world, pattern, part):
    directory = world.directory / "n1/automatic-certificates"
    good = issue("a.org")
    async with world.open("n1", configure("a.org")) as store:
        await store.merge([good])
    damaged = damage(good, part)
    (file,) = directory.glob(pattern)
    file.write_text(damaged.pem if file.suffix == ".pem" else json.dumps(damaged._asdict()))
    os.utime(file, (world.now + 60, world.now + 60))
    async with world.open("n1", configure("a.org")) as store:
        assert (directory / "a.org.pem").read_text() == good.pem
        assert part == "key" or store.get("a.org").retry_at == AT_ONCE  # a failing disk changes no file's time


async def test_holder_offers_a_self_signed_certificate_in_memory(world):
    world.outcomes["a.org"] = "hang"
    async with world.open("n1", configure("a.org"), is_holder=True):
        await until(lambda: world.orders)
        assert world.agents["n1"]._host.shared(SHARED_SELF_SIGNED).value == {"pem": "self-signed"}
    assert not any("self-signed" in it.read_text() for it in world.directory.rglob("*") if it.is_file())


async def test_new_account_reaches_a_member_that_was_off(world):
    config = configure("a.org", "b.org")
    async with world.open("n2", config) as second, world.open("n1", config, is_holder=True) as first:
        async with world.open("n3", config):
            await until(lambda: world.list_served("n3"), ["a.org", "b.org"])
        old = dict(first.records)
        for count in (4, 6):
            await world.agents["n2"].request("replace-account", {})
            await world.agents["n1"]._members.exchange()
            await until(lambda: len(world.orders) == count and second.get("b.org").retry_at is None)  # noqa: B023
        async with world.open("n3", config) as third:
            await world.agents["n1"]._members.exchange()
            assert first.records == second.records == third.records
    assert all(it.pem != old[it.key].pem and not it.error for it in third.records.values())
    assert world.accounts - world.deactivated == {third.get("").pem}


async def test_failed_replacement_keeps_the_old_account(world):
    world.outcomes[""] = CaError("unreachable", "no connection")
    async with world.open("n1", configure("a.org"), is_holder=True) as store:
        await until(lambda: world.list_served("n1"), ["a.org"])
        before = dict(store.records)
        with pytest.raises(ControlError, match="not replaced"):
            await world.agents["n1"].request("replace-account", {})
        assert store.records == before


async def test_node_without_the_old_key_replaces_no_account(world):
    async with world.open("n1", configure("a.org")) as store:
        with pytest.raises(ControlError, match="no account"):
            await world.agents["n1"].request("replace-account", {})
        assert store.records == {}


async def test_order_that_a_replacement_breaks_is_repeated(world):
    config = configure("a.org")
    world.outcomes["a.org"] = answered = Event()
    async with world.open("n2", config), world.open("n1", config, is_holder=True):
        await until(lambda: world.orders)
        await world.agents["n2"].request("replace-account", {})
        answered.set()
        await until(lambda: world.list_served("n2"), ["a.org"])
