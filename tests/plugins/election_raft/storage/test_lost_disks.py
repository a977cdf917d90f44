"""Reinstalled machines: with certificates they join again by themselves, but only on proof."""

from functools import partial
from itertools import permutations

import pytest
from attrs import evolve
from tests.simulators.raft.group import initial_cluster
from tests.simulators.raft.liveness import Liveness
from tests.simulators.raft.scenarios import Scenario
from tests.simulators.raft.simulator import World

from kubevip_election_raft._consensus.node import Node
from kubevip_election_raft._consensus.promise.holder_side import Holder
from kubevip_election_raft._consensus.state.introductions import Membership
from kubevip_election_raft._consensus.state.lost_disks import SILENCE_SECONDS
from kubevip_election_raft._consensus.values.entries import NO_DISK, Grant, MemberRecord, Process
from kubevip_election_raft._consensus.values.messages import Introduction, PromiseResponse
from kubevip_election_raft._consensus.values.ready import Failover
from kubevip_election_raft._consensus.values.timing import QUICK
from kubevip_election_raft._report.cluster_records import ClusterRecords
from kubevip_election_raft._report.notices import describe_others
from kubevip_election_raft._report.remedies import describe_lost_quorum, describe_other_disks
from kubevip_election_raft._wire.death_notices import SecretHashes, hash_secret
from kubevip_election_raft._wire.goodbye import MAGIC, SECRET_BYTES

pytestmark = pytest.mark.computing

#: The silence of the former member, and two reviews of the leader.
REJOIN_SECONDS = SILENCE_SECONDS + 2.5


class Site(World):
    """A cluster on a good network, which only the test disturbs."""

    def __init__(self, members=3, *, has_certificates=True, late=()):
        scenario = Scenario(members=members, loss=0.0, duplication=0.0, slow=0.0, skew=0.0, groups=1, disk=(0.001,))
        super().__init__(0, scenario=scenario)
        self.has_certificates = has_certificates
        self.has_good_network = True
        for machine in self.machines.values():
            if machine.name not in late:
                self.start(machine)
        self.wait(1.0)

    def __getitem__(self, name):
        return self.machines[name].node

    def wait(self, seconds):
        self.play(self.now + seconds)

    def reinstall(self, *names):
        if len(names) > len(self.machines) // 2:
            self.obsolete_disks |= {machine.disk_id for machine in self.machines.values()}
            self._forget_log()
        for name in names:
            self._lose_state(self.machines[name])

    def disk_of(self, name):
        return next(record.disk_id for record in self["n1"].records if record.name == name)

    def lead(self, name):
        while self[name].raft.leader is None:
            for machine in self.machines.values():
                self._stand(machine) if machine.name == name else self._resign(machine)
            self.wait(0.3)

    def advice(self, name):
        return describe_lost_quorum(self[name], self.machines[name].local(self.now))

    def notices(self, name):
        return list(describe_others(self[name], self.machines[name].local(self.now)))


@pytest.mark.quick
def test_reinstalled_member_joins_and_holds_by_itself():
    site = Site()
    for _ in range(3):  # its incarnations go up
        site._die(site.machines["n3"])
        site.wait(1.0)
    Liveness(site).try_each_member()
    site.reinstall("n3")
    site.wait(SILENCE_SECONDS - 0.2)
    assert site["n3"].roster.membership is Membership.REPLACED
    assert site.notices("n1") == [
        "n3 lost its disk, or is new hardware. It joins again by itself, if the others have a quorum"
    ]
    site.wait(REJOIN_SECONDS - SILENCE_SECONDS)
    assert site.disk_of("n3") == site.machines["n3"].disk_id
    assert site.notices("n1") == []
    Liveness(site).try_each_member()
    Liveness(site).power_off_a_holder()


def test_member_without_a_certificate_waits_for_the_command():
    site = Site(has_certificates=False)
    before = site.disk_of("n3")
    site.reinstall("n3")
    site.wait(2 * REJOIN_SECONDS)
    assert site.disk_of("n3") == before


def test_leader_waits_until_the_longest_promise_is_over():
    site = Site()
    Liveness(site).try_each_member()
    site.do(site.machines["n3"], lambda node, now: node.lengthen(10.0, now))
    site.wait(0.2)
    before = site.disk_of("n3")
    site.reinstall("n3")
    site.wait(9.5)
    assert site.disk_of("n3") == before
    Liveness(site).try_each_member()


