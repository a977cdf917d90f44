"""Every writer of nf_tables beside an administrator, whose real `nft` lists, saves, flushes and loads the ruleset."""

from __future__ import annotations

import json
import re
import socket
import subprocess
import time
from contextlib import asynccontextmanager
from functools import partial
from ipaddress import ip_address, ip_network
from pathlib import Path
from typing import NamedTuple

import anyio
import pytest
from anyio.to_thread import run_sync
from attrs import evolve
from tests.stages import long_except
from tests.support.checkout import PARTS, find_in_sources
from tests.support.proxies.nft_hosts import KINDS, PORT, VIPS, Scene, ignore, listener, run, say, scene
from tests.support.waiting import until

from kubevip import BackendCheck, Duration, Section, structure
from kubevip._plugins.machine import read_machine
from kubevip.testing import make_host
from kubevip_announce_arp._address.fence.fence import GATE_NAMES, Fence
from kubevip_announce_arp._address.fence.tables import key_of, table_name
from kubevip_firewall._config import EgressConfig, PortFilterConfig
from kubevip_firewall.plugin import EGRESS, PORT_FILTER
from kubevip_lab._network import sandbox
from kubevip_netfilter.nftables_socket import NftablesSocket
from kubevip_netfilter.nftables_writer import WriterSocket
from kubevip_proxy_nft._config import NftConfig, NftOptions
from kubevip_proxy_nft.plugin import NFT
from kubevip_starboard._agent import Starboard
from kubevip_starboard._backends.nftables import NftablesBackend

ADMINISTRATORS = """
table inet filter { chain input { type filter hook input priority 0; tcp dport 5432 drop; }; }
table inet nat {
  chain in { type nat hook prerouting priority -100; meta l4proto { tcp, udp } th dport 7000 redirect to :7001; }
}
"""
#: A thousand listeners that check again and again would overrun the backends.
ONCE = BackendCheck(type="tcp", interval=Duration(600), timeout=Duration(60))


class Form(NamedTuple):
    version: int
    protocol: str
    count: int

    @property
    def addresses(self):
        """The virtual IP, and further ones that no client asks for."""
        first = ip_address("10.20.0.0" if self.version == 4 else "fd20::")
        return [VIPS[self.version], *(first + 2 * number for number in range(1, self.count))]


def ask(at: Scene, form: Form, port: int, address=None, host=None) -> str:
    """Return what a client hears; "silent" if nothing comes soon."""
    with (host or at.client).entered():
        client = socket.socket(socket.AF_INET if form.version == 4 else socket.AF_INET6, KINDS[form.protocol])
    with client:
        client.settimeout(0.3)
        try:
            client.connect((str(address or VIPS[form.version]), port))
            return say(client)
        except TimeoutError:
            return "silent"
        except OSError:
            return "refused"


def set_up(host, settings: dict[str, str]) -> None:
    with host.entered():
        for name, value in settings.items():
            Path("/proc/sys/net", name).write_text(value)


def address_of(host, form: Form):
    return host.address if form.version == 4 else host.ipv6_address


# Each row runs a writer, and yields a function that returns whether the traffic shows the table's effect.


@asynccontextmanager
async def fence(at: Scene, form: Form, folder: Path, tg):
    """The virtual IP is closed, and the node's own address is open by a gate. Each address is a group."""
    own, gate = address_of(at.node, form), GATE_NAMES[0]
    run("ip", "link", "add", "late0", "type", "bridge")  # a device that does not exist at a boot
    link_local = ip_address(f"fe80::1%{socket.if_nametoindex('late0')}")
    made = Fence(WriterSocket(table_name("test")))
    made.install()
    made.add((str(it), key_of(it)) for it in (own, link_local, *form.addresses))
    made.lead({str(own): gate})

    async def renew():
        for turn in range(100_000):  # the first lifetime is shorter than the later ones
            made.check()
            made.renew({gate: time.monotonic() + (4 if turn else 1)})
            await anyio.sleep(0.1)

    tg.start_soon(renew)
    yield lambda: ask(at, form, PORT, own) == "refused" and ask(at, form, PORT) == "silent"


@asynccontextmanager
async def proxy(at: Scene, form: Form, folder: Path, tg):
    """Listeners of every kind: at random, in turn, by client and for some clients; at an address and at all."""
    backends = (at.backend("a", form.version), at.backend("b", form.version))
    some = (ip_network("10.0.0.0/8"), ip_network("fd00::/8"))
    kinds = (NftOptions(), NftOptions(balance="roundRobin"), NftOptions(client_affinity=True, source_ranges=some))
    first = listener(form.protocol, form.version, *backends, drain_seconds=0, health_check=ONCE)
    wanted = [evolve(first, address=it, options=kinds[number % 2]) for number, it in enumerate(form.addresses)]
    for port, options in enumerate((*kinds, NftOptions(masquerade=False)), 6000):
        wanted += [
            evolve(first, port=port, options=options),
            evolve(first, port=port + 10, options=options, address=None),
        ]
    async with balancing(at, form, folder, wanted) as has_effect:
        yield has_effect


