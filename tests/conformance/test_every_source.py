"""Every source of the repository keeps the duties of `kubevip.abc.ConfigSource`, on both event loops."""

from __future__ import annotations

from collections.abc import Callable
from contextlib import AbstractAsyncContextManager
from ipaddress import IPv4Address
from itertools import count
from pathlib import Path

import anyio
import pytest
from attrs import frozen
from tests.conformance.rigs import open_cluster, opener
from tests.plugins.source_k8s.objects import service

from kubevip import Desired, Group, Kind, VirtualIP
from kubevip._plugins.builtin import STATIC, StaticConfig
from kubevip.abc import ConfigSource
from kubevip.testing import Edits, check_source, make_host
from kubevip_k8s import SERVICES
from kubevip_lab._network import sandbox
from kubevip_lab._network.network import DEVICE, SUBNET, open_network
from kubevip_source_file import _source
from kubevip_source_file.plugin import FILE, FileConfig

NATIVE = """\
apiVersion: kubevip/v1
virtualIPs:
- {{name: api, address: 192.0.2.{last}, interface: eth0}}
"""

ORIGINAL = """\
vip: 192.0.2.{last}
interface: eth0
gratuitousARP: true
singleNode: true
startAsLeader: true
localPeer: {{id: n1, address: 127.0.0.1, port: 10000}}
"""


@frozen(kw_only=True)
class Rig:
    """A source on a directory of its own; `prepare` writes what it reads and returns how to edit that."""

    name: str
    open: Callable[[Path], AbstractAsyncContextManager[ConfigSource]]
    prepare: Callable[[Path], Edits] = lambda folder: Edits()


def files_of(text: str) -> Callable[[Path], Edits]:
    def prepare(folder: Path) -> Edits:
        path, last = folder / "config.yaml", 1

        def write() -> None:
            fresh = path.with_suffix(".new")  # replaced by a rename, as editors and ConfigMap mounts do
            fresh.write_text(text.format(last=last))
            fresh.replace(path)

        def change() -> None:
            nonlocal last
            last += 1
            write()

        def spoil() -> None:
            path.write_text("virtualIPs: [\n")

        write()
        return Edits(change=change, touch=write, spoil=spoil, mend=write)

    return prepare


WANTED = Desired(
    groups=(Group(name="api", election="single"),),
    vips=(VirtualIP(name="api", address=IPv4Address("192.0.2.1"), group="api"),),
)

RIGS = [
    Rig(name="static", open=lambda folder: STATIC.open(StaticConfig(desired=WANTED), make_host(folder))),
    *(
        Rig(
            name=f"file-{name}",
            open=lambda folder: FILE.open(FileConfig(path=folder / "config.yaml"), make_host(folder)),
            prepare=files_of(text),
        )
        for name, text in (("native", NATIVE), ("original", ORIGINAL))
    ),
]


@pytest.fixture(params=RIGS, ids=lambda rig: rig.name)
def rig(request: pytest.FixtureRequest) -> Rig:
    found: Rig = request.param
    return found


@pytest.mark.process
@pytest.mark.anyio
async def test_source_keeps_its_duties(rig: Rig, tmp_path: Path, monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr(_source, "POLL_SECONDS", 0.1)  # files are watched in real time, of which this needs less
    edits = rig.prepare(tmp_path)
    await check_source(lambda: rig.open(tmp_path), edits, notice_within_seconds=1.5)


#: The keys of the sources that ask a server; `cluster` has those that name an API server.
WITH_SERVERS = {
    "cloud-provider": lambda cluster: cluster,
    "dhcp": lambda cluster: {"addresses": [{"name": "web", "hostName": "web", "interface": DEVICE}]},
    "k8s": lambda cluster: cluster,
    "manager": lambda cluster: {**cluster, "group": "api", "balance": {}, "nodeLabels": True},
    "starboard": lambda cluster: cluster,
}


@pytest.mark.netns
@pytest.mark.parametrize("name", WITH_SERVERS)
def test_source_keeps_its_duties_when_its_server_is_away(name, tmp_path):
    async def check():
        async with open_cluster(tmp_path) as cluster:
            hosts = count(80)

            def change():
                cluster.fake.put(SERVICES, service(ip=f"192.0.2.{next(hosts)}"))

            edits = Edits(change=change if name == "k8s" else None, away=cluster.way.cut_off)
            make = opener(Kind.SOURCE, name, tmp_path, WITH_SERVERS[name](cluster.access))
            await check_source(make, edits, notice_within_seconds=5 if name == "k8s" else 3, grace_seconds=10)

    def body():
        with open_network() as network, network.add_host("n1", SUBNET[11]).entered():
            anyio.run(check)

    sandbox.call(body)