def test_promise_of_a_past_upgrade_delays_no_replacement():
    site = Site()
    site.lead("n1")
    Liveness(site).try_each_member()
    for seconds in (10.0, 0.0):
        site.do(site.machines["n3"], lambda node, now, seconds=seconds: node.lengthen(seconds, now))
        site.wait(0.2)
    site.wait(21.0)
    site.reinstall("n3")
    site.wait(REJOIN_SECONDS)
    assert site["n1"].raft.leader is not None
    assert site.disk_of("n3") == site.machines["n3"].disk_id


def test_next_leader_completes_an_interrupted_replacement():
    site = Site()
    site.lead("n1")
    site.reinstall("n3")
    Liveness(site).wait_for(lambda: site.disk_of("n3") == NO_DISK, "n3 keeps its disk")
    site.wait(0.1)
    assert site["n1"].members == ("n1", "n2", "n3")
    site._resign(site.machines["n1"])
    Liveness(site).try_each_member()


def test_leader_waits_for_all_leases_between_its_two_steps():
    site = Site()
    site.lead("n1")
    (holder,) = (machine for machine in site.machines.values() if site.holds(machine, "g1"))
    site.do(holder, lambda node, now: node.lengthen(10.0, now))
    site.wait(0.2)
    lost = "n2" if holder.name == "n3" else "n3"
    site.reinstall(lost)
    site.wait(10.0 + REJOIN_SECONDS)
    assert site.disk_of(lost) == NO_DISK
    site.wait(10.0)
    assert site.disk_of(lost) == site.machines[lost].disk_id


def test_machine_with_the_log_of_another_cluster_gets_no_vote():
    site = Site()
    site.lead("n1")
    before = site.disk_of("n3")
    site.crash(site.machines["n3"])
    founder = Process(name="n3", incarnation=1, disk_id=4711)
    introduction = Introduction(members=(MemberRecord(name="n3", disk_id=founder.disk_id),))
    for _ in range(10):
        site.do(site.machines["n1"], lambda node, now: node.meet(founder, introduction, now))
        site.wait(1.0)
    assert site.disk_of("n3") == before


def test_second_machine_of_a_name_never_gets_its_vote():
    site = Site()
    site.lead("n1")
    before = site.disk_of("n3")
    twin = Process(name="n3", incarnation=1, disk_id=4711)
    for _ in range(10):
        for machine in (site.machines["n1"], site.machines["n2"]):
            site.do(machine, lambda node, now: node.meet(twin, Introduction(has_state=False), now))
        site.wait(1.0)
    assert site.disk_of("n3") == before
    for name in ("n1", "n2"):
        (notice,) = site.notices(name)
        assert notice.startswith("a second machine uses the name n3")
    site.wait(6.0)
    assert site.notices("n1") == []


def test_new_member_reads_a_log_that_names_lost_disks():
    """The first entries that it gets name the leader with the disk that the leader has lost."""
    site = Site()
    for _ in range(15):
        Liveness(site).try_each_member()
    site.reinstall("n2")
    site.wait(REJOIN_SECONDS)
    site.lead("n2")
    site.reinstall("n3")
    Liveness(site).try_each_member()
    assert site["n2"].raft.leader is not None


@pytest.mark.parametrize(("members", "lost"), [(2, "n2"), (3, "n2 n3"), (4, "n3 n4"), (5, "n3 n4 n5")])
def test_cluster_forms_again_when_most_disks_are_lost(members, lost):
    site = Site(members)
    site.obsolete_disks |= {machine.disk_id for machine in site.machines.values()}
    site._forget_log()
    site.reinstall(*lost.split())
    site.wait(2.0)
    assert "It forms again by itself" in site.advice("n1")
    site.wait(2 * SILENCE_SECONDS)
    Liveness(site).try_each_member()
    assert site.advice("n1") == ""


def test_survivor_joins_a_cluster_that_formed_without_it():
    site = Site()
    site.crash(site.machines["n1"])
    site.reinstall("n2", "n3")
    site.wait(2.0)
    site.start(site.machines["n1"])
    leader = site["n2"].state.leader
    site.wait(2 * SILENCE_SECONDS)
    assert site["n1"].state.leader == leader
    Liveness(site).try_each_member()


