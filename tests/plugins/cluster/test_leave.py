"""`kubevip leave` against three members, and what a removed machine may still do."""

from contextlib import suppress

import pytest
from tests.plugins.cluster.loopback import HEARS_N3, SITE, VIP, Machine, shake_hands, with_tls
from tests.support.certificates import Authority

from kubevip.cli import survey
from kubevip.errors import KubevipError
from kubevip_cluster._channel.client import RefusedError
from kubevip_cluster._commands.token import make_token
from kubevip_cluster._setup import service
from kubevip_cluster._setup.installation import SetupError
from kubevip_election_raft._tls.channel import ChannelError
from kubevip_election_raft._tls.keyring import Keyring


def refuse(machine, *words):
    with pytest.raises(SetupError):
        machine.run("leave", *words)
    assert_untouched(machine)


def assert_untouched(machine):
    assert (bool(machine.member), machine.pki.exists(), len(machine.cluster.voters)) == (True, True, 3)


def test_leave_removes_all_that_apply_has_brought(machines):
    n1, _, n3 = machines
    original = Authority(n1.etc).issue(VIP)
    for text in with_tls(original), SITE, SITE + "# the file is in neither version now":
        n1.apply(text)
    n3.run("leave")
    assert [path.name for path in n3.home.rglob("*") if path.is_file()] == ["config.yaml.old"]
    assert list(n1.cluster.voters) == ["n1", "n2"]


def test_leave_keeps_and_names_the_users_original(machines, capsys):
    original = Authority(machines[0].etc).issue(VIP)
    machines[0].apply(with_tls(original))
    capsys.readouterr()
    machines[0].run("leave")
    assert original.exists()
    assert str(original) in capsys.readouterr().out


def test_leave_deletes_only_the_automatic_certificates(machines):
    state = machines[2].home
    own = state / "certificates/shop.pem"
    for file in own, state / "automatic-certificates/blog.pem":
        file.parent.mkdir(exist_ok=True)
        file.write_text("a key")
    machines[2].run("leave")
    assert list(state.rglob("*.pem")) == [own]


@pytest.mark.parametrize(
    "shown",
    [
        {"groups": [{"name": "web", "fitness": 0}]},
        {"groups": [{"name": "web", "is_witness": True}]},
        {"vips": [{"address": VIP, "group": "web", "health": {"level": "failed"}}]},
        {"vips": []},
    ],
)
def test_holder_stays_when_nobody_can_take_over(machines, shown):
    n1, n2, n3 = machines
    n2.shown = n3.shown = {1: shown}
    refuse(n1)
    n3.run("leave")
    n1.run("leave", "--force")
    assert list(n1.cluster.voters) == ["n2"]


def test_member_stays_when_the_quorum_needs_it(machines):
    machines[2].stop()
    refuse(machines[1])


def test_last_member_stays_even_without_an_address(machines):
    machines[0].run("leave")
    machines[1].run("leave")
    with pytest.raises(SetupError):
        machines[2].run("leave")


def test_dry_run_removes_nobody(machines):
    machines[0].run("leave", "--dry-run")
    machines[2].stop()
    machines[0].run("leave", "--lost", "n3", "--dry-run")
    assert_untouched(machines[0])


def test_machine_that_was_set_up_by_hand_keeps_its_files(machines):
    (machines[1].etc / "role").unlink()
    machines[1].run("leave", "--force")
    assert_untouched(machines[1])


def test_nobody_joins_under_the_name_of_a_running_member(machines):
    n1, _, n3 = machines
    with pytest.raises(RefusedError):
        n3.ask(n1, "join", {"name": "n2", "token": make_token(survey(n1.options)).write()})


def test_copy_leaves_without_removing_the_original(machines):
    copy = Machine(machines[1].cluster, "n2", "127.0.0.22")
    copy.start()
    copy.run("leave")
    assert not copy.pki.exists()
    assert_untouched(machines[1])


@pytest.mark.parametrize("words", [["n2", "--force"], ["n1", "--force"], ["n9"]])
def test_running_or_unknown_member_is_not_lost(machines, words):
    refuse(machines[0], "--lost", *words)


def test_member_is_not_shut_out_if_the_election_keeps_it(machines):
    n1, n2, n3 = machines
    n1.refused = n2.refused = {"remove"}
    n3.stop()
    refuse(n1, "--lost", "n3")
    assert n3.ask(n1, "fetch")


def test_member_without_an_open_election_removes_nobody(machines):
    n1, n2, n3 = machines
    n2.compare()
    n1.refused = {"remove"}
    n2.shown = {1: {"elections": [{"name": "raft", "provider": "raft", "state": "failed"}]}}
    n3.stop()
    refuse(n1, "--lost", "n3")
    assert n3.ask(n1, "fetch")


def test_unsaved_removal_is_reported_and_saved_later(machines, capsys):
    n1, n2, n3 = machines
    file = n2.pki / "removed.json"
    file.mkdir()
    n3.stop()
    n1.run("leave", "--lost", "n3")
    assert str(file) in capsys.readouterr().out
    assert n2.problems == ["cluster-removal-unsaved"]
    file.rmdir()
    n2.compare()
    assert (n2.problems, file.is_file()) == ([], True)