@asynccontextmanager
async def direct_return(at: Scene, form: Form, folder: Path, tg):
    """By connection, and by client for some clients. The maps have flows when they are saved."""
    some = NftOptions(
        direct=True, client_affinity=True, source_ranges=(ip_network("10.0.0.0/8"), ip_network("fd00::/8"))
    )
    backends = [at.return_directly(name, form.version) for name in "ab"]
    first = listener(form.protocol, form.version, *backends, drain_seconds=0, health_check=ONCE)
    wanted = [evolve(first, address=it, options=NftOptions(direct=True)) for it in form.addresses]
    async with balancing(at, form, folder, [*wanted, evolve(first, port=6000, options=some)]) as has_effect:
        yield has_effect


@asynccontextmanager
async def balancing(at: Scene, form: Form, folder: Path, wanted):
    async with NFT.open(NftConfig(), evolve(make_host(folder), machine=read_machine)) as opened:
        serving = []

        async def serve(one):
            async with opened.serve(one, ignore):
                serving.append(one)
                await anyio.sleep_forever()

        async with anyio.create_task_group() as listeners:
            for one in wanted:
                listeners.start_soon(serve, one)
            await until(lambda: len(serving) >= len(wanted))
            yield lambda: ask(at, form, PORT)[:2] in ("a ", "b ")
            listeners.cancel_scope.cancel()


@asynccontextmanager
async def starboard(at: Scene, form: Form, folder: Path, tg):
    """The administrator's rule stands for kube-proxy, and leads to another port."""
    at.backends["node"] = at.node
    at.start("node", 7001)
    ranges = {"pool": tuple(map(ip_network, form.addresses))}
    agent = Starboard(NftablesBackend("test"), lambda: evolve(read_machine(), interfaces=()), ranges=ranges)
    tg.start_soon(agent.run, ignore)
    yield lambda: ask(at, form, 7000) == "refused"


@asynccontextmanager
async def port_filter(at: Scene, form: Form, folder: Path, tg):
    data = {"open": {str(it): [f"{form.protocol}/80"] for it in form.addresses}}
    async with PORT_FILTER.open(
        structure(Section(provider="it", data=data), PortFilterConfig), make_host(folder)
    ) as it:
        tg.start_soon(it.run, ignore)
        yield lambda: ask(at, form, 80) == "refused" and ask(at, form, 81) == "silent"


@asynccontextmanager
async def egress(at: Scene, form: Form, folder: Path, tg):
    """The client stands for a Pod, and reaches a backend through the node."""
    pod, server, vip = address_of(at.client, form), address_of(at.backends["a"], form), VIPS[form.version]
    set_up(at.node, {"ipv4/conf/all/send_redirects": "0", "ipv4/conf/e0/send_redirects": "0"})
    set_up(at.client, {"ipv6/conf/e0/accept_redirects": "0"})
    with at.client.entered():
        run("ip", "route", "add", str(server), "via", str(address_of(at.node, form)))
    rule = {"ports": [f"{form.protocol}/9000"], "allowed": [str(ip_network(server))], "denied": ["192.0.2.0/25"]}
    rules = [{"address": str(it), "sources": [str(pod if it == vip else it + 1)], **rule} for it in form.addresses]
    config = structure(Section(provider="it", data={"rules": rules, "cluster": ["10.244.0.0/16"]}), EgressConfig)
    async with EGRESS.open(config, make_host(folder)) as agent:
        tg.start_soon(agent.run, ignore)
        yield lambda: ask(at, form, 9000, server) == f"a {vip}"


#: By the package that has the writer.
ROWS = {
    "kubevip_announce_arp": [fence],
    "kubevip_proxy_nft": [proxy, direct_return],
    "kubevip_starboard": [starboard],
    "kubevip_firewall": [egress, port_filter],
}
#: The library is the means of all rows, and the lab writes only in network namespaces of its own. The cloud's table
#: is for IPv4 only, and test_anchors.py flushes and loads it.
NO_ROW = {"kubevip_netfilter", "kubevip_lab", "kubevip_announce_cloud"}
FORMS = [Form(4, "tcp", 1), Form(6, "udp", 1), Form(4, "udp", 1000), Form(6, "tcp", 1000)]