def test_survivor_follows_no_new_disk_of_a_late_member():
    """The first list of voters has no disk id for n2, so only the greeting keeps the new n2 from leading n1."""
    site = Site(late=["n2"])
    site.start(site.machines["n2"])
    Liveness(site).try_each_member()
    before = site.machines["n1"].disk_id
    site.crash(site.machines["n1"])
    site.reinstall("n2", "n3")
    site.wait(2.0)
    site.lead("n2")
    site.start(site.machines["n1"])
    site.wait(2 * SILENCE_SECONDS)
    assert site.machines["n1"].disk_id != before
    Liveness(site).try_each_member()


def return_to_other_cluster(leader, *, has_certificates):
    """Let n2, which n1 has never heard, bootstrap a cluster with the reinstalled n3. Then start n1 again."""
    site = Site(late=["n2"], has_certificates=has_certificates)
    site.crash(site.machines["n1"])
    site.reinstall("n2", "n3")
    site.wait(2.0)
    site.lead(leader)
    site.start(site.machines["n1"])
    for one, other in permutations(site.machines.values(), 2):  # on a connection, no message overtakes the greeting
        site._meet(other, one.node.process, site._introduction(one, other))
    return site


@pytest.mark.parametrize("leader", ["n2", "n3"])
def test_survivor_joins_an_unheard_founder_without_its_log(leader):
    site = return_to_other_cluster(leader, has_certificates=True)
    before = {name: machine.disk_id for name, machine in site.machines.items()}
    site.wait(2 * SILENCE_SECONDS)
    assert [name for name, machine in site.machines.items() if machine.disk_id != before[name]] == ["n1"]
    Liveness(site).try_each_member()


def test_survivor_refuses_an_unheard_founder_if_insecure():
    site = return_to_other_cluster("n2", has_certificates=False)
    site.wait(2 * SILENCE_SECONDS)
    assert site["n1"].state.leader is None
    assert site["n1"].lost_disks.list_in_other_cluster() == ["n2", "n3"]
    assert site["n2"].lost_disks.list_in_other_cluster() == ["n1"]
    site.reinstall("n1")
    Liveness(site).try_each_member()


def test_only_a_cluster_with_a_quorum_advises_a_reset():
    site = return_to_other_cluster("n2", has_certificates=False)
    site.wait(SILENCE_SECONDS)
    assert "raft/state" in next(describe_other_disks(site["n2"], site.now))
    site.crash(site.machines["n3"])
    site.wait(SILENCE_SECONDS)
    assert "raft/state" not in next(describe_other_disks(site["n2"], site.now))


def test_survivor_follows_a_member_that_joined_meanwhile():
    site = Site(5, late=["n2"])
    before = site.machines["n1"].disk_id
    site.crash(site.machines["n1"])
    site.start(site.machines["n2"])
    site.wait(2.0)
    site.reinstall("n3")
    site.wait(REJOIN_SECONDS)
    site.lead("n2")
    site.start(site.machines["n1"])
    Liveness(site).try_each_member()
    assert site.machines["n1"].disk_id == before


def test_survivor_keeps_its_state_while_a_member_is_absent():
    site = Site(5)
    before = site.machines["n1"].disk_id
    site.crash(site.machines["n2"])
    site.reinstall("n3", "n4", "n5")
    site.wait(3 * SILENCE_SECONDS)
    assert site.machines["n1"].disk_id == before
    assert site.advice("n1").endswith("on n1, run `kubevip raft recover --keep n1` there, and start it again")


def test_survivor_keeps_its_state_when_the_files_differ():
    site = Site()
    before = site.machines["n1"].disk_id
    introductions = site["n1"].roster.introductions
    introductions.listed = tuple(evolve(record, port=1) for record in introductions.listed)
    site.reinstall("n2", "n3")
    site.wait(3 * SILENCE_SECONDS)
    assert site.machines["n1"].disk_id == before


def test_survivor_keeps_its_state_when_the_files_omit_a_voter():
    site = Site(4)
    before = site.machines["n1"].disk_id
    initial = initial_cluster(("n1", "n2", "n3"), asks=True)
    site._options_of = lambda machine: {"initial": initial}
    site["n1"].roster.introductions.listed = initial.voters
    site.crash(site.machines["n4"])
    site.reinstall("n2", "n3")
    site.wait(3 * SILENCE_SECONDS)
    assert site.machines["n1"].disk_id == before


