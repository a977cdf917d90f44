"""The kernel balances between real hosts: TCP and UDP, IPv4 and IPv6, clients elsewhere and on the node itself."""

from __future__ import annotations

import os
import shutil
import socket
from ipaddress import ip_address, ip_network
from pathlib import Path
from typing import Any

import anyio
import pytest
from attrs import evolve
from tests.support.proxies.nft_hosts import PORT, VIPS, Scene, ask, ignore, listener, play, run, say, say_soon, who
from tests.support.waiting import until

from kubevip import Backend, BackendCheck, ListenerHealth
from kubevip.abc import Proxy
from kubevip.errors import ProxyError
from kubevip.testing import make_host
from kubevip_lab._network import sandbox
from kubevip_netfilter.nftables_socket import NftablesSocket
from kubevip_proxy_nft._buckets import order_at_random
from kubevip_proxy_nft._config import NftConfig, NftOptions
from kubevip_proxy_nft._examination import find_dropping_chains
from kubevip_proxy_nft._kernel import will
from kubevip_proxy_nft._kernel.kept_table import Wanted
from kubevip_proxy_nft._kernel.table import Table, open_table
from kubevip_proxy_nft._rules.balanced import Balanced, Target
from kubevip_proxy_nft._rules.table import elements_of
from kubevip_proxy_nft.plugin import NFT

pytestmark = pytest.mark.netns


@pytest.mark.parametrize("version", [4, 6])
@pytest.mark.parametrize("protocol", ["tcp", "udp"])
def test_kernel_shares_out_new_connections(protocol: str, version: int) -> None:
    """By weight; a connection keeps its backend through all changes, until the listener goes."""

    async def act(scene: Scene, proxy: Proxy) -> dict[str, Any]:
        a, b = scene.backend("a", version, weight=3), scene.backend("b", version)
        async with proxy.serve(listener(protocol, version, a, b), ignore) as serving:
            seen: dict[str, Any] = {"shares": who([ask(scene, protocol, version) for _ in range(100)])}
            seen["from the node"] = who([ask(scene, protocol, version, scene.node) for _ in range(60)])
            seen["hairpin"] = "a" in who([ask(scene, protocol, version, scene.backends["a"]) for _ in range(20)])
            client = scene.connect(protocol, version)
            first = say(client)
            serving.set_backends([b if first.startswith("a") else a])
            await anyio.sleep(0.1)
            seen["later"] = sorted(who([ask(scene, protocol, version) for _ in range(10)])) != [first[0]]
            seen["kept"] = say(client) == first
        seen["left"] = say(client)
        return seen

    seen = play(act)
    assert 50 < seen["shares"].pop("a") < 95, "a has three of four turns"
    assert sorted(seen.pop("shares")) == ["b"]
    assert sorted(seen.pop("from the node")) == ["a", "b"]
    assert seen == {"hairpin": True, "later": True, "kept": True, "left": "reset" if protocol == "tcp" else "refused"}


def test_connections_outlive_changes_of_backends() -> None:
    """Each client learns of its own end, and of no other one's."""

    async def act(scene: Scene, proxy: Proxy) -> dict[str, Any]:
        seen: dict[str, Any] = {}
        a, b = scene.backend("a"), scene.backend("b")
        run("ip", "address", "del", f"{VIPS[4]}/32", "dev", "e0")
        async with proxy.serve(listener("tcp", 4, a, drain_seconds=3), ignore) as serving:
            run("ip", "address", "add", f"{VIPS[4]}/32", "dev", "e0")
            first, second = scene.connect("tcp", 4), scene.connect("tcp", 4)
            seen["before the address"] = say(first)[0] + say(second)[0]
            first.shutdown(socket.SHUT_WR)
            seen["half closed"] = first.recv(99).decode()
            serving.set_backends([])
            await until(lambda: ask(scene, "tcp", 4), "refused")
            serving.set_backends([b])
            await until(lambda: ask(scene, "tcp", 4)[0], "b")
            third = scene.connect("tcp", 4)
            seen["others"] = say(second)[0] + say(third)[0]
            await until(lambda: say(second)[:1], "r")
            seen["drained"] = say(third)[0]
        return seen

    assert play(act) == {
        "before the address": "aa",
        "half closed": "bye",
        "others": "ab",
        "drained": "b",
    }


