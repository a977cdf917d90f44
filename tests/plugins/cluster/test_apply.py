"""`kubevip apply` against three members."""

import datetime
import os
import socket
from contextlib import nullcontext
from hashlib import sha256

import anyio
import pytest
import yaml
from attrs import evolve
from tests.plugins.cluster.loopback import HEARS_N3, SITE, VIP, with_tls
from tests.support.certificates import Authority
from tests.support.users import outside_user_namespace

from kubevip import Severity
from kubevip.cli import survey
from kubevip.errors import ConfigError, ControlError
from kubevip_cluster._channel.client import RefusedError
from kubevip_cluster._commands import outcome
from kubevip_cluster._commands.sessions import IncompleteError, UnchangedError
from kubevip_cluster._member.updates import Updates
from kubevip_cluster._versions.store import Store
from kubevip_daemon._config.loading import load
from kubevip_daemon._config.survey import ChangeValidator

N3_HOLDS = {"elections": [{"provider": "vrrp"}], "vips": [{"address": VIP, "holder": "127.0.0.13"}]}
NO_INTERFACE = f"{SITE}virtualIPs: [{{name: web, address: {VIP}, interface: missing0}}]\n"


def list_versions(machines):
    return [machine.version for machine in machines]


def refuse(machines, text, *words):
    before = [machine.file.read_bytes() for machine in machines]
    with pytest.raises(UnchangedError):
        machines[0].apply(text, *words)
    assert [machine.file.read_bytes() for machine in machines] == before


def read_served(machine):
    tls = yaml.safe_load(machine.file.read_text())["loadBalancers"][0]["tcp"]["tls"]
    path = machine.etc / tls["certificates"][0]["certFile"]
    assert path.is_relative_to(machine.etc)
    return path.read_bytes()


@pytest.mark.parametrize("words", [(), ("--force",)])
def test_members_keep_their_sections_and_addresses(machines, words):
    before = [yaml.safe_load(machine.file.read_text()) for machine in machines]
    machines[1].apply(SITE, *words)
    assert [yaml.safe_load(it.file.read_text()) for it in machines] == [it | yaml.safe_load(SITE) for it in before]


def test_refusal_says_that_force_would_drop_the_addresses(machines, capsys):
    settings = yaml.safe_load(machines[0].file.read_text())
    machines[1].file.write_text("mine")
    refuse(machines, yaml.safe_dump({key: settings[key] for key in ("apiVersion", "elections")}))
    assert "(virtualIPs)" in capsys.readouterr().out


def test_force_adds_nothing_to_a_file_with_elections(machines, capsys):
    settings = yaml.safe_load(machines[0].file.read_text())
    del settings["observers"]
    text = yaml.safe_dump(settings)
    machines[0].apply(text)
    assert "observers" in yaml.safe_load(machines[0].file.read_text())
    assert "--force" not in capsys.readouterr().out

    machines[1].file.write_text("mine")
    refuse(machines, text)
    assert "observers.cluster.acceptApply" in capsys.readouterr().out  # the refusal advises --force
    machines[0].apply(text, "--force")
    assert machines[0].file.read_text() == text


def test_error_has_its_line_in_the_users_file(machines):
    with pytest.raises(ConfigError) as raised:
        machines[0].apply("observers:\n  history: {}\n" + SITE.replace("port: 80", "port: x"))
    assert [(it.place.file, it.place.line) for it in raised.value.problems] == [(f"{machines[0].home}/site.yaml", 5)]


@pytest.mark.parametrize(
    ("old", "new"),
    [("  raft:", "  other:\n    type: raft"), ("roleFile", "#"), ("caKey", "#"), ("Apply: true", "Apply: false")],
)
def test_only_force_replaces_the_clusters_sections(machines, old, new):
    text = machines[0].file.read_text().replace(old, new)
    refuse(machines, text)
    machines[0].apply(text, "--force")
    assert machines[0].file.read_text() == text


def test_apply_refuses_to_leave_the_election_unused(machines):
    text = machines[0].file.read_text().replace("elections:", "elections:\n  single: {}")
    refuse(machines, text.replace("- name: web", "- name: web\n  group: g", 1) + "groups: {g: {election: single}}")


