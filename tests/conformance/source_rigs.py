"""Opens each configuration source of the repository, and changes its input."""

from __future__ import annotations

from collections.abc import Callable
from contextlib import AbstractAsyncContextManager
from ipaddress import IPv4Address
from pathlib import Path

from attrs import frozen

from kubevip import Desired, Group, VirtualIP
from kubevip._plugins.builtin import STATIC, StaticConfig
from kubevip.abc import ConfigSource
from kubevip.testing import Edits, make_host
from kubevip_lab._network.network import DEVICE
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

WANTED = Desired(
    groups=(Group(name="api", election="single"),),
    vips=(VirtualIP(name="api", address=IPv4Address("192.0.2.1"), group="api"),),
)

#: The keys of the sources that ask a server; `cluster` has those that name an API server.
WITH_SERVERS = {
    "cloud-provider": lambda cluster: cluster,
    "dhcp": lambda cluster: {"addresses": [{"name": "web", "hostName": "web", "interface": DEVICE}]},
    "k8s": lambda cluster: cluster,
    "manager": lambda cluster: {**cluster, "group": "api", "balance": {}, "nodeLabels": True},
    "starboard": lambda cluster: cluster,
}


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