def test_idle_client_hears_of_the_end() -> None:
    """It waits for an answer and says nothing; the address may go at any moment."""

    async def act(scene: Scene, proxy: Proxy) -> list[str]:
        heard: list[str] = []
        for version in (4, 6):
            async with proxy.serve(listener("tcp", version, scene.backend("a", version)), ignore):
                client = scene.connect("tcp", version)
                say(client)
            try:
                heard.append(client.recv(9).decode())
            except ConnectionResetError:
                heard.append("reset")
        return heard

    assert play(act) == ["reset", "reset"]


def test_dead_backend_gets_nobody() -> None:
    """Neither new connections nor datagrams of clients that it had, until it answers."""

    async def act(scene: Scene, proxy: Proxy) -> list[Any]:
        said: list[ListenerHealth] = []
        check = BackendCheck(type="tcp", interval=0.1, timeout=2.0, fall=2)  # type: ignore[arg-type]
        both = [scene.backend("a"), scene.backend("b")]

        def up() -> list[bool]:
            return [one.is_up for one in said[-1].backends]

        async with proxy.serve(listener("udp", 4, *both, health_check=check), said.append):
            await until(lambda: "goto draw4_at_udp_random_2" in run("nft", "list", "ruleset"), True)  # both have passed
            clients = [scene.connect("udp", 4) for _ in range(16)]
            before = sorted(who([say(client) for client in clients]))
            scene.stop("a")
            await until(up, [False, True])
            for client in clients:
                await until(lambda client=client: say_soon(client)[:1], "b")
            after = [who([say(client) for client in clients]), who([ask(scene, "udp", 4) for _ in range(9)])]
            scene.start("a")
            await until(up, [True, True])
            await anyio.sleep(0.1)
            again = sorted(who([ask(scene, "udp", 4) for _ in range(40)]))
            scene.stop("a")
            scene.stop("b")
            await until(up, [False, False])
            await until(lambda: ask(scene, "udp", 4), "refused", ignoring=TimeoutError)
            return [before, *after, again]

    assert play(act) == [["a", "b"], {"b": 16}, {"b": 9}, ["a", "b"]]


def test_listener_on_every_address_has_affinity() -> None:
    """Without masquerade backends see the client, whose answers come back through the node."""

    async def act(scene: Scene, proxy: Proxy) -> list[Any]:
        for host in scene.backends.values():
            with host.entered():
                run("ip", "route", "add", f"{scene.client.address}/32", "via", str(scene.node.address))
        both = [scene.backend("a"), scene.backend("b")]
        options = NftOptions(client_affinity=True, masquerade=False)
        async with proxy.serve(listener("tcp", None, *both, options=options, drain_seconds=0), ignore):
            answers = {ask(scene, "tcp", 4) for _ in range(20)}
            with scene.client.entered(), socket.create_connection((str(scene.node.address), PORT), 5) as own:
                answers.add(say(own))
        return [len(answers), answers.pop().partition(" ")[2] == str(scene.client.address), ask(scene, "tcp", 4)]

    assert play(act) == [1, True, "refused"]


