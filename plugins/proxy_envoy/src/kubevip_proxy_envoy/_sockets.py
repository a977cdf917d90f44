"""Resets Envoy's TCP connections to some backends through the kernel, as `ss --kill` does.

kubevip does this when a backend has been removed or has failed, because Envoy itself lets every running request finish.
An `End` is an IP address and a port.
"""

from __future__ import annotations

import os
from contextlib import suppress
from pathlib import Path
from typing import TYPE_CHECKING

from kubevip_dataplane.pool import read_proc_address
from kubevip_netfilter.sock_diag import end_connections_between

if TYPE_CHECKING:
    from collections.abc import Collection, Iterator

    from kubevip_netfilter.sock_diag import End


def reset_connections(pid: int, peers: Collection[End]) -> None:
    """Reset the connections of process `pid` to `peers`. Blocks for a moment.

    :raises OSError: without CAP_NET_ADMIN, or where the kernel lacks CONFIG_INET_DIAG_DESTROY.
    """
    end_connections_between((own, peer) for own, peer in _connections(pid) if peer in peers)


def _connections(pid: int) -> Iterator[tuple[End, End]]:
    """Yield both ends of each TCP socket of a process (proc(5))."""
    open_files: set[str] = set()
    for link in Path(f"/proc/{pid}/fd").iterdir():
        with suppress(FileNotFoundError):
            open_files.add(os.readlink(link))
    for table in (Path(f"/proc/{pid}/net/tcp"), Path(f"/proc/{pid}/net/tcp6")):
        for line in table.read_text().splitlines()[1:] if table.exists() else ():
            columns = line.split()
            if f"socket:[{columns[9]}]" in open_files:
                yield read_proc_address(columns[1]), read_proc_address(columns[2])
