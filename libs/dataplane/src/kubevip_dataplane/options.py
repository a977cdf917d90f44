"""User options for load balancers of several proxies. Imports nothing heavy: it is loaded by `kubevip check`."""

from __future__ import annotations

import re
from collections import Counter
from ipaddress import IPv4Network, IPv6Network
from pathlib import Path
from typing import TYPE_CHECKING, Literal
from urllib.parse import urlsplit

from attrs import field, frozen

from kubevip import CaFile, ClientCertificateFile, Duration, ServerCertificateFile

if TYPE_CHECKING:
    from collections.abc import Iterable, Iterator, Sequence

    from kubevip import Backend, BackendCheck, CheckStep
    from kubevip_dataplane._messages import Message
    from kubevip_dataplane.pem import PemFiles

#: The name of the route for clients that match no other route.
DEFAULT_ROUTE = "default"


def path_of(backend: Backend) -> str:
    """Return the path of a backend's URL without the last slash; "" if it has none."""
    return urlsplit(backend.url).path.rstrip("/") if backend.url else ""


def check_host_pattern(pattern: str) -> None:
    """Raise ValueError unless `pattern` is a host name, or `*.` and a domain."""
    if not re.fullmatch(r"(?:\*\.)?[\w-]{1,63}(?:\.[\w-]{1,63}){0,126}", pattern, re.ASCII):
        raise ValueError(f"expected a name like shop.example.org or *.example.org, got {pattern[:80]!r}")


def check_workers(workers: int | Literal["auto"]) -> None:
    """Raise ValueError unless `workers` is a number of processes that a proxy may have."""
    if workers != "auto" and not 1 <= workers <= 256:
        raise ValueError(f"workers: expected auto or an integer 1-256, got {workers}")


def find_bad_timeouts(**seconds: float) -> list[str]:
    """Return a problem for each of these keys whose time is not above 0."""
    return [f"{key}: expected more than 0 s" for key, span in seconds.items() if span <= 0]


def find_bad_numbers(**numbers: tuple[int, int, int]) -> list[str]:
    """Return a problem for each key whose value is out of range. Each argument is (value, minimum, maximum)."""
    return [
        f"{key}: expected an integer {minimum}-{maximum}, got {value}"
        for key, (value, minimum, maximum) in numbers.items()
        if not minimum <= value <= maximum
    ]