def test_unused_election_needs_force_only_once(machines):
    text = machines[0].file.read_text().replace("elections:", "elections:\n  single: {}")
    text = text.replace("- name: web", "- name: web\n  group: g", 1) + "groups: {g: {election: single}}"
    machines[0].apply(text, "--force")
    machines[0].apply(f"{text}\n# edited")
    assert [machine.version for machine in machines] == [3, 3, 3]


def test_apply_accepts_the_port_that_was_set_by_hand(machines):
    port = machines[0].endpoint.port
    machines[0].apply(machines[0].file.read_text().replace("caKey", f"port: {port}\n    caKey"))
    assert [machine.version for machine in machines] == [2, 2, 2]


def test_previous_never_returns_to_another_key(machines):
    for machine in machines:
        (machine.etc / "new.key").write_text("new")
    text = machines[0].file.read_text().replace("cluster.key", "new.key")
    refuse(machines, text)
    machines[0].apply(text, "--force")
    with pytest.raises(UnchangedError):
        machines[0].run("apply", "--previous", "--force")


def test_edit_in_place_is_not_completed_but_reported(machines, caplog):
    n1 = machines[0]
    assert survey(n1.options).problems == ()
    n1.file.write_text(SITE.replace("[web]", "all"))
    (warning,) = survey(n1.options).problems
    assert warning.severity is Severity.WARNING
    loaded = load(n1.options, n1.cluster.registry)
    ChangeValidator(options=n1.options, registry=n1.cluster.registry, node="n1")([loaded.base], loaded.file, None)
    assert str(warning) in caplog.messages
    with pytest.raises(UnchangedError):
        n1.run("apply")


def test_nobody_commits_when_one_member_refuses(machines):
    (machines[2].etc / "role").write_text("no role")
    refuse(machines, SITE, "--force")


def test_nobody_commits_when_a_member_may_not_write(machines, monkeypatch):
    monkeypatch.setattr(os, "access", lambda path, mode: path != machines[2].etc)
    refuse(machines, SITE)


def test_dry_run_and_equal_file_change_nothing(machines):
    machines[0].apply(SITE, "--dry-run")
    machines[0].run("apply")
    assert list_versions(machines) == [1, 1, 1]
    assert not machines[1].store.stage.exists()


@pytest.mark.parametrize("shown", [HEARS_N3, N3_HOLDS])
def test_apply_promises_nothing_to_a_running_member(machines, shown):
    machines[0].compare()
    machines[2].stop()
    machines[0].shown = {1: shown}
    refuse(machines, SITE)


def test_channel_does_not_move_to_a_taken_port(machines):
    with socket.create_server(("127.0.0.1", 0)) as taken:
        refuse(machines, machines[0].file.read_text().replace("caKey", f"port: {taken.getsockname()[1]}\n    caKey"))


def test_holder_of_a_pair_knows_better_than_its_backup(machines):
    vip = {"address": VIP, "group": "web"}
    machines[0].shown = {2: {"groups": [{"name": "web", "is_leading": True}], "vips": [vip]}}
    machines[1].shown = {2: {"vips": [{**vip, "holder": machines[0].address}]}}
    with pytest.raises(IncompleteError):
        machines[0].apply(SITE)


def test_minority_changes_nothing(machines):
    machines[1].stop()
    machines[2].stop()
    refuse(machines, SITE, "--force")
    with pytest.raises(ConfigError):
        machines[0].apply(machines[0].file.read_text() + "mistake: 1")


def test_second_command_stops_at_the_first_name(machines, monkeypatch):
    asked = []
    lock = Updates.lock
    with machines[1].connect(machines[0]) as ask:
        ask("lock")
        monkeypatch.setattr(Updates, "lock", lambda self, caller: asked.append(self) or lock(self, caller))
        with pytest.raises(UnchangedError):
            machines[2].apply(SITE)
    assert len(asked) == 1  # so it holds no lock that the first command needs


def test_members_with_different_first_files_need_force(machines):
    for machine in machines:
        machine.file.write_text(f"{machine.file.read_text()}# {machine.name}")
        (machine.home / "cluster/current.json").unlink()
    for machine in machines:
        machine.compare()
        assert machine.file.read_text().endswith(machine.name)
    refuse(machines, SITE)
    machines[0].apply(SITE, "--force")


def test_only_force_takes_an_address_down(machines):
    (machines[2].etc / "role").write_text("witness")
    refuse(machines, NO_INTERFACE)
    refuse(machines, NO_INTERFACE.replace("missing0", "down0"))
    machines[0].apply(NO_INTERFACE, "--force")


