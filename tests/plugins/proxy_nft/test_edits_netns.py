"""A listener in a real kernel through an edit, a takeover and an upgrade: no client notices, and checks stay known."""

from __future__ import annotations

import json
import socket
import threading  # noqa: TID251 -- a server beside clients that block
from contextlib import contextmanager
from ipaddress import ip_network

import anyio
import anyio.lowlevel
import pytest
from attrs import evolve, fields_dict
from tests.support.proxies.nft_hosts import VIPS, ask, ignore, listener, play, run, say, scene, who
from tests.support.waiting import until

from kubevip import BackendCheck, Duration, Handover
from kubevip._plugins.machine import read_machine
from kubevip.testing import make_host, make_tenure
from kubevip_lab._network import sandbox
from kubevip_netfilter.nftables_socket import NftablesSocket
from kubevip_proxy_nft._config import NftConfig, NftOptions
from kubevip_proxy_nft._kernel import kept_table, table
from kubevip_proxy_nft._translating import TranslatingListener
from kubevip_proxy_nft.plugin import NFT

pytestmark = pytest.mark.netns

#: Asks once, and waits for the answer as long as a test lasts.
IS_PRIMARY = BackendCheck(type="http", port=8080, interval=Duration(600), timeout=Duration(600), rise=1, fall=1)
EDITS = {
    "balance": "roundRobin",
    "client_affinity": True,
    "source_ranges": (ip_network("10.0.0.0/8"),),
    "masquerade": False,
}


def generation() -> int:
    with NftablesSocket() as netlink:
        return netlink.generation()


@contextmanager
def roles(at, **statuses):
    """Let each backend answer IS_PRIMARY with its status; yields an event that holds the answers back while clear."""
    answering = threading.Event()

    def serve(server, status):
        while True:
            client, _ = server.accept()
            with client:
                client.recv(999)
                answering.wait()
                client.sendall(b"HTTP/1.1 %d x\r\nContent-Length: 0\r\n\r\n" % status)

    for name, status in statuses.items():
        with at.backends[name].entered():
            server = socket.create_server(("", 8080))
        threading.Thread(target=serve, args=(server, status), daemon=True).start()
    yield answering


def hears_nothing(at) -> bool:
    with at.client.entered(), socket.socket() as client:
        client.settimeout(0.2)
        return client.connect_ex((str(VIPS[4]), 5353)) == socket.EAGAIN


def test_every_option_applies_beside_an_open_connection() -> None:
    # `direct` restarts the listener, and the switching options close connections on purpose.
    # `require_local_socket` changes no rule here; test_own_backends_netns.py edits it.
    others = {"direct", "single_backend", "close_backup_connections", "source_address", "require_local_socket"}
    assert EDITS.keys() == fields_dict(NftOptions).keys() - others

    async def act(at, proxy):
        now, seen = listener("tcp", 4, at.backend("a"), at.backend("b"), options=NftOptions()), {}
        for name in at.backends:
            with at.backends[name].entered():  # as masquerade: false needs
                run("ip", "route", "add", str(at.client.address), "via", str(at.node.address))
        async with proxy.serve(now, ignore) as serving:
            with at.connect("tcp", 4) as kept:
                first = say(kept)
                for key, value in EDITS.items():
                    before = generation()
                    now = evolve(now, options=evolve(now.options, **{key: value}))
                    assert serving.edit(now)
                    await until(generation, before + 1)
                    answers = [ask(at, "tcp", 4) for _ in range(4)]
                    seen[key] = [say(kept) == first, sorted(who(answers).values()), answers[0][2:]]
        return seen, str(at.node.address), str(at.client.address)

    seen, node, client = play(act)
    assert seen == {
        "balance": [True, [2, 2], node],
        "client_affinity": [True, [4], node],
        "source_ranges": [True, [4], node],
        "masquerade": [True, [4], client],
    }


def test_clients_wait_for_the_first_check_and_no_edit_repeats_it() -> None:
    async def act(at, proxy):
        wanted = listener("tcp", 4, at.backend("a"), at.backend("b"), health_check=IS_PRIMARY)
        with roles(at, a=200, b=503) as answering:
            async with proxy.serve(wanted, ignore) as serving:
                seen = [hears_nothing(at)]
                answering.set()
                await until(lambda: hears_nothing(at), False)
                answering.clear()
                for check in (evolve(IS_PRIMARY, rise=2), evolve(IS_PRIMARY, path="/other")):
                    serving.edit(evolve(wanted, name="other", health_check=check))
                    await anyio.sleep(0.1)
                    seen.append(who([ask(at, "tcp", 4) for _ in range(10)]))
        return seen

    assert play(act) == [True, {"a": 10}, {"a": 10}]


