"""The agent `k8s-group` keeps the lease of a pair. The test plays the election."""

from contextlib import asynccontextmanager

import pytest
from anyio import current_time, sleep
from attrs import evolve
from tests.plugins.source_k8s.group_rig import (
    Election,
    Node,
    make_cluster,
    record,
    running,
    write_files_without_threads,
)

from kubevip_k8s.testing import Delay, Drop, Fail, Stall
from kubevip_source_k8s._group.rules.api_lease import ABSENCE_SECONDS, CONTACT_SECONDS, LEASE_SECONDS, LeaseWatch
from kubevip_source_k8s._group.rules.epoch import EpochRules
from kubevip_source_k8s._group.rules.record import EpochRecord, MemberReport, Nodes

pytestmark = [pytest.mark.anyio, pytest.mark.virtual_time]


BOTH = frozenset({"n1", "n2"})
PAIR = EpochRecord(index=7, voters=BOTH, leased=BOTH, promise_seconds=0.2)
NODES = Nodes(names=BOTH | {"n3"})


@pytest.fixture
def cluster(monkeypatch):
    write_files_without_threads(monkeypatch)
    return make_cluster()


class Voter(Node):
    def report(self, **fields):
        Election(self).report(**{"has_leader": True, "is_leader": True, "voters": [*BOTH], **fields})

    @property
    def published(self):
        return self.shared(str(self.folder / "group.json")).value


@asynccontextmanager
async def leased_voter(cluster, directory):
    node = Voter(cluster, directory, "n1")
    async with running(node):
        node.report(hears_peer=True)
        await sleep(2.5)
        assert record(cluster).leased == {"n1"}
        yield node


def is_for_secret(request):
    return "/secrets/" in request.path


def is_write(request):
    return is_for_secret(request) and request.method == "PATCH"


@pytest.mark.parametrize("fault", [Stall(), Drop(), Fail(status=429, retry_after_seconds=1)])
@pytest.mark.parametrize("when", [is_for_secret, is_write])
async def test_lease_outlasts_one_failed_request(cluster, tmp_path, fault, when):
    async with leased_voter(cluster, tmp_path) as node:
        node.report(needs_renewal=True)
        await sleep(0.1)
        cluster.fail(fault, when=when, times=1)
        for _ in range(60):
            await sleep(0.1)
            assert node.published["lease_until"] > current_time()


@pytest.mark.parametrize("status", [429, 503])
async def test_renewal_waits_for_retry_after(cluster, tmp_path, status):
    async with leased_voter(cluster, tmp_path) as node:
        cluster.fail(Fail(status=status, retry_after_seconds=5), when=is_for_secret, times=1)
        node.report(needs_renewal=True)
        await sleep(4.9)
        assert not record(cluster).renewals
        await sleep(0.5)
        assert record(cluster).renewals


@pytest.mark.parametrize("news", [{"needs_renewal": True}, {"departed": "n2", "departure_revision": 99}])
async def test_hanging_request_does_not_cost_the_lease(cluster, tmp_path, news):
    async with leased_voter(cluster, tmp_path) as node:
        cluster.fail(Stall(), when=is_for_secret, times=1)
        await sleep(2)
        node.report(**news)
        await sleep(0.1)
        assert node.published["lease_until"] > current_time() or not node.published.get("needs_lease")


async def test_lease_lasts_although_each_write_is_slow(cluster, tmp_path):
    async with leased_voter(cluster, tmp_path) as node:
        cluster.fail(Delay(seconds=1.3), when=is_write, times=1000)
        node.report(needs_renewal=True)
        await sleep(1.5)
        for _ in range(100):
            await sleep(0.1)
            assert node.published["lease_until"] > current_time()


async def test_slow_api_server_records_the_absence(cluster, tmp_path):
    async with leased_voter(cluster, tmp_path) as node:
        cluster.fail(Delay(seconds=2), when=is_for_secret, times=1000)
        node.report(needs_renewal=True)
        await sleep(ABSENCE_SECONDS + 10)
        assert not node.published.get("needs_lease")


async def test_lease_counts_from_the_sending_and_allows_for_drift(cluster, tmp_path):
    async with leased_voter(cluster, tmp_path) as node:
        cluster.fail(Delay(seconds=0.8), when=is_write, times=1)
        sent_at = current_time()
        node.report(needs_renewal=True)
        await sleep(0.9)
        assert 0 < node.published["lease_until"] - sent_at < 0.85 * LEASE_SECONDS
        assert node.published["contact_seconds"] < 0.85 * CONTACT_SECONDS


async def test_only_the_partners_departure_ends_the_lease(cluster, tmp_path):
    async with leased_voter(cluster, tmp_path) as node:
        node.report(departed="n3", departure_revision=99)
        await sleep(1)
        assert node.published["needs_lease"]


async def test_lease_is_not_stated_for_an_unsaved_partner(cluster, tmp_path):
    async with leased_voter(cluster, tmp_path) as node:
        cluster.fail(Drop(is_carried_out=True), when=is_write, times=1)
        node.report(hears_peer=True, voters=["n1", "n3"], voters_index=8)
        await sleep(0.1)
        assert (node.file["partner"], record(cluster).voters, record(cluster).leased) == ("n2", {"n1", "n3"}, set())


async def test_lease_ends_only_after_a_write(cluster, tmp_path):
    """The write that states the lease may still be on its way."""
    node = Voter(cluster, tmp_path, "n1")
    async with running(node):
        node.report(hears_peer=True)
        await sleep(0.1)
        cluster.fail(Stall(), when=is_write, times=1000)
        node.report(needs_renewal=True)
        await sleep(ABSENCE_SECONDS + 20)
        assert (record(cluster).leased, node.file["needs_lease"]) == (set(), True)


async def test_note_is_erased_only_after_a_write(cluster, tmp_path):
    """The partner's write of its lease may still be on its way."""
    async with leased_voter(cluster, tmp_path) as node:
        node.report(hears_peer=True, is_leaving=True)
        await sleep(5)
    assert "epoch" not in node.file
    revision = record(cluster).revision
    async with running(Node(cluster, tmp_path, "n1")):
        assert (node.file["epoch"], record(cluster).revision) == (0, revision + 1)


def test_new_partner_does_not_inherit_a_lease():
    voters = frozenset({"n1", "n3"})
    member = MemberReport(index=8, voters=voters, has_leader=True, is_voter=True)
    after = EpochRules("n3", 0.0).decide(PAIR, member, NODES, is_suspended=False, now=1.0, chance=0.0).record
    assert (after.voters, after.leased) == (voters, set())


def test_lease_expires_a_full_term_after_its_renewal_is_seen():
    watch = LeaseWatch("n2")
    watch.observe(PAIR, NODES, 0.0)
    watch.observe(evolve(PAIR, renewals=1), NODES, 10.0)
    assert [watch.list_expired(PAIR, 10.0 + LEASE_SECONDS + offset) for offset in (-0.1, 0)] == [set(), {"n1"}]


def test_partner_stops_and_waits_out_the_last_contact():
    rules = EpochRules("n2", 0.0)

    def decide(record, now):
        return rules.decide(record, MemberReport(), NODES, is_suspended=False, now=now, chance=0.0)

    decide(PAIR, 0.0)
    assert decide(PAIR, 10.0).is_suspended
    started = decide(evolve(PAIR, stopped=frozenset({"n2"})), 11.0).record
    assert started.is_founded_by("n2")
    assert started.promise_seconds == PAIR.promise_seconds + CONTACT_SECONDS
