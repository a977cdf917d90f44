"""The etcd of a lab whose nodes elect by one: a process on a host of its own.

It is on the lab's switch like everybody else, so a node whose link is cut does not reach it.
"""

from __future__ import annotations

import os
import shutil
import urllib.request
from contextlib import contextmanager
from pathlib import Path
from time import monotonic, sleep  # noqa: TID251 -- no event loop runs here
from typing import TYPE_CHECKING

from attrs import frozen

from kubevip.errors import KubevipError
from kubevip_lab._network.network import SUBNET

if TYPE_CHECKING:
    import subprocess
    from collections.abc import Generator

    from kubevip_lab._network.host import Host
    from kubevip_lab._network.network import Network

HOST = "etcd"
ADDRESS, PORT = SUBNET[6], 2379

_START_SECONDS, _LOOK_SECONDS = 30.0, 0.05


@frozen(kw_only=True)
class EtcdServer:
    """A running etcd: its `url`, and a description for people."""

    url: str
    description: str


@contextmanager
def open_etcd_server(network: Network, directory: Path) -> Generator[EtcdServer]:
    """Run an etcd on a new host of the network until left. Its files and its log are below `directory`.

    :raises KubevipError: there is none on this machine, or it does not start.
    """
    program = _find_program()
    host = network.add_host(HOST, ADDRESS)
    url, log = f"http://{ADDRESS}:{PORT}", directory / f"{HOST}.log"
    arguments = [program, f"--data-dir={directory / HOST}", "--log-level=warn"]
    arguments += [f"--listen-client-urls={url}", f"--advertise-client-urls={url}", "--listen-peer-urls="]
    with log.open("ab") as errors:
        process = host.start(arguments, output=errors)
    try:
        _wait_until_ready(host, url, process, log)
        yield EtcdServer(url=url, description=f"etcd runs on {HOST} {ADDRESS}:{PORT}")
    finally:
        process.kill()
        process.wait()


def _find_program() -> str:
    """Return where etcd is: in KUBEBUILDER_ASSETS, where `make apiserver` leaves it, or on PATH."""
    cache = Path(os.environ.get("XDG_CACHE_HOME") or Path.home() / ".cache") / "kubevip" / "apiserver"
    places = (os.environ.get("KUBEBUILDER_ASSETS", ""), *map(str, cache.glob("v*")), os.environ.get("PATH", ""))
    found = shutil.which("etcd", path=os.pathsep.join(filter(None, places)))
    if found is None:
        raise KubevipError("there is no etcd on this machine: `make apiserver` unpacks one, or put it on PATH")
    return found


def _wait_until_ready(host: Host, url: str, process: subprocess.Popen[bytes], log: Path) -> None:
    deadline = monotonic() + _START_SECONDS
    while True:
        try:
            with host.entered(), urllib.request.urlopen(f"{url}/health", timeout=1):
                return
        except OSError:
            if process.poll() is not None or monotonic() > deadline:
                words = log.read_text(errors="replace").strip().splitlines()[-1:] or ["it says nothing"]
                raise KubevipError(f"etcd does not start: {words[0]}") from None
            sleep(_LOOK_SECONDS)