@pytest.mark.parametrize("place", ["bound", "everywhere"])
def test_backends_take_turns(place: str) -> None:
    """Also beside another listener, which has its own turns; each connection is counted."""

    async def act(scene: Scene, proxy: Proxy) -> list[Any]:
        said: list[ListenerHealth] = []
        backends = [scene.backend("a", weight=2), scene.backend("b")]
        options = NftOptions(balance="roundRobin")
        version = 4 if place == "bound" else None
        async with (
            proxy.serve(listener("tcp", version, *backends, options=options, drain_seconds=0), said.append),
            proxy.serve(listener("udp", version, *backends, options=options, drain_seconds=0), ignore),
        ):
            answers = ""
            for _ in range(6):
                answers += ask(scene, "tcp", 4)[0]
                ask(scene, "udp", 4)
            with scene.connect("tcp", 4) as client:
                say(client)
                await until(lambda: (said[-1].connections, said[-1].accepted), (1, 7))
            each = [(it.accepted, it.transferred_bytes) for it in said[-1].backends]
            assert sorted(answers) == list("aaaabb")
            assert "aaa" not in answers
            assert sorted(accepted for accepted, _ in each) == [2, 5]
            assert all(total > 100 * accepted for accepted, total in each)
            serving_is_over = scene.connect("tcp", 4)
        return [ask(scene, "tcp", 4), say(serving_is_over)]

    assert play(act) == ["refused", "reset"]


@pytest.mark.parametrize("version", [4, 6])
def test_only_clients_of_source_ranges_are_let_in(version: int) -> None:
    async def act(scene: Scene, proxy: Proxy) -> list[str]:
        client = ip_network(scene.client.address if version == 4 else scene.client.ipv6_address)
        other = ip_network("10.77.0.0/29" if version == 4 else "fd77::/120")
        heard: list[str] = []
        for ranges in ((other,), (other, client), (client.supernet(), client)):
            for protocol in ("tcp", "udp"):
                options = NftOptions(source_ranges=ranges)
                both = [scene.backend("a", version)]
                async with proxy.serve(listener(protocol, version, *both, options=options), ignore):
                    heard.append(ask(scene, protocol, version)[0])
        return heard

    assert play(act) == ["r", "r", "a", "a", "a", "a"]


def test_node_that_forwards_nothing_says_so() -> None:
    async def act(scene: Scene, proxy: Proxy) -> str:
        run("sysctl", "-w", "net.ipv4.ip_forward=0")
        said: list[ListenerHealth] = []
        async with proxy.serve(listener("udp", 4, scene.backend("a")), said.append):
            await until(lambda: bool(said[-1].problem), True)
            assert said[-1].is_unusable  # so a node that forwards gets the address
            return said[-1].problem

    assert play(act) == (
        "the kernel does not forward packets to backends on other machines, because net.ipv4.ip_forward is 0: "
        "sysctl -w net.ipv4.ip_forward=1"
    )


def test_taken_port_is_refused() -> None:
    """On every address it would take all clients of that server."""

    async def act(scene: Scene, proxy: Proxy) -> list[str]:
        told: list[str] = []
        for protocol, kind in (("tcp", socket.SOCK_STREAM), ("udp", socket.SOCK_DGRAM)):
            with socket.socket(socket.AF_INET, kind) as other:
                other.bind((str(VIPS[4]), PORT))
                if protocol == "tcp":
                    other.listen()
                try:
                    async with proxy.serve(listener(protocol, None), ignore):
                        told.append("served")
                except ProxyError as error:
                    told.append(str(error).partition(": ")[0])
        return told

    start = f"load balancer 'dns' cannot {{}} *:{PORT}/"
    assert play(act) == [start.format("listen on") + "tcp", start.format("have") + "udp"]


def test_will_cleanup_and_stop_remove_only_the_own_table(tmp_path: Path) -> None:
    """A process that is killed leaves nothing, and the next one touches nothing of others."""
    wills: list[bytes | None] = []
    host = evolve(make_host(tmp_path), will=lambda order, function, payload: wills.append(payload))

    def tables() -> int:
        return len(run("nft", "list", "tables").splitlines())

    async def main() -> list[Any]:
        run("nft", "add table ip others; add chain ip others own; add table inet kubevip_balance_test")
        seen = [NFT.cleanup("test", tmp_path), tables()]
        async with NFT.open(NftConfig(), host):
            with pytest.raises(ProxyError, match=rf"already balances in this network namespace \(pid {os.getpid()}\)"):
                async with open_table(host):
                    pass
            seen.append(tables())
            list(will.withdraw(wills[-1]))
            seen.append(tables())
        return [*seen, tables(), wills[-1]]

    assert sandbox.call(lambda: anyio.run(main)) == [["nftables table inet kubevip_balance_test"], 1, 2, 1, 1, None]