def test_every_writer_of_nf_tables_has_a_row() -> None:
    writes = re.compile(
        r"KeptTable\(|WriterSocket\(|NftablesSocket\b[\s\S]*\.commit\(|NFTables\([\s\S]*\"add\"|\"nft\", \"(add|-f)"
    )
    writers = {
        file.parts[file.parts.index("src", len(part.parts) - 1) + 1]
        for part in PARTS
        for file in find_in_sources(part, "**/*.py")
        if writes.search(file.read_text())
    }
    assert writers - NO_ROW == ROWS.keys()


def nft(*arguments: str, given: str = "", before: tuple[str, ...] = ()) -> str:
    done = subprocess.run([*before, "nft", *arguments], input=given, capture_output=True, text=True, timeout=60)
    assert (done.returncode, done.stderr) == (0, ""), (arguments, done.stderr[:2000])
    return done.stdout


def load(text: str, *options: str, before: tuple[str, ...] = ()) -> None:
    nft(*options, "-f", "-", given=text, before=before)


def generation() -> int:
    with NftablesSocket() as netlink:
        return netlink.generation()


async def disturb(has_effect, form: Form) -> str:
    """Do to the ruleset what administrators do, and see the writer mend its tables each time; return the saved text."""
    await until(partial(run_sync, has_effect), explain=lambda: "an effect")
    if form == FORMS[0]:
        at_rest = generation()
        await anyio.sleep(2.5)
        assert generation() == at_rest
    saved, as_json = await run_sync(nft, "list", "ruleset"), await run_sync(nft, "-j", "list", "ruleset")
    assert "dport 5432 drop" in saved
    listed = json.loads(as_json)["nftables"]
    tables = [it["table"] for it in listed if "table" in it]
    ours = [(it["family"], it["name"]) for it in tables if it["name"].startswith("kubevip")]
    family, name = next((it for it in ours if it[0] in ("ip", "ip6")), ours[0])
    at_a_boot = partial(load, before=("unshare", "--net"))
    await run_sync(at_a_boot, saved)
    if "typeof" not in saved or "typeof" in as_json:  # 1.0.6 writes no `typeof` in JSON
        listed.sort(key=lambda it: not it.keys() & {"table", "chain"})  # 1.0.6 lists a map before the chains it needs
        await run_sync(at_a_boot, json.dumps({"nftables": listed}), "-j")

    def stamp() -> list[str]:
        listed = subprocess.run(["nft", "list", "chain", family, name, "original"], capture_output=True, text=True)
        return re.findall(r"original_\w+", listed.stdout)

    def has_new_tables() -> bool:
        now = stamp()
        return len(now) == 1 and now[0] not in old

    loads = ["flush ruleset\n" + saved]
    if form.count == 1:
        loads += [saved, "flush ruleset\n" + ADMINISTRATORS, f"flush table {family} {name}"]
        loads += [f"add table {family} {name} {{ flags dormant; }}"]
    old: set[str] = set()
    for text in loads:
        old.update(stamp())
        await run_sync(load, text)
        await until(partial(run_sync, has_new_tables), explain=lambda text=text: f"new tables after {text[:40]!r}")
        await until(partial(run_sync, has_effect), explain=lambda text=text: f"an effect after {text[:40]!r}")
    return saved


@pytest.mark.netns
@pytest.mark.slow
@pytest.mark.parametrize("form", long_except(FORMS, FORMS[0], FORMS[-1]), ids=lambda form: "-".join(map(str, form)))
@pytest.mark.parametrize("row", [row for rows in ROWS.values() for row in rows], ids=lambda row: row.__name__)
def test_writer_works_as_before_after_a_firewall_is_loaded(row, form: Form, tmp_path: Path) -> None:
    """At rest it makes no transaction. When it is gone, a saved copy of its table has no effect."""

    async def main(at: Scene) -> None:
        load(ADMINISTRATORS)
        set_up(at.node, {"ipv4/icmp_ratelimit": "0", "ipv6/icmp/ratelimit": "0"})
        async with anyio.create_task_group() as tg:
            async with row(at, form, tmp_path, tg) as has_effect:
                saved = await disturb(has_effect, form)
            tg.cancel_scope.cancel()
        # The agents' tables time out, which a shorter time in the file hastens.
        load("flush ruleset\n" + re.sub(r"0x00000001 expires \w+", "0x00000001 expires 100ms", saved))
        await anyio.sleep(0.2)
        with at.client.entered():
            run("ip", "neighbour", "flush", "all")
        assert not await run_sync(has_effect)

    def body() -> None:
        with scene() as at:
            anyio.run(main, at)

    sandbox.call(body)