@frozen(kw_only=True)
class BackendLimit:
    """How many clients one backend serves at a time, and how many more may wait: `backendLimit: {connections: 100}`."""

    connections: int
    """The maximum number of concurrent connections (in HTTP: requests) of one backend. It is divided among the workers;
    each worker gets at least one."""
    waiting: int = 1000
    """How many more clients may queue until a backend has room. Clients beyond that are rejected immediately."""
    timeout: Duration = field(default=Duration(5.0))
    """How long a client waits before it is turned away."""

    def __attrs_post_init__(self) -> None:
        problems = find_bad_numbers(connections=(self.connections, 1, 1_000_000), waiting=(self.waiting, 0, 1_000_000))
        problems += find_bad_timeouts(timeout=self.timeout)
        if problems:
            raise ValueError("; ".join(problems))

    def wire(self, workers: int) -> Message:
        """Return the share of each of `workers` processes, as they read it."""
        return {
            "connections": -(-self.connections // workers),
            "waiting": -(-self.waiting // workers),
            "seconds": self.timeout,
        }


@frozen(kw_only=True)
class RelayOptions:
    """The options of a load balancer that the proxies tcp and http have in common."""

    connect_timeout: Duration = field(default=Duration(1.0))
    """How long a backend may take to accept before the next one is tried. A lost first packet costs a second."""
    tries: int = 3
    """Backends that are tried for one client, each at most once, before it is reset."""
    idle_timeout: Duration = field(default=Duration(3600.0))
    """How long a connection may be silent in both directions before it is reset."""
    keepalive: Duration = field(default=Duration(30.0))
    """The idle time, in whole seconds, after which the kernel sends TCP keepalive probes. A peer that does not answer
    is dropped after the same time again. This also keeps the connection alive in firewalls."""
    max_connections: int = 10_000
    """Connections that a listener relays at a time; further clients wait in its queue until one ends. Each takes two
    file descriptors."""
    balance: Literal["roundRobin", "leastConnections"] = "roundRobin"
    """How a backend is chosen: by weighted round robin, or by the fewest clients relative to its weight.

    Least connections suits connections of very different lengths. Each worker counts only its own clients.
    """
    backups: Literal["all", "first"] = "all"
    """Whether all backups share the clients while no other backend is up, or only the first one that is up."""
    backend_limit: BackendLimit | None = None
    """How many connections (in HTTP: requests) one backend gets at a time, and how long others wait; default: no
    limit."""
    slow_start: Duration = field(default=Duration(0.0))
    """The time in which a new or recovered backend ramps up from a tenth of its weight to its full weight. Use it for
    backends that need to warm up. Clients with a sticky session keep their backend."""
    client_affinity: bool = False
    """Sticky sessions: whether all connections (in HTTP: requests) from one client address go to the same backend while
    it is up. All workers and nodes choose the same backend. Clients behind one NAT address share a backend."""
    proxy_protocol_from: tuple[IPv4Network | IPv6Network, ...] = ()
    """Networks of proxies whose connections begin with the address of their client (PROXY protocol, version 1 or 2).
    A connection from there without that header is ended."""

    def __attrs_post_init__(self) -> None:
        if problems := self.find_problems():
            raise ValueError("; ".join(problems))

    def find_problems(self) -> list[str]:
        """Return a problem for each invalid option; a subclass adds those of its own options."""
        problems = find_bad_timeouts(
            connectTimeout=self.connect_timeout, idleTimeout=self.idle_timeout, keepalive=self.keepalive
        )
        if self.slow_start < 0:
            problems.append("slowStart: expected 0 s or more")
        return problems + find_bad_numbers(
            tries=(self.tries, 1, 16), maxConnections=(self.max_connections, 1, 1_000_000)
        )

    def wire(self, workers: int) -> Message:
        """Return these options as `worker.Settings` reads them; `workers` processes share the connections evenly."""
        return {
            "connectSeconds": self.connect_timeout,
            "tries": self.tries,
            "idleSeconds": self.idle_timeout,
            "keepaliveSeconds": self.keepalive,
            "mostConnections": -(-self.max_connections // workers),
            "balance": self.balance,
            "backups": self.backups,
            "backendLimit": None if self.backend_limit is None else self.backend_limit.wire(workers),
            "slowStartSeconds": self.slow_start,
            "proxyProtocolFrom": [str(network) for network in self.proxy_protocol_from],
            "clientAffinity": self.client_affinity,
        }


@frozen(kw_only=True)
class Certificate:
    """A certificate and its key, as PEM files. Changed files are reloaded within seconds."""

    cert_file: ServerCertificateFile
    """The certificate, followed by its intermediate certificates."""
    key_file: Path | None = None
    """The key, not encrypted; default: it is in `certFile`, too."""

    @property
    def files(self) -> tuple[str, str]:
        """The files of the certificate and of its key."""
        return str(self.cert_file), str(self.key_file or self.cert_file)


@frozen(kw_only=True)
class FrontTls:
    """The TLS settings for clients."""

    certificates: tuple[Certificate, ...]
    """The server certificates: a client gets the one that contains the name that it asks for (SNI), else the first."""
    client_ca_file: CaFile | None = None
    """A PEM file of CAs. If set, clients have to present a certificate that one of them signed."""
    client_certificate: Literal["required", "optional"] = "required"
    """With `clientCaFile`: whether a client without a certificate is turned away."""
    least_version: Literal["1.2", "1.3"] = field(
        default="1.2", metadata={"key": "minVersion", "old_key": "leastVersion"}
    )
    """The oldest version of TLS that clients may speak."""

    def __attrs_post_init__(self) -> None:
        if not self.certificates:
            raise ValueError("certificates lists nothing: clients could be shown none")


@frozen(kw_only=True)
class WorkerTls(FrontTls):
    """The TLS settings for clients, with the keys that only the proxies tcp and http have."""

    certificates: tuple[Certificate, ...] = ()
    """The server certificates: a client gets the one that contains the name that it asks for (SNI), else the first."""
    certificate_folder: ServerCertificateFile | None = field(
        default=None, metadata={"key": "certificateDirectory", "old_key": "certificateFolder"}
    )
    """A directory of further certificates: its files `*.pem` and `*.crt`, in the order of their names. A key is in the
    certificate's file, or beside it: `shop.crt.key` or `shop.key` for `shop.crt`."""
    ciphers: str | None = None
    """The TLS 1.2 ciphers, in OpenSSL's list format. Default: Python's ciphers, which all have forward secrecy."""

    def __attrs_post_init__(self) -> None:
        if self.certificate_folder is None:
            super().__attrs_post_init__()

    def wire(self) -> Message:
        """Return these settings as `kubevip_dataplane.certificates.Certificates` reads them."""
        return {
            "certificates": [it.files for it in self.certificates],
            "clientCaFile": None if self.client_ca_file is None else str(self.client_ca_file),
            "folder": None if self.certificate_folder is None else str(self.certificate_folder),
            "leastVersion": self.least_version,
            "ciphers": self.ciphers,
            "isClientCertificateNeeded": self.client_certificate == "required",
        }


@frozen(kw_only=True)
class BackendTls:
    """The TLS settings for backends of `https://`."""

    ca_file: CaFile | None = None
    """A PEM file of the CAs that may sign a backend's certificate. Default: the CAs that this machine trusts."""
    verify: bool = True
    """Whether a backend has to show a certificate that can be verified. With `false` an attacker on the way can read
    and change the traffic."""
    server_name: str | None = None
    """The name to verify in the certificates of all backends. Default: the host in each backend's URL."""
    cert_file: ClientCertificateFile | None = None
    """The certificate (PEM) that backends are shown, if they ask for one."""
    key_file: Path | None = None
    """The certificate's key; default: it is in `certFile`, too."""

    def __attrs_post_init__(self) -> None:
        if self.ca_file is not None and not self.verify:
            raise ValueError("verify: false ignores caFile; leave one of them out")
        if self.key_file is not None and self.cert_file is None:
            raise ValueError("keyFile without certFile")


def find_pem_files(front: FrontTls | None, back: BackendTls) -> Iterator[tuple[tuple[str | int, ...], PemFiles]]:
    """Yield the files that `tls` and `backendTls` name, each with its path in the configuration."""
    from kubevip_dataplane.pem import DIRECTORY  # a plugin's entry module loads this one, and no more of the library

    if front is not None:
        for index, certificate in enumerate(front.certificates):
            yield ("tls", "certificates", index), certificate.files
        if front.client_ca_file is not None:
            yield ("tls", "clientCaFile"), (str(front.client_ca_file),)
        if isinstance(front, WorkerTls) and front.certificate_folder is not None:
            yield ("tls", "certificateDirectory"), (DIRECTORY, str(front.certificate_folder))
    if back.ca_file is not None:
        yield ("backendTls", "caFile"), (str(back.ca_file),)
    if back.cert_file is not None:
        yield ("backendTls", "certFile"), (str(back.cert_file), str(back.key_file or back.cert_file))


def wire_check(check: BackendCheck) -> Message:
    """Encode `check` for a worker."""
    return {
        "type": check.type,
        "port": check.port,
        "host": check.host,
        "path": check.path,
        "sendHex": check.sent_bytes.hex(),
        "expectHex": check.expected_bytes.hex(),
        "expectPattern": check.expect_pattern,
        "then": [_wire_step(step) for step in check.then] or None,
        "method": check.method,
        "status": check.statuses[0] if check.status is not None else None,
        "highestStatus": check.statuses[1],
        "caFile": None if check.ca_file is None else str(check.ca_file),
        "intervalSeconds": check.interval,
        "retrySeconds": check.retry_interval,
        "downSeconds": check.down_interval,
        "timeoutSeconds": check.timeout,
        "connectSeconds": check.connect_timeout,
        "rise": check.rise,
        "fall": check.fall,
        "closeConnections": check.close_connections,
    }


def _wire_step(step: CheckStep) -> Message:
    return {
        "sendHex": step.sent_bytes.hex(),
        "expectHex": step.expected_bytes.hex(),
        "expectPattern": step.expect_pattern,
    }


def name_routes(written: Sequence[tuple[str, str]]) -> list[str]:
    """Return a name for each route, given as (`name`, description). Unnamed routes get unique names."""
    counts = Counter(name or described for name, described in written)
    return [
        name or (described if counts[described] == 1 and described != DEFAULT_ROUTE else f"{described} #{number}")
        for number, (name, described) in enumerate(written, 1)
    ]


def find_disagreements(key: str, routes: Iterable[tuple[Sequence[str], object]]) -> list[str]:
    """Return a problem if two routes share a backend but differ in `key`. Each route is (backends, value)."""
    seen: dict[str, object] = {}
    disputed = [name for backends, value in routes for name in backends if seen.setdefault(name, value) != value]
    return [f"routes: two routes that name {name} differ in {key}; give both the same" for name in disputed[:1]]