def test_thousand_listeners_are_few_transactions(tmp_path: Path) -> None:
    """With 10 backends each; the change of one is one. Each is short: other programs wait for it."""

    def elements(number: int, count: int) -> Wanted:
        targets = tuple(Target(address=ip_address(f"10.2.0.{last}"), port=80) for last in range(1, count + 1))
        address = ip_address("10.1.0.0") + number
        return elements_of(Balanced(transport=6, address=address, port=80, targets=targets), order_at_random)

    async def main() -> list[int]:
        commits: list[int] = []
        async with open_table(make_host(tmp_path)) as table:
            for wanted in ({number: 10 for number in range(1000)}, {7: 9}, dict.fromkeys(range(1000), 0)):
                before = generation()
                for number, count in wanted.items():
                    table.put(number.to_bytes(2), "test", elements(number, count) if count else {})
                await table.settle()
                assert not table.problem.value
                commits.append(generation() - before)
        return commits

    def generation() -> int:
        with NftablesSocket() as netlink:
            return netlink.generation()

    assert sandbox.call(lambda: anyio.run(main)) == [9, 1, 9]


def test_kernel_without_a_flowtable_balances_on(caplog: pytest.LogCaptureFixture) -> None:
    """It is asked, and if it has none that is said once, also when the table is made anew."""

    async def act(scene: Scene, _: Proxy) -> list[Any]:
        table = Table("kubevip_balance_quick", ["e0"])
        caplog.clear()
        for _ in range(2):
            table.open()
        has_flowtable = table.has_flowtable
        table.close()
        return [has_flowtable, [record.getMessage().partition(" (")[0] for record in caplog.records]]

    has_flowtable, said = play(act)
    assert said == ([] if has_flowtable else ["the kernel has no flowtable"])


def test_udp_client_gets_a_backend_after_a_flush() -> None:
    """Firewalls flush everything when they start. The kernel remembers a flow that got no backend."""

    async def act(scene: Scene, proxy: Proxy) -> str:
        async with proxy.serve(listener("udp", 4, scene.backend("a")), ignore):
            run("nft", "flush ruleset; add table inet others; add chain inet others in { ct state new accept; }")
            with scene.connect("udp", 4) as client:
                first = say_soon(client)
                await until(lambda: say_soon(client)[:2], "a ")
                return first

    assert play(act) == "refused"


@pytest.mark.parametrize("version", [4, 6])
@pytest.mark.parametrize("protocol", ["tcp", "udp"])
def test_server_of_the_node_keeps_its_port(protocol: str, version: int) -> None:
    """It may be a backend itself. Clients of the virtual IP that get no backend do not reach it."""

    async def act(scene: Scene, proxy: Proxy) -> list[str]:
        scene.backends["n1"] = scene.node
        scene.start("n1", PORT)
        run("ip", "address", "change", f"{VIPS[6]}/128", "dev", "e0", "nodad", "preferred_lft", "0")  # never a source
        own = evolve(scene.backend("n1", version), port=PORT)
        barred = NftOptions(source_ranges=(ip_network("192.0.2.0/24"),))
        heard: list[str] = []
        for backends, options in (([own], None), ([scene.backend("a", version)], None), ([own], barred), ([], None)):
            async with proxy.serve(listener(protocol, version, *backends, options=options), ignore):
                heard.append(ask(scene, protocol, version).split()[0])
        return heard

    assert play(act) == ["n1", "a", "refused", "refused"]


