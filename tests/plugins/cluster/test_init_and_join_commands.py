"""The commands `init` and `join`, with real files and certificates, and a real member's observer on loopback.

The machine's interfaces, its firewall, and the status of its daemon come from the test.
"""

import socket

import anyio
import pytest
import yaml
from attrs import evolve
from tests.plugins.cluster.new_machine import MEMBER, VIP, make_status

from kubevip_cluster._channel.client import Endpoint, ask
from kubevip_cluster._channel.connection import ChannelError
from kubevip_cluster._channel.tls import load_member_context
from kubevip_cluster._commands import join
from kubevip_cluster._config import RENEW_COMMAND
from kubevip_cluster._member.admission import Admission
from kubevip_cluster._member.peers import load_peers
from kubevip_cluster._setup import installation, service
from kubevip_cluster._versions import store

OBSTACLES = {
    "configuration": lambda site: site.write("n2/etc/config.yaml", "mine"),
    "keys": lambda site: site.write("n2/etc/pki/tls.key", "mine"),
    "raft state": lambda site: site.write("n2/state/raft/state", "mine"),
    "host name": lambda site: site.host_names.update(n2="localhost"),
    "odd name": lambda site: site.host_names.update(n2="n" * 64),
    "daemon": lambda site: setattr(site, "status", lambda _: make_status()),
    "firewall": lambda site: setattr(site, "firewall", "ufw allow 10000/tcp"),
    "subnet": lambda site: setattr(site, "subnets", {"eth0": "198.51.100.1/24"}),
    "port": lambda site: site.stack.enter_context(socket.create_server((MEMBER, site.port))),
}


@pytest.mark.parametrize("obstacle", OBSTACLES)
def test_commands_write_nothing_on_an_unfit_machine(site, obstacle):
    site.start_n1()
    OBSTACLES[obstacle](site)
    before = site.read("n2")
    assert (site.init(node="n2"), site.join()) == (1, 1)
    assert site.read("n2") == before


def test_dry_runs_write_nothing_and_start_nothing(site, monkeypatch):
    site.start_n1()
    monkeypatch.delattr(service, "start")
    assert (site.init("--dry-run", node="n2"), site.join("--dry-run")) == (0, 0)
    assert site.run("n1", "init", "--restore", "--dry-run") == 0
    assert site.read("n2") == {}


# init


def test_init_prints_a_join_command_with_its_ports(site):
    assert site.init(address=f"{VIP}/24") == 0
    assert f"kubevip join {VIP} --port {site.port} --raft-port {site.raft_port} --token kv1." in site.output
    assert site.read("n1")["etc/role"] == b"first\n"


def test_init_refuses_an_address_that_a_machine_has(site):
    site.subnets["eth1"] = "192.0.2.71/32"
    assert site.init(address="192.0.2.71") == 1
    site.owner = "02:00:00:00:00:01"
    assert site.init() == 1
    assert site.read("n1") == {}


def test_init_refuses_ports_that_cannot_work(site):
    assert site.init("--raft-port", site.port) == 1
    assert site.init("--pair", "--raft-port", site.raft_port) == 1
    assert site.read("n1") == {}


def read_vrrp(site):
    return yaml.safe_load(site.read("n1")["etc/config.yaml"])["elections"]["vrrp"]


@pytest.mark.parametrize(
    ("options", "keys"),
    [
        ((), {"interval": "1400ms", "priority": 250}),
        (("--timing", "steady"), {"interval": "1400ms", "priority": 250}),
        (("--timing", "relaxed"), {"interval": "400ms", "priority": 250}),
        (("--timing", "quick"), {"interval": "100ms"}),
        (("--timing", "default"), {"interval": "100ms"}),
    ],
)
def test_init_writes_the_timing_of_a_pair(site, options, keys):
    assert site.init("--pair", *options) == 0
    assert read_vrrp(site) == {"id": 75, **keys}


def test_init_writes_quick_under_the_name_that_all_read(site):
    assert site.init("--timing", "quick") == 0
    assert yaml.safe_load(site.read("n1")["etc/config.yaml"])["elections"]["raft"]["timing"] == "default"


def write_first_file(site, more=""):
    site.write("first.yaml", f"apiVersion: kubevip/v1\nvirtualIPs: [{{name: dns, address: {VIP}}}]\n{more}")
    site.address = site.directory / "first.yaml"


@pytest.mark.parametrize("has_file", [False, True])
@pytest.mark.parametrize(("used", "chosen"), [((74, 76), 75), ((75, 76), 77), (range(2, 256), 1)], ids=str)
def test_pair_gets_a_router_id_that_is_free(site, has_file, used, chosen):
    if has_file:
        write_first_file(site)
    site.routers = dict.fromkeys(used, "192.0.2.9")
    assert site.init("--pair") == 0
    assert read_vrrp(site)["id"] == chosen


def test_init_refuses_a_pair_without_a_free_router_id(site):
    site.routers = dict.fromkeys(range(1, 256), "192.0.2.9")
    assert (site.init("--pair"), site.read("n1")) == (1, {})


