"""Runs an etcd server in the test network of `kubevip lab`, for nodes that elect their leader through etcd.

The server has its own host (a network namespace) on the lab's switch, so a node whose link is cut cannot reach it.
"""

from __future__ import annotations

import os
import shutil
import urllib.request
from contextlib import contextmanager
from pathlib import Path
from time import monotonic, sleep  # noqa: TID251 -- no event loop runs here
from typing import TYPE_CHECKING

from kubevip.errors import KubevipError
from kubevip_lab._network.daemon import Daemon
from kubevip_lab._network.network import SUBNET

if TYPE_CHECKING:
    from collections.abc import Generator

    from kubevip_lab._network.network import Network

HOST = "etcd"
ADDRESS = SUBNET[6]
PORT = 2379

_START_SECONDS = 30.0
_POLL_SECONDS = 0.05


@contextmanager
def open_etcd_server(network: Network, directory: Path) -> Generator[str]:
    """Run an etcd on a new host inside the block, and yield its URL. Its files and its log are below `directory`.

    :raises KubevipError: there is no etcd on this machine, or it does not start.
    """
    url = f"http://{ADDRESS}:{PORT}"
    arguments = [_find_program(), f"--data-dir={directory / HOST}", "--log-level=warn"]
    arguments += [f"--listen-client-urls={url}", f"--advertise-client-urls={url}", "--listen-peer-urls="]
    etcd = Daemon(host=network.add_host(HOST, ADDRESS), arguments=arguments, log=directory / f"{HOST}.log")
    etcd.start()
    try:
        _wait_until_ready(etcd, url)
        yield url
    finally:
        etcd.kill()


def _find_program() -> str:
    """Return where etcd is: in KUBEBUILDER_ASSETS, where `make apiserver` leaves it, or on PATH."""
    cache = Path(os.environ.get("XDG_CACHE_HOME") or Path.home() / ".cache") / "kubevip" / "apiserver"
    places = (os.environ.get("KUBEBUILDER_ASSETS", ""), *map(str, cache.glob("v*")), os.environ.get("PATH", ""))
    found = shutil.which("etcd", path=os.pathsep.join(filter(None, places)))
    if found is None:
        raise KubevipError("there is no etcd on this machine: `make apiserver` unpacks one, or put it on PATH")
    return found


def _wait_until_ready(etcd: Daemon, url: str) -> None:
    opener = urllib.request.build_opener(urllib.request.ProxyHandler({}))  # the lab cannot reach the user's proxy
    deadline = monotonic() + _START_SECONDS
    while True:
        try:
            with etcd.host.entered(), opener.open(f"{url}/health", timeout=1):
                return
        except OSError:
            if etcd.pid is None or monotonic() > deadline:
                raise KubevipError(f"etcd does not start: {''.join(etcd.last_lines(1)) or 'it says nothing'}") from None
            sleep(_POLL_SECONDS)