def test_listener_reports_its_backends_in_each_tenure() -> None:
    async def act(at, proxy):
        reports, seen = [], []
        async with proxy.stand_by(listener("udp", 4, at.backend("a")), reports.append) as standby:
            for term in (1, 2):
                reports.clear()
                standby.listen(make_tenure(term=term))
                standby.relay()
                seen += [len(report.backends) for report in reports[-1:]]
                await standby.close()
        return seen

    assert play(act) == [1, 1]


def test_takeover_needs_no_check_and_no_transaction() -> None:
    async def act(at, proxy):
        reports, seen = [], []
        wanted = evolve(listener("tcp", 4, at.backend("a"), at.backend("b"), health_check=IS_PRIMARY), tenure=None)
        with roles(at, a=200, b=503) as answering:
            answering.set()
            async with proxy.stand_by(wanted, reports.append) as standby:
                for _ in range(2):
                    await until(lambda: "goto draw4" in run("nft", "list", "ruleset"), True)
                    await until(lambda: any(not it.is_up for it in reports[-1].backends), True)
                    answering.clear()
                    await proxy._table.settle()
                    before = generation()
                    seen.append(ask(at, "tcp", 4))
                    standby.listen(make_tenure())
                    standby.relay()
                    seen += [who([ask(at, "tcp", 4) for _ in range(10)]), generation() - before]
                    with at.connect("tcp", 4) as kept:
                        say(kept)
                        await standby.close()
                        seen += [say(kept), ask(at, "tcp", 4)]
        return seen

    assert play(act) == ["refused", {"a": 10}, 0, "reset", "refused"] * 2


@pytest.mark.timed
def test_next_version_goes_on_with_table_checks_and_connections(tmp_path, monkeypatch) -> None:
    """It ends the old connections to a backend that it does not have, and removes a listener that it does not have."""
    monkeypatch.setattr(kept_table, "ADOPTION_SECONDS", 3.0)
    host = evolve(make_host(tmp_path), machine=read_machine)

    async def main(at):
        options = NftOptions(balance="roundRobin", source_ranges=EDITS["source_ranges"])
        wanted = listener("tcp", 4, at.backend("a"), at.backend("b"), health_check=IS_PRIMARY, options=options)
        with roles(at, a=200, b=503) as answering, pytest.MonkeyPatch.context() as patch:
            answering.set()
            patch.setattr(table.Table, "close", lambda self: None)  # a process that becomes the next one tidies nothing
            patch.setattr(TranslatingListener, "leave", lambda self: anyio.lowlevel.checkpoint())
            reports = []
            async with NFT.open(NftConfig(), host) as old, old.serve(wanted, reports.append):
                async with old.serve(listener("udp", 4, at.backend("b")), ignore), old.hand_over(10) as describe:
                    pass
                await until(lambda: any(not it.is_up for it in reports[-1].backends) and not hears_nothing(at), True)
                kept = at.connect("tcp", 4)
                await old._table.settle()
                state = json.loads(json.dumps(describe().state)) | {"workers": []}  # they end with `old` here
            patch.undo()
            answering.clear()
            seen, before = [who([ask(at, "tcp", 4) for _ in range(4)])], generation()
            async with NFT.open(NftConfig(), evolve(host, handed_over=Handover(state=state))) as new:
                async with new.stand_by(evolve(wanted, tenure=None, drain_seconds=0), ignore) as standby:
                    seen += [who([ask(at, "tcp", 4) for _ in range(4)]), generation() - before, ask(at, "udp", 4)[0]]
                    standby.listen(make_tenure())
                    standby.relay()
                    seen.append(say(kept)[0])
                    await until(lambda: ask(at, "udp", 4), "refused")
                    standby.edit(evolve(wanted, backends=(at.backend("b"),), health_check=None, drain_seconds=0))
                    await until(lambda: say(kept), "reset")
        return seen

    def body():
        with scene() as at:
            return anyio.run(main, at)

    assert sandbox.call(body) == [{"a": 4}, {"a": 4}, 0, "b", "a"]


@pytest.mark.parametrize(("is_back", "is_open"), [(True, True), (False, False)])
def test_connections_go_on_when_the_lease_is_back_at_once(is_back: bool, is_open: bool) -> None:
    async def act(at, proxy):
        async with proxy.stand_by(listener("tcp", 4, at.backend("a")), ignore) as standby:
            standby.listen(make_tenure())
            standby.relay()
            with at.connect("tcp", 4) as kept:
                first = say(kept)
                if is_back:
                    standby.stop_waiting()
                await standby.close()
                standby.listen(make_tenure(term=2))
                standby.relay()
                await anyio.sleep(0.5)  # for a close that still works in the background
                return say(kept) == first, ask(at, "tcp", 4) == first

    assert play(act) == [is_open, True]
