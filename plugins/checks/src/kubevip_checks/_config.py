"""The keys of the checks `tcp`, `http` and `process`."""

from __future__ import annotations

from ipaddress import IPv4Address
from pathlib import Path

from attrs import frozen

from kubevip import CaFile, IPAddress, Port

_LOOPBACK = IPv4Address("127.0.0.1")


@frozen(kw_only=True)
class TcpConfig:
    """A port has to accept a connection."""

    port: Port
    """The port of the service."""
    address: IPAddress = _LOOPBACK
    """Where the service of this node listens. Never the virtual IP: there the holder answers for every node."""


@frozen(kw_only=True)
class HttpConfig:
    """A GET request has to get a good status."""

    port: Port | None = None
    """None: 80, or 443 with `tls`."""
    address: IPAddress = _LOOPBACK
    """As in `TcpConfig`."""
    path: str = "/"
    """The path that is requested, with its query if it has one."""
    host: str = ""
    """The header `Host`, and the name in the TLS handshake; empty: the address."""
    status: int | None = None
    """The status of a good answer; None: any from 200 to 399."""
    tls: bool = False
    """Whether to use HTTPS."""
    ca_file: CaFile | None = None
    """The authorities (PEM) that must have signed the certificate; None: any certificate will do."""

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
class ProcessConfig:
    """A process has to run."""

    name: str = ""
    """The process's name as `ps -e` shows it. The kernel keeps the first 15 bytes, and only those are compared."""
    pid_file: Path | None = None
    """A file whose first line is its process id."""
    immediate: bool = True
    """Whether the process's end makes the node unfit at once.

    Otherwise `fall` applies, which leaves time for a restart.
    """

    def __attrs_post_init__(self) -> None:
        if bool(self.name) == (self.pid_file is not None):
            raise ValueError("expected either name or pidFile")
        if self.name.startswith("/"):
            raise ValueError(f"name: expected a name without its folder, such as {Path(self.name).name}")


def show_server(server: TcpConfig) -> str:
    """Return "127.0.0.1:80" or "[::1]:80"."""
    return f"[{server.address}]:{server.port}" if server.address.version == 6 else f"{server.address}:{server.port}"


def _is_one_word(text: str) -> bool:
    return text.isascii() and text.isprintable() and " " not in text
