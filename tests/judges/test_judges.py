"""HAProxy and keepalived judge the import of some seeded files; `make judge` has them judge thousands."""

import re
from functools import partial

import pytest
from tests.judges import haproxy, haproxy_files, haproxy_servers, haproxy_tcp, keepalived, keepalived_files
from tests.support.networks.pair import find_program

from kubevip_import._haproxy import backends, binds, conditions, directives
from kubevip_import._statement import Statement
from kubevip_lab._network.sandbox import call

#: The words of keepalived that the import reads, and that the seeded files lack, by the reason.
JUDGED_ELSEWHERE = {
    "tests/integration/failover/test_pair.py elects together with keepalived": {
        "use_vmac",
        "use_ipvlan",
        "vrrp_strict",
    },
    "kubevip sends from the first address of the interface, and the import says so": {"mcast_src_ip"},
    "keepalived hears of processes only in the first network namespace": {"vrrp_track_process", "track_process"},
    "they are about virtual servers, and not about the pair": {
        *("virtual_server", "virtual_server_group", "lvs_sync_daemon", "lvs_sync_daemon_interface", "lvs_timeouts"),
    },
}
#: The directives that the import accepts, and that Debian 12's HAProxy 2.6 lacks.
NEWER = {"option forwarded", "no option forwarded", "http-after-response set-log-level"}


@pytest.mark.netns
@pytest.mark.slow
@pytest.mark.timeout(600)
@pytest.mark.parametrize(
    ("peer", "judge"),
    [
        ("haproxy", haproxy),
        pytest.param("haproxy", haproxy_tcp, marks=pytest.mark.long),
        pytest.param("keepalived", keepalived, marks=[pytest.mark.timed, pytest.mark.long]),
    ],
)
def test_clients_servers_and_scripts_see_the_same_as_with_the_peer(tmp_path, peer, judge):
    find_program(peer)
    result = call(partial(judge.judge, range(judge.BATCH), tmp_path))
    assert not result["differences"], "\n".join(f"seed {seed}: {it}" for seed, it in result["differences"].items())
    assert len(result["compared"]) > judge.BATCH / 2


@pytest.mark.computing
def test_files_for_haproxy_have_all_that_the_import_accepts(tmp_path):
    """Only files of which nothing is lost count: the others are not compared."""
    haproxy_servers.prepare(tmp_path)
    files = [haproxy_files.write(seed, 10000, tmp_path) for seed in range(200)]
    files += [haproxy_tcp.write(seed, tmp_path) for seed in range(haproxy_tcp.BATCH)]
    text = "".join(it.text for it in files if haproxy.import_file(it))
    harmless = [phrase for phrases in directives.HARMLESS.values() for phrase in phrases]
    patterns = [
        *(f"^{re.escape(it)}( |$)" for it in {*directives.KEPT, *harmless, *directives.RENAMED} - NEWER),
        *(f"^(default-)?server( .*)? {it}( |$)" for it in backends.SERVER_OPTIONS),
        *(f"^balance {it}$" for it in backends.BALANCES),
        *(f"^bind .* {it}( |$)" for it in binds.BIND_OPTIONS),
        *(f"-m {it}( |$)" for it in conditions.MATCHES),
        *(rf"(\{{|^acl \w+) {re.escape(it)}[ _(]" for it in conditions.FETCHES),
        *(f" (if|unless) .*{it}( |$)" for it in conditions.PREDEFINED),
    ]
    assert [it for it in patterns if not re.search(it, text, re.MULTILINE)] == []


@pytest.mark.computing
def test_files_for_keepalived_have_all_that_the_import_asks_for(tmp_path, monkeypatch):
    asked, take, written = set(), Statement.take, set()
    monkeypatch.setattr(Statement, "take", lambda self, *phrases: asked.update(phrases) or take(self, *phrases))
    site = keepalived_files.Site(0, (80, 81), tmp_path)
    for seed in range(100):
        blocks = ("\n".join(keepalived_files.write(seed, 0, machine, site).lines) for machine in (0, 1))
        texts = [keepalived_files.write_settings(seed) + it for it in blocks]
        keepalived.import_pair(texts)
        written.update(texts[0].split())
    assert asked - written - set().union(*JUDGED_ELSEWHERE.values()) == set()