def test_init_keeps_the_users_router_id_and_warns(site):
    write_first_file(site, "elections: {vrrp: {id: 51}}")
    site.routers = {51: "192.0.2.9", 52: "192.0.2.8"}
    assert site.init("--pair") == 0
    assert (read_vrrp(site), "192.0.2.9" in site.output, "192.0.2.8" in site.output) == ({"id": 51}, True, False)


def test_repeated_init_accepts_only_the_same_cluster(site):
    assert site.init() == 0
    before = site.read("n1")
    assert site.init() == 0
    assert site.init(address="192.0.2.76") == 1
    assert [site.init(*it) for it in (["--pair"], ["--port", 1], ["--raft-port", 1], ["--node", "n9"])] == [1] * 4
    assert site.read("n1") == before


def test_init_fails_if_its_address_stays_down(site):
    assert site.init() == 0
    site.status = lambda _: make_status(holder=None)
    assert site.init() == 1


def test_repeated_commands_use_the_certificates_name(site):
    site.start_n1()
    assert site.join("--node", "Web-2") == 0
    site.host_names = {"n1": "renamed", "n2": "web-2"}
    assert (site.init(), "--node n1\n" in site.output) == (0, True)
    assert (site.join(), "--node Web-2\n" in site.output) == (0, True)
    site.run("n2", "init", "--restore")
    assert "--node Web-2\n" in site.output


# join


@pytest.mark.parametrize(("options", "role"), [((), b"member\n"), (("--witness",), b"witness\n")])
def test_join_takes_the_key_and_all_members_addresses(site, options, role):
    site.start_n1()
    assert site.join("--raft-port", site.raft_port, *options) == 0
    assert (site.read("n2")["etc/role"], site.read("n2")["etc/cluster.key"]) == (role, site.member.ca_key.read_bytes())
    assert load_peers(site.directory / "n2/state").keys() == {"n1", "n7"}


def test_join_refuses_options_that_do_not_fit_the_cluster(site):
    site.start_n1("--pair")
    assert [site.join(*it) for it in (["--witness"], ["--raft-port", 1], ["--node", "n1"])] == [1] * 3
    assert site.read("n2") == {}


def test_join_refuses_a_file_that_does_not_work_here(site):
    site.start_n1()
    versions = store.Store(site.directory / "n1/etc/config.yaml", site.directory / "n1/state")
    current = versions.load_current()
    versions.install(evolve(current, number=2, text=current.text.replace("cluster.key", "missing.key")))
    assert (site.join(), site.read("n2")) == (1, {})


def test_impostor_that_shows_the_ca_gets_no_token(site, monkeypatch):
    """The CA's certificate is public. Here n1 shows that of n9's cluster, whose key it does not have."""
    site.start_n1()
    assert site.init(node="n9") == 0
    site.token = site.output.split()[-1]
    received = []

    async def show_ca(_):
        return {"certificate": site.read("n9")["etc/pki/ca.crt"].decode()}

    async def record(_, address, args):
        received.append(args)
        return {}

    for name, answer in {"show_ca": show_ca, "admit": record, "readmit": record}.items():
        monkeypatch.setattr(Admission, name, answer)
    monkeypatch.setattr(join, "RETRY_SECONDS", 0)
    assert (site.join(), site.join(node="n9"), received) == (1, 0, [])


def test_removed_name_returns_only_by_a_real_join(site):
    site.start_n1()
    assert site.join() == 0
    n1 = Endpoint(address=MEMBER, port=site.member.port)
    removed = {name: {"changes": 1, "is_removed": True} for name in ("n2", "n3")}

    def list_removed():
        entries = anyio.run(ask, n1, load_member_context(site.member.pki), "removals", removed)
        return [name for name, entry in entries.items() if entry["is_removed"]]

    assert list_removed() == ["n2", "n3"]
    assert (site.join(), site.join(node="n3")) == (1, 1)
    assert site.run("n1", "token") == 0
    site.token = site.output.strip()
    assert (site.join("--dry-run"), site.join("--dry-run", node="n3")) == (0, 0)
    assert site.join("--token", site.token.replace("kv1.", "kv1.1")) == 1
    assert list_removed() == ["n2", "n3"]
    assert (site.join(), site.join(node="n3"), list_removed()) == (0, 0, [])


def test_join_refuses_another_release_unless_told(site, monkeypatch):
    site.start_n1()
    monkeypatch.setattr(join, "__version__", "99.0.0")
    assert (site.join(), site.join("--ignore-version")) == (1, 0)


def test_repeated_join_accepts_only_the_same_cluster(site):
    site.start_n1()
    assert site.join() == 0
    before = site.read("n2")
    assert (site.join(), site.join("--witness")) == (0, 1)
    assert site.init(node="n9") == 0
    assert site.join("--token", site.output.split()[-1]) == 1
    assert site.read("n2") == before


