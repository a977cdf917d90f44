"""The configuration keys of the health checks `tcp`, `http`, `dns` and `process`.

A check tests a service on this node. While it fails, the node is unfit, and its virtual IPs move to another node. The
docstrings are the text of the configuration reference.
"""

from __future__ import annotations

from ipaddress import IPv4Address
from pathlib import Path
from typing import Literal

from attrs import frozen

from kubevip import BackendCheck, CaFile, IPAddress, Port

_LOOPBACK = IPv4Address("127.0.0.1")
_DNS_PORT = Port(53)


@frozen(kw_only=True)
class TcpConfig:
    """The check `tcp` passes while a service on this node accepts TCP connections.

    The kernel answers this check, so a hung or suspended service passes until its accept queue is full. The checks
    themselves fill that queue only at a loopback address, and that can take hours. Use an `http` or `exec` check to
    find a hang.
    """

    port: Port
    """The TCP port that has to accept a connection."""
    address: IPAddress = _LOOPBACK
    """The address at which the service listens on this node. Never use the virtual IP, because every node would then
    test the holder's service instead of its own.
    """


@frozen(kw_only=True)
class HttpConfig:
    """The check `http` passes while a web server on this node answers a GET request with a good status."""

    port: Port | None = None
    """The port of the web server. The default is 80, or 443 with `tls: true`."""
    address: IPAddress = _LOOPBACK
    """The address at which the web server listens on this node. Never use the virtual IP, because every node would then
    test the holder's server instead of its own.
    """
    path: str = "/"
    """The path that the check requests. The path may include a query."""
    host: str = ""
    """The `Host` header of the request, and the server name in the TLS handshake. The default is the value of
    `address`.
    """
    status: int | None = None
    """The HTTP status that the response must have, from 200 to 599. By default any status from 200 to 399 passes. The
    check does not follow redirects.
    """
    tls: bool = False
    """If true, the check uses HTTPS."""
    ca_file: CaFile | None = None
    """A PEM file with the CAs that may sign the server's certificate. This key needs `tls: true`. Without this key the
    check accepts any certificate.
    """

    def __attrs_post_init__(self) -> None:
        if not self.path.startswith("/") or not _is_one_word(self.path):
            raise ValueError(f"path: expected a path like /healthz, got {self.path[:80]!r}")
        if not _is_one_word(self.host):
            raise ValueError(f"host: expected a name like www.example.org, got {self.host[:80]!r}")
        if self.status is not None and not 200 <= self.status <= 599:
            raise ValueError(f"status: expected 200-599, got {self.status}")
        if self.ca_file is not None and not self.tls:
            raise ValueError("caFile: also set `tls: true`")

    @property
    def server(self) -> TcpConfig:
        """Where the request goes."""
        return TcpConfig(address=self.address, port=self.port or Port(443 if self.tls else 80))


@frozen(kw_only=True)
class DnsConfig:
    """The check `dns` passes while a name server on this node answers a query over UDP."""

    query: str | None = None
    """The name that the check asks for, such as `example.org`. The server passes if it responds without an error.
    Choose a name that the server knows itself, so that the check does not depend on other servers. By default the check
    asks for the root zone, and any response passes, even a refusal.
    """
    query_type: Literal["A", "AAAA", "CNAME", "MX", "NS", "PTR", "SOA", "SRV", "TXT"] = "A"
    """The type of record that the check asks for."""
    port: Port = _DNS_PORT
    """The UDP port of the name server."""
    address: IPAddress = _LOOPBACK
    """The address at which the name server listens on this node. Never use the virtual IP, because every node would
    then test the holder's server instead of its own.
    """

    def __attrs_post_init__(self) -> None:
        BackendCheck(type="dns", query=self.query, query_type=self.query_type)  # raises ValueError for a bad query


@frozen(kw_only=True)
class ProcessConfig:
    """The check `process` passes while a process is running on this node.

    Identify the process by either `name` or `pidFile`. In a container, kubevip has to see the processes of the host
    (`hostPID: true` in a Pod).

    This check only tests that the process exists. A hung or suspended process passes, so add an `http` or `exec` check.
    """

    name: str = ""
    """The name of the process as `ps -e` shows it, without a directory. The check passes while any process has this
    name. Only the first 15 bytes are compared, because the kernel keeps no more.
    """
    pid_file: Path | None = None
    """A file whose first line is the process ID. Use this key instead of `name`. kubevip needs permission to read the
    file.
    """
    immediate: bool = True
    """If true, the node becomes unfit as soon as the process exits, so even a restart of the service causes a failover.
    If false, the node becomes unfit only after `fall` failed checks, which leaves time for a restart.
    """

    def __attrs_post_init__(self) -> None:
        if bool(self.name) == (self.pid_file is not None):
            raise ValueError("expected either name or pidFile")
        if self.name.startswith("/"):
            raise ValueError(f"name: expected a name without its directory, such as {Path(self.name).name}")


def show_server(server: TcpConfig | DnsConfig) -> str:
    """Return "127.0.0.1:80" or "[::1]:80"."""
    return f"[{server.address}]:{server.port}" if server.address.version == 6 else f"{server.address}:{server.port}"


def _is_one_word(text: str) -> bool:
    return text.isascii() and text.isprintable() and " " not in text