@pytest.fixture
def removed(machines):
    """n3, which runs again after `leave --lost`. n2 was off at that time."""
    n1, n2, n3 = machines
    n2.stop()
    n3.stop()
    n1.run("leave", "--lost", "n3")
    n2.start()
    n2.compare()
    n3.start()
    return n3


def test_removed_machine_is_refused_even_after_a_restart(machines, removed):
    machines[0].stop()
    machines[0].start()
    for member in machines[:2]:
        removed.ask(member, "removals", {"n3": {"changes": 9, "is_removed": False}})
        for verb in "fetch", "lock", "status", "leave":
            with pytest.raises(RefusedError):
                removed.ask(member, verb)
        member.keyring.refresh()
        for keyring in member.keyring, Keyring.load(member.pki, member.name):
            with pytest.raises(ChannelError):
                shake_hands(keyring, removed.keyring)
    removed.compare()
    removed.ask(removed, "rejoin", {"name": "n3", "token": make_token(survey(removed.options)).write()})
    assert removed.problems == ["cluster-removed"]
    assert removed.is_drained


def test_removed_machine_gets_no_version_if_still_listed(machines, removed):
    removed.cluster.voters["n3"] = removed  # a leader of an earlier release has admitted it
    machines[0].apply(SITE)
    assert removed.version == 1


def test_member_that_the_election_hears_is_not_lost(machines):
    machines[2].stop()
    machines[0].shown = {1: HEARS_N3}
    refuse(machines[0], "--lost", "n3")


def test_token_from_before_a_removal_admits_only_others(machines):
    n1, n2, n3 = machines
    token = make_token(survey(n1.options)).write()
    n3.stop()
    n1.run("leave", "--lost", "n3")
    assert n3.ask(n2, "join", {"name": "n4", "token": token})
    assert n3.ask(n2, "rejoin", {"name": "n3", "token": token})["refusal"]
    with pytest.raises(RefusedError):
        n3.ask(n2, "join", {"name": "n3", "token": token})


def test_leave_keeps_and_names_a_file_of_unknown_origin(machines, capsys):
    n1 = machines[0]
    original = Authority(n1.etc).issue(VIP)
    n1.apply(with_tls(original))
    (n1.home / "cluster/written.json").unlink(missing_ok=True)  # 0.4.0 has installed the version
    capsys.readouterr()
    n1.run("leave")
    assert original.exists()
    assert str(original) in capsys.readouterr().out


def test_leave_keeps_an_original_that_previous_has_restored(machines):
    n1, n2, _ = machines
    original = Authority(n1.etc).issue(VIP)
    n1.apply(with_tls(original))
    original.write_text(original.read_text() + "renewed\n")
    n1.run("apply")
    n1.run("apply", "--previous")
    n2.run("leave")
    n1.run("leave")
    assert (original.exists(), (n2.etc / original.name).exists()) == (True, False)


def test_force_shuts_out_a_name_that_is_not_listed(machines):
    n1, n2, n3 = machines
    del n1.cluster.voters["n3"]
    n1.run("leave", "--lost", "n3", "--force")
    with pytest.raises(RefusedError):
        n3.ask(n2, "fetch")


@pytest.mark.parametrize("verb", ["join", "rejoin"])
def test_only_a_valid_token_lets_the_name_in_again(machines, removed, verb):
    n1, n2, _ = machines
    found = survey(n1.options)
    removed.compare()
    with suppress(RefusedError):
        removed.ask(n1, verb, {"name": "n3", "token": make_token(found, -10).write()})
    request = {"name": "n3", "token": make_token(found).write()}
    removed.ask(n1, "join", {**request, "sends_rejoin": True})
    with pytest.raises(RefusedError):
        removed.ask(n1, "fetch")

    removed.ask(n1, verb, request)
    assert removed.ask(n2, "fetch")
    removed.compare()  # it sends its older list
    assert removed.problems == []
    assert not removed.is_drained
    shake_hands(Keyring.load(n2.pki, "n2"), removed.keyring)


def test_member_learns_of_a_join_from_the_machine_itself(machines, removed):
    n1, n2, _ = machines
    n2.stop()
    removed.ask(n1, "rejoin", {"name": "n3", "token": make_token(survey(n1.options)).write()})
    removed.compare()
    n1.stop()
    n2.start()
    removed.compare()
    assert removed.ask(n2, "fetch")


def test_removed_machine_joins_when_the_address_is_down(machines, removed, monkeypatch):
    n1 = machines[0]
    monkeypatch.setattr(service, "start", lambda *_, is_wanted: False)
    removed.compare()
    removed.run("join", "127.0.0.75", "--port", n1.cluster.port, "--token", make_token(survey(n1.options)).write())
    assert removed.ask(n1, "fetch")


def test_removed_machine_joins_with_the_files_that_it_has(machines, removed, monkeypatch):
    n1 = machines[0]
    monkeypatch.setattr(service, "start", lambda *_, is_wanted: False)
    command = ["join", n1.address, "--port", n1.cluster.port, "--token"]
    with pytest.raises(KubevipError):
        removed.run(*command, make_token(survey(n1.options), -10).write())
    removed.run(*command, make_token(survey(n1.options)).write())
    assert removed.ask(n1, "fetch")