def test_address_that_is_down_blocks_no_change(machines):
    machines[0].shown = {number: {"vips": [{"address": VIP}]} for number in (1, 2)}
    machines[0].apply(NO_INTERFACE)
    machines[0].apply(NO_INTERFACE)
    assert list_versions(machines) == [2, 2, 2]


def test_listener_that_is_down_hides_no_other_members(machines):
    down = {"listeners": [{"on": "*:80"}]}
    machines[2].shown = {1: down, 2: down}
    machines[1].shown = {2: down}
    with pytest.raises(IncompleteError):
        machines[0].apply(SITE)


def test_repeated_apply_fails_until_its_listener_is_up(machines):
    down = {number: {"listeners": [{"on": "*:80"}]} for number in range(2, 6)}
    machines[1].shown = down
    for words in (), (), ("--force",), ():
        with pytest.raises(IncompleteError):
            machines[0].apply(SITE, *words)
    machines[0].apply(SITE, "--dry-run")
    with pytest.raises(IncompleteError):
        machines[0].apply(SITE.replace("b:80", "c:80"))  # a repair that does not help
    machines[1].shown = {}
    machines[0].apply(SITE)
    machines[1].shown = down  # a later fault, which the version has not caused
    machines[0].apply(SITE)


@pytest.mark.parametrize(
    ("index", "shown", "fails"),
    [
        (0, {"vips": [{"address": VIP, "health": {"level": "failed", "reason": "CAUSE"}}]}, True),
        (0, {"listeners": [{"on": f"{VIP}:80", "problem": "CAUSE"}]}, True),
        (1, {"listeners": [{"on": "*:80", "problem": "CAUSE"}]}, True),
        (1, {"listeners": [{"on": f"{VIP}:80", "problem": "CAUSE"}]}, False),
        (0, {"listeners": [{"on": f"{VIP}:80", "is_listening": True, "backends": [{"reason": "CAUSE"}]}]}, False),
    ],
)
def test_apply_reports_what_the_change_has_caused(machines, capsys, index, shown, fails):
    machines[index].shown = {1: {"problems": ["OLD"]}, 2: {"problems": ["OLD"], **shown}}
    with pytest.raises(IncompleteError) if fails else nullcontext():
        machines[2].apply(SITE)
    output = capsys.readouterr().out
    assert ("CAUSE" in output, "OLD" in output) == (True, False)


def show_unfit(machines, address, group=(), vip=(), **more):
    """From version 2 on, no member is fit for `address`, and none holds it."""
    shown = {
        "vips": [{"address": address, "group": "db", **dict(vip)}],
        "groups": [{"name": "db", "election": "raft", "fitness": 0, **dict(group)}],
        **more,
    }
    for machine in machines:
        machine.shown = dict.fromkeys(range(2, 9), shown)


@pytest.mark.parametrize(
    ("difference", "fails"),
    [
        ({}, False),
        ({"group": {"fitness": 1, "has_many_holders": True}}, False),
        ({"group": {"fitness": 100, "is_witness": True}}, False),
        ({"group": {"fitness": 100}}, True),
        ({"group": {"is_leading": True}}, True),
        ({"vip": {"health": {"level": "failed"}}}, True),
        ({"elections": [{"name": "raft", "waiting": "a quorum"}]}, True),
    ],
)
def test_new_address_may_wait_for_its_service(machines, difference, fails):
    show_unfit(machines, "192.0.2.76")
    show_unfit(machines[2:], "192.0.2.76", **difference)
    for text in SITE, SITE, SITE.replace("b:80", "c:80"):
        with pytest.raises(IncompleteError) if fails else nullcontext():
            machines[0].apply(text)


@outside_user_namespace
def test_check_that_withdraws_fails_only_its_own_edits(machines):
    text = f"{SITE}virtualIPs: [{{name: web, address: {VIP}, group: db}}]\n"
    text += "groups: {db: {whenUnfit: withdraw, healthCheck: {type: exec, command: [echo, '5431']}}}"
    wrong_repair = text.replace("5431", "5433")
    show_unfit(machines, VIP)
    for attempt in text, text, wrong_repair:
        with pytest.raises(IncompleteError):
            machines[0].apply(attempt)
    for _ in range(2):
        machines[0].apply(wrong_repair.replace("b:80", "c:80"))
    with pytest.raises(IncompleteError):
        machines[0].apply(text)