@pytest.mark.parametrize("version", [4, 6])
def test_backend_reaches_itself_without_masquerade(version: int) -> None:
    async def act(scene: Scene, proxy: Proxy) -> str:
        options = NftOptions(masquerade=False)
        async with proxy.serve(listener("tcp", version, scene.backend("a", version), options=options), ignore):
            return ask(scene, "tcp", version, scene.backends["a"])[0]

    assert play(act) == "a"


@pytest.mark.parametrize(
    ("drop", "accept", "chain"),
    [
        (
            (
                "nft",
                "add table inet wall; add chain inet wall on { type filter hook forward priority 0; policy drop; }",
            ),
            ("nft", "insert rule inet wall on ct status dnat accept"),
            ("inet", "wall", "on"),
        ),
        pytest.param(
            ("iptables-nft", "-P", "FORWARD", "DROP"),
            ("iptables-nft", "-I", "FORWARD", "-m", "conntrack", "--ctstate", "DNAT", "-j", "ACCEPT"),
            ("ip", "filter", "FORWARD"),
            marks=pytest.mark.skipif(shutil.which("iptables-nft") is None, reason="there is no iptables"),
        ),
    ],
    ids=["nft", "iptables"],
)
def test_firewall_that_drops_is_named_until_it_accepts(drop, accept, chain, monkeypatch) -> None:
    monkeypatch.setattr("kubevip_proxy_nft._proxy.COUNT_SECONDS", 0.05)
    monkeypatch.setattr("kubevip_proxy_nft._proxy.COUNT_PAUSE", 1)

    async def act(scene: Scene, proxy: Proxy) -> list[Any]:
        said: list[ListenerHealth] = []
        async with proxy.serve(listener("udp", 4, scene.backend("a")), said.append):
            run(*drop)
            with scene.connect("udp", 4) as client:
                client.send(b"?")
            await until(lambda: "a firewall drops forwarded packets" in said[-1].problem, True)
            seen = [await anyio.to_thread.run_sync(find_dropping_chains, [4])]
            run(*accept)
            seen += [ask(scene, "udp", 4)[0], await anyio.to_thread.run_sync(find_dropping_chains, [4])]
            await until(lambda: said[-1].problem, "")
        return seen

    assert play(act) == [[[*chain]], "a", []]


def test_disabled_firewall_is_not_named() -> None:
    async def act(scene: Scene, proxy: Proxy) -> list[Any]:
        run("nft", "add table inet wall; add chain inet wall on { type filter hook forward priority 0; policy drop; }")
        enabled = await anyio.to_thread.run_sync(find_dropping_chains, [4])
        run("nft", "add table inet wall { flags dormant; }")
        return [enabled, await anyio.to_thread.run_sync(find_dropping_chains, [4])]

    assert play(act) == [[["inet", "wall", "on"]], []]


def test_connections_end_with_their_backend_if_asked() -> None:
    """The backend still serves: only the port of its check is closed. It is given by name."""

    async def act(scene: Scene, proxy: Proxy) -> str:
        check = BackendCheck(type="tcp", port=9001, interval=0.2, timeout=0.2, close_connections=True)
        answer = [(socket.AF_INET, socket.SOCK_STREAM, 6, "", (scene.backend("a").address, 0))]
        with scene.backends["a"].entered():
            checked = socket.create_server(("", 9001), backlog=1000)
        with pytest.MonkeyPatch.context() as patch:
            patch.setattr(socket, "getaddrinfo", lambda *_, **__: answer)
            async with proxy.serve(
                listener("tcp", 4, Backend(address="a.test", port=9000), health_check=check), ignore
            ):
                await until(lambda: "goto draw4" in run("nft", "list", "ruleset"), True)  # it has passed its check
                client = scene.connect("tcp", 4)
                before = say(client)
                checked.close()
                await until(lambda: say(client), "reset")
        return before[0]

    assert play(act) == "a"