@pytest.mark.parametrize("asked", ["n1", "n2"])
def test_every_member_names_recover_without_certificates(asked):
    site = Site(has_certificates=False)
    site.reinstall("n2", "n3")
    site.wait(3 * SILENCE_SECONDS)
    assert site.advice(asked) == (
        "the cluster has no quorum, because the disks of n2 and n3 are lost. "
        "To recover it, stop kubevip on n1, run `kubevip raft recover --keep n1` there, and start it again"
    )
    assert site.notices(asked) == []


@pytest.mark.parametrize("asked", ["n1", "n2"])
def test_members_name_the_absent_one_that_a_quorum_needs(asked):
    site = Site()
    site.crash(site.machines["n3"])
    site.reinstall("n2")
    site.wait(2 * SILENCE_SECONDS)
    assert site.advice(asked) == (
        "the cluster has no quorum without n3. If n3 cannot come back and will stay off: "
        "stop kubevip on n1, run `kubevip raft recover --keep n1` there, and start it again"
    )


def test_survivor_is_told_to_join_without_certificates():
    site = Site(has_certificates=False)
    survivor = site.machines["n1"]
    site.crash(survivor)
    site.reinstall("n2", "n3")
    site.wait(2.0)
    site.start(survivor)
    site.wait(2.0)
    assert site.advice("n1").startswith("n2 and n3 have formed a new cluster. To let n1 join, stop kubevip there")
    site.reinstall("n1")
    Liveness(site).try_each_member()


def test_holder_ignores_the_answer_to_another_disk():
    holder = Holder(Process(name="n1", incarnation=1, disk_id=7), QUICK)
    holder.set_voters(["n2"], 0, 0.0)
    failover = Failover(why="first", silent_since=None, stood_at=0.0)
    holder.place(["g"], Grant(term=1, index=1), failover, is_committed=True, now=0.0)
    answer = partial(PromiseResponse, round=holder.ask(0.0).round, incarnation=1)
    holder.answer("n2", answer(disk_id=8), 0.0)
    assert not holder.holdings
    holder.answer("n2", answer(disk_id=7), 0.0)
    assert list(holder.holdings) == ["g"]


def test_holder_counts_no_promise_of_a_disk_not_agreed_on():
    site = Site()
    site.lead("n1")
    Liveness(site).try_each_member()
    node: Node = site["n3"]
    before = dict(node.leases.holder._replies.newest)
    now = site.machines["n3"].local(site.now)
    answer = PromiseResponse(round=node.leases.holder.ask(now).round, incarnation=node.process.incarnation)
    node.leases.on_response(evolve(site["n2"].process, disk_id=4711), answer, now)
    assert node.leases.holder._replies.newest == before


def test_goodbye_of_a_reinstalled_member_is_believed():
    hashes = SecretHashes()
    secret = bytes(SECRET_BYTES)
    new = Process(name="n2", incarnation=1, disk_id=2)
    hashes.learn(Process(name="n2", incarnation=9, disk_id=1), hash_secret(b"before"))
    hashes.learn(new, hash_secret(secret))
    assert hashes.dead(MAGIC + secret) == new


@pytest.mark.parametrize("is_in_kubernetes", [False, True])
def test_member_names_no_recovery_while_another_one_runs(is_in_kubernetes):
    site = Site()
    site.crash(site.machines["n2"])
    site.crash(site.machines["n3"])
    site.wait(2 * SILENCE_SECONDS)
    assert "raft recover" in site.advice("n1")
    now = site.machines["n1"].local(site.now)
    advice = describe_lost_quorum(site["n1"], now, is_in_kubernetes=is_in_kubernetes, answering=["n3"])
    assert advice.startswith("this member has no quorum, although kubevip runs on n3. Check the firewalls")


def test_history_records_a_bootstrap_and_a_replaced_member():
    site = Site()
    rows = []
    records = ClusterRecords(site["n1"], rows.append)
    Liveness(site).try_each_member()
    records.update()
    site.reinstall("n3")
    for _ in range(round(100 * REJOIN_SECONDS)):  # so that each step of the replacement is seen
        site.wait(0.01)
        records.update()
    assert [(row.cause, row.member) for row in rows] == [("bootstrapped", "n1"), ("replaced", "n3")]