def test_apply_fails_when_a_member_does_not_reload(machines):
    machines[1].refused.add("reload")
    with pytest.raises(IncompleteError):
        machines[0].apply(SITE)


def test_apply_fails_when_a_member_cannot_install(machines, monkeypatch):
    install = Store.install

    def fail_on_n2(store, version):
        if store.directory == machines[1].etc:
            raise OSError("the disk is full")
        install(store, version)

    monkeypatch.setattr(Store, "install", fail_on_n2)
    with pytest.raises(IncompleteError):
        machines[0].apply(SITE)
    assert list_versions(machines) == [2, 1, 2]


@outside_user_namespace
def test_apply_waits_until_a_health_check_can_have_failed(machines, monkeypatch):
    waits = []
    sleep = anyio.sleep
    monkeypatch.setattr(outcome, "UP_SECONDS", 15)
    monkeypatch.setattr(anyio, "sleep", lambda seconds: waits.append(seconds) or sleep(0))
    group = "{whenUnfit: withdraw, healthCheck: {type: exec, command: ['false'], interval: 2s, timeout: 1s, fall: 3}}"
    machines[0].apply(f"{SITE}virtualIPs: [{{name: web, address: {VIP}, group: g}}]\ngroups: {{g: {group}}}")
    assert sum(waits) >= 6


@pytest.fixture
def outdated(machines):
    """n1, which was off during an apply."""
    machines[0].stop()
    machines[1].apply(SITE)
    machines[0].start()
    return machines[0]


def test_returning_member_fetches_before_it_may_apply(machines, outdated):
    refuse(machines, SITE)
    machines[1].compare()
    outdated.compare()
    assert list_versions(machines) == [2, 2, 2]
    outdated.run("apply", "--previous")
    assert machines[2].store.load_current().text == outdated.cluster.first_version.text


def test_survivor_undoes_no_change_after_a_restore(machines):
    n1, n2, n3 = machines
    n1.apply(SITE)
    n3.stop()
    for machine in n1, n2:
        machine.stop()
        (machine.home / "cluster/current.json").unlink()
        machine.start()
    n1.apply(SITE + "# later\n")
    n3.start()
    for machine in machines:
        machine.compare()
        assert "# later" in machine.file.read_text()


def test_member_fetches_no_older_version(machines, outdated):
    machines[2].stop()
    machines[1].compare()
    assert machines[1].version == 2


def test_member_without_opt_in_fetches_nothing(outdated):
    outdated.stop()
    outdated.start(accept_apply=False)
    outdated.compare()
    assert outdated.version == 1


def test_locked_member_fetches_nothing(machines, outdated):
    with machines[1].connect(outdated) as ask:
        ask("lock")
        outdated.compare()
    assert outdated.version == 1


@pytest.mark.parametrize("name", ["config.yaml", "role"])
def test_returning_member_keeps_an_edit_or_refuses(outdated, name):
    (outdated.etc / name).write_text("mine")
    outdated.compare()
    assert (outdated.version, outdated.problems) == (1, ["cluster-outdated"])


def test_failed_reload_leaves_no_member_outdated(outdated):
    outdated.refused.add("reload")
    with pytest.raises(ControlError):
        outdated.compare()
    assert (outdated.version, outdated.problems) == (2, [])


def test_member_reports_a_version_that_nobody_passes_on(machines, outdated):
    for machine in machines[1:]:
        machine.stop()
        machine.start(accept_apply=False)
    with pytest.raises(RefusedError):
        outdated.compare()
    assert outdated.problems == ["cluster-outdated"]


@pytest.mark.parametrize("new", ["acceptApply: false", "acceptApply: true\n    port: 10011"])
def test_channel_changes_only_with_all_members(machines, new):
    machines[2].stop()
    refuse(machines, machines[0].file.read_text().replace("acceptApply: true", new), "--force")


@pytest.mark.parametrize("change", [{"number": 1}, {"files": {"cluster.key": b""}}, {"files": {"pki/ca.crt": b""}}])
def test_member_refuses_an_old_version_or_one_with_keys(machines, change):
    version = evolve(machines[0].store.load_current(), **{"number": 2, **change})
    with machines[0].connect(machines[1]) as ask:
        ask("lock")
        with pytest.raises(RefusedError):
            ask("prepare", version=version.to_json(), force=True)


