"""Runs a real nginx on every node of `kubevip lab`. It plays a user's own service, which the virtual IP must follow.

The fault "nginx" kills the server on the node that holds the address, and a health check must then move the address.
"""

from __future__ import annotations

from contextlib import contextmanager
from typing import TYPE_CHECKING

from kubevip_lab._network.daemon import Daemon, find_program
from kubevip_lab._network.lab import VIP_PORT

if TYPE_CHECKING:
    from collections.abc import Generator
    from pathlib import Path

    from kubevip_lab._network.lab import Lab

_TEMPORARY = ("client_body", "proxy", "fastcgi", "uwsgi", "scgi")


def find_nginx() -> str:
    """Return the program's path, or raise `NotPermittedError`."""
    return find_program("nginx", "try apt-get install nginx")


def pid_file(directory: Path, node: str) -> Path:
    """Return the pid file of a node's nginx. A process name is ambiguous, because all nodes share one PID namespace."""
    return directory / f"{node}-nginx.pid"


@contextmanager
def open_nginx(lab: Lab, directory: Path) -> Generator[None]:
    """Run an nginx on every node while the body runs, as `lab.web_servers`; each answers with its node's name."""
    try:
        for node in lab.nodes:
            file = directory / f"{node}-nginx.conf"
            temp_paths = "".join(f"{name}_temp_path {directory}/nginx; " for name in _TEMPORARY)
            # One process: a master would change its workers' user, which a user namespace refuses.
            file.write_text(
                f"daemon off; master_process off; user root root; pid {pid_file(directory, node)}; events {{}}\n"
                f"http {{ access_log off; {temp_paths}server {{ listen {VIP_PORT}; return 200 {node}; }} }}\n"
            )
            arguments = [find_nginx(), "-e", "stderr", "-c", str(file)]
            log = directory / f"{node}-nginx.log"
            lab.web_servers[node] = Daemon(host=lab.network.hosts[node], arguments=arguments, log=log)
            lab.web_servers[node].start()
        yield
    finally:
        for server in lab.web_servers.values():
            server.kill()