@pytest.mark.parametrize("lost", ["ca", "join"])
def test_join_retries_while_the_address_fails_over(site, monkeypatch, lost):
    site.start_n1()

    async def fail_once(endpoint, context, verb, *args):
        if verb != lost:
            return await ask(endpoint, context, verb, *args)
        monkeypatch.setattr(join, "ask", ask)
        raise ChannelError("no answer")

    monkeypatch.setattr(join, "ask", fail_once)
    assert site.join() == 0


@pytest.mark.parametrize("killed_at", ["cluster.key", "role", "peers.json", "config.yaml", "current.json"])
def test_killed_join_is_completed_by_the_next(site, monkeypatch, killed_at):
    site.start_n1()
    save_file = store.save_file

    def save_or_die(path, *args, **options):
        if path.name == killed_at and path.is_relative_to(site.directory / "n2"):
            raise SystemExit
        save_file(path, *args, **options)

    with monkeypatch.context() as patch:
        patch.setattr(store, "save_file", save_or_die)
        patch.setattr(installation, "save_file", save_or_die)
        with pytest.raises(SystemExit):
            site.join()
    assert site.join() == 0
    assert site.read("n2").keys() >= {"etc/config.yaml", "etc/cluster.key", "etc/role", "state/cluster/peers.json"}


@pytest.mark.parametrize(
    ("count", "unsettled", "code"),
    [
        (3, {"voters": 2, "silent": ["n3"]}, 0),
        (3, {"silent": ["n3"]}, 0),
        (3, {"holder": None}, 0),
        (5, {"voters": 3}, 0),
        (3, {"voters": 1}, 1),
        (3, {"leader": None}, 1),
        (3, {"waiting": "to be replaced"}, 1),
        (3, {"state": "waiting"}, 1),
        (3, {"members": [{"name": "n1", "state": "leader"}]}, 1),
    ],
)
def test_join_waits_until_the_cluster_has_settled(site, count, unsettled, code):
    """`code` is the exit status if it never settles. Only this machine's own trouble is a failure."""
    site.start_n1()
    assert site.join() == 0
    site.status = lambda seconds: make_status("n2", count, **(unsettled if seconds < 10 else {}))
    assert (site.join(), round(site.seconds)) == (0, 10)
    assert f"{count} machines, {VIP} survives" in site.output

    site.status = lambda _: make_status("n2", count, **unsettled)
    assert site.join() == code


@pytest.mark.parametrize(("silent", "seconds"), [("n3", 0), ("n1", 20)])
def test_join_waits_only_for_a_silent_member_that_runs(site, silent, seconds):
    site.start_n1()
    assert site.join() == 0
    site.channel = {"port": site.member.port, "pki": str(site.member.pki), "peers": {"n1": MEMBER, "n3": "127.0.0.7"}}
    site.status = lambda _: make_status("n2", 5, voters=3, voters_heard=3, silent=[silent])
    assert (site.join(), round(site.seconds)) == (0, seconds)


@pytest.mark.parametrize("voters", [1, 3])
def test_join_waits_for_no_more_than_max_voters(site, voters):
    site.start_n1()
    assert site.join() == 0
    text = site.read("n2")["etc/config.yaml"].decode()
    site.write("n2/etc/config.yaml", text.replace("roleFile", f"maxVoters: {voters}\n    roleFile"))
    site.status = lambda _: make_status("n2", 5, voters=voters)
    assert (site.join(), site.seconds) == (0, 0)


def test_only_a_replacement_is_told_to_replace_the_key(site):
    site.start_n1()
    for node, is_replacement in ("n2", False), ("n7", True):
        assert site.join(node=node) == 0
        assert (RENEW_COMMAND in site.output) == is_replacement


# init --restore


@pytest.fixture
def restored(site):
    """n1 has a member's files, and a daemon that finds no cluster until it gets the order to restore one."""
    assert site.init() == 0
    site.write("n1/etc/role", "member")
    site.status = lambda _: make_status() if "restore" in site.requests else make_status(state="waiting", holder=None)
    return site


def test_restore_names_the_command_for_the_other_machines(restored):
    assert restored.run("n1", "init", "--restore") == 0
    assert f"    kubevip init {VIP}" in restored.output.splitlines()


def test_restore_orders_one_bootstrap_and_keeps_the_role(restored):
    before = restored.read("n1")
    assert [restored.run("n1", "init", "--restore") for _ in range(2)] == [0, 0]
    assert restored.requests.count("restore") == 1
    assert restored.read("n1") == before


@pytest.mark.parametrize(
    "prepare",
    [
        lambda site: site.write("n1/etc/role", "witness"),
        lambda site: (site.directory / "n1/etc/config.yaml").unlink(),
        lambda site: setattr(site, "owner", "02:00:00:00:00:01"),
        lambda site: setattr(site, "status", None),
    ],
    ids=["witness", "no backup", "address answers", "no daemon"],
)
def test_restore_is_refused_at_once(restored, prepare):
    prepare(restored)
    assert restored.run("n1", "init", "--restore") == 1
    assert ("restore" in restored.requests, restored.seconds) == (False, 0)


def test_restore_takes_no_other_settings(restored):
    assert restored.run("n1", "init", "--restore", "--pair") == 1
    assert restored.run("n1", "init", "--restore", VIP) == 2