def test_only_force_overwrites_an_edit_and_keeps_it(machines):
    machines[1].file.write_text("mine")
    refuse(machines, SITE)
    machines[0].apply(SITE, "--force")
    assert (machines[1].etc / "config.yaml.local").read_text() == "mine"


def test_only_force_replaces_a_link_and_keeps_it(machines, tmp_path):
    target = machines[1].file.rename(tmp_path / "target.yaml")
    machines[1].file.symlink_to(target)
    refuse(machines, SITE)
    machines[0].apply(SITE, "--force")
    assert (machines[1].etc / "config.yaml.local").readlink() == target


@pytest.mark.parametrize("encoding", ["utf-16", "utf-8-sig", "cp1252"])
def test_certificate_travels_from_any_encoding(machines, tmp_path, encoding):
    certificate = Authority(tmp_path).issue(VIP)
    machines[0].apply("# caf\u00e9\n" + with_tls(certificate), encoding=encoding)
    assert f"{machines[1].etc}/files{certificate}".encode() in machines[1].file.read_bytes()


@pytest.mark.parametrize("directory", ["home", "etc"])
def test_renewal_is_reported_until_it_is_applied(machines, directory):
    n1, n2, _ = machines
    certificate = Authority(getattr(n1, directory)).issue(VIP)
    n1.apply(with_tls(certificate))
    n1.compare()
    assert n1.problems == []
    certificate.write_text(certificate.read_text() + "renewed\n")
    n1.compare()
    assert n1.problems == ["cluster-file-changed"]
    n1.run("apply")
    assert (n1.problems, read_served(n2)) == ([], certificate.read_bytes())


@pytest.mark.parametrize("years", [(2020, 2021), (2021, 2020)])
def test_rollback_of_a_certificate_lasts_and_is_reported(machines, tmp_path, monkeypatch, years):
    n1, n2, _ = machines
    certificate = tmp_path / "site.crt"
    key = tmp_path / "site.key"

    def issue(year):
        start = datetime.datetime(year, 1, 1, tzinfo=datetime.UTC)
        Authority(tmp_path).issue_files("site", f"y{year}.test", first=start)

    issue(years[0])
    n1.apply(with_tls(f"{certificate}, keyFile: {key}"))
    issue(years[1])
    n1.run("apply")
    n1.run("apply", "--previous")  # the copies are now newer files than the originals
    n1.compare()
    is_renewed = years[1] > years[0]
    assert n1.problems == ["cluster-file-changed"] * is_renewed
    n1.run("apply")  # as for an unrelated edit, which must not undo the rollback
    assert read_served(n2) != certificate.read_bytes()
    for original in certificate, key:
        os.utime(original, (2**31, 2**31))
    n1.run("apply")
    assert read_served(n2) == certificate.read_bytes()


def test_renewal_on_every_member_is_no_problem(machines):
    certificate = Authority(machines[0].etc).issue(VIP)
    machines[0].apply(with_tls(certificate))
    renewed = certificate.read_text() + "renewed\n"
    for machine in machines:
        (machine.etc / certificate.name).write_text(renewed)
        machine.compare()
    machines[0].stop()
    machines[2].compare()
    assert machines[2].problems == []


def test_apply_names_each_route_and_balancer_that_is_down(machines, capsys):
    down = {"is_listening": True, "backends": [{"name": "dead:80"}]}
    routes = [{"name": "api", "backends": 1}]
    machines[0].shown[2] = {"listeners": [{"name": "shop", "routes": routes, **down}, {"name": "blog", **down}]}
    machines[0].apply(SITE)
    printed = capsys.readouterr().out
    assert [name in printed for name in ("shop", "api", "blog")] == [True] * 3


def test_member_tells_its_source_which_text_is_installed(machines):
    n1, n2, _ = machines
    installed = n2.host.shared(f"version of {n2.file}")
    n1.apply(SITE)
    assert installed.value == {"sha256": sha256(n2.file.read_bytes()).hexdigest()}
    n2.stop()
    assert installed.value == {}
    n2.start(accept_apply=False)
    assert n2.host.shared(f"version of {n2.file}").value == {}
