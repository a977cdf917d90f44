"""The configuration classes that the proxies share: timeouts, limits, balancing and TLS.

The docstrings of their fields become the configuration reference. The `wire` functions encode the options as JSON for
the worker processes that relay the traffic. This module imports nothing heavy, because every `kubevip check` loads it.
"""

from __future__ import annotations

import re
from collections import Counter
from ipaddress import IPv4Network, IPv6Network, collapse_addresses
from pathlib import Path
from typing import TYPE_CHECKING, Literal
from urllib.parse import urlsplit

from attrs import field, frozen

from kubevip import CaFile, ClientCertificateFile, Duration, IPAddress, ServerCertificateFile, UsesAutomaticCertificates
from kubevip_keeper.tls import list_ciphers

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
    if not re.fullmatch(r"(?:\*\.)?[\w-]{1,63}(?:\.[\w-]{1,63}){0,126}\.?", pattern, re.ASCII):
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
    """A backend limit protects each backend from overload, and makes further clients wait in a queue.

    An example is `backendLimit: {connections: 100}`. The proxy `tcp` counts connections, and the proxy `http` counts
    requests. A request that the proxy `http` turns away gets the status 503.
    """

    connections: int
    """The maximum number of connections that one backend serves at a time, from 1 to 1000000. The proxy `http` counts
    requests instead of connections. The number is divided among the proxy's worker processes, and each worker gets at
    least one.
    """
    waiting: int = 1000
    """How many further clients may wait in the queue until a backend has room, from 0 to 1000000. When the queue is
    full, new clients are turned away at once.
    """
    timeout: Duration = field(default=Duration(5.0))
    """How long a client may wait in the queue for a backend before the proxy turns the client away."""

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
class BackendOptions:
    """The options of a load balancer that the proxies tcp, http and nft have in common."""

    single_backend: bool = field(default=False, metadata={"orders_backends": True})
    """If true, all clients go to one backend, and stay there until it fails its `healthCheck` or is drained. kubevip
    then resets its connections, and switches to the first backend in the list that is up. It does not switch back, not
    even after a failover. Use this key for a database cluster that should get writes on one server. The key needs a
    `healthCheck`, and excludes routes that name backends.
    """
    close_backup_connections: bool = False
    """If true, kubevip resets the connections to a fallback (a backend with `backup: true`) as soon as it is no longer
    needed, so that all clients return together. A fallback then gets clients only after the other backends have failed
    their `healthCheck`, and not after a single refused connection. The key needs a `healthCheck`, and excludes routes
    that name backends.
    """
    source_address: IPAddress | None = None
    """The address from which kubevip connects to the backends, such as the load balancer's virtual IP. Use this key for
    a backend that allows only one address. It applies to the backends of its IP version. Health checks use the address
    too, so only the node that serves the load balancer runs them, and their results do not move the virtual IP. By
    default the kernel chooses one of the node's own addresses.
    """

    @property
    def switching_key(self) -> str:
        """The key that makes health checks decide which backends are active; "" if neither is set."""
        if self.single_backend:
            return "singleBackend"
        return "closeBackupConnections" if self.close_backup_connections else ""

    def find_route_conflicts(self, routes: Iterable[Sequence[str]]) -> list[str]:
        """Return a problem if these options exclude the routes, each of which is given as its backends."""
        message = f"{self.switching_key}: it cannot apply to the backends of routes; give them their own load balancer"
        return [message] if self.switching_key and any(routes) else []

    @property
    def wired_source(self) -> str | None:
        """`source_address`, as the workers read it."""
        return None if self.source_address is None else str(self.source_address)


class _DefaultTries(int):
    """The value of `tries` when the key is not set. Plugins read a number there, so it cannot be None."""


def tries_field() -> int:
    """Return the field `tries`, whose default differs from an explicit 3, also when an edit is compared."""
    return field(default=_DefaultTries(3), eq=lambda it: (it, type(it)))


@frozen(kw_only=True)
class RelayOptions(BackendOptions):
    """The options of a load balancer that the proxies tcp and http have in common."""

    connect_timeout: Duration = field(default=Duration(1.0))
    """How long a backend may take to accept a connection before the proxy tries the next backend. For an `https://`
    backend of the proxy `http`, this includes the TLS handshake. The kernel resends a lost SYN packet only after one
    second, so a connection survives such a loss only if this timeout is longer than that.
    """
    tries: int = tries_field()
    """How many backends the proxy tries for one client, from 1 to 16. The proxy tries each backend at most once. If
    none accepts the connection, the proxy resets the client's connection. Unless you set this key, the proxy also hides
    a quick restart: for 3 seconds after a backend begins to refuse connections, such a client waits, and the proxy
    tries again every second.
    """
    idle_timeout: Duration = field(default=Duration(3600.0))
    """How long a connection may carry no data in either direction before the proxy resets it."""
    keepalive: Duration = field(default=Duration(30.0))
    """How long a connection may be idle before the kernel sends TCP keepalive probes, in whole seconds. If the probes
    stay unanswered for the same length of time, the kernel drops the connection. The probes also keep firewalls from
    forgetting an idle connection.
    """
    max_connections: int = 10_000
    """The maximum number of client connections that one listener serves at a time, from 1 to 1000000. Further clients
    wait in the listen queue until a connection ends. Each connection uses two file descriptors.
    """
    balance: Literal["roundRobin", "leastConnections"] = "roundRobin"
    """How the proxy chooses a backend. `roundRobin` uses the backends in turn, according to their weights.
    `leastConnections` chooses the backend with the fewest connections relative to its weight, which suits connections
    of very different lengths. The proxy `http` counts requests instead of connections. Each worker process counts only
    its own traffic.
    """
    backups: Literal["all", "first"] = field(default="all", metadata={"orders_backends": True})
    """Which fallbacks (backends with `backup: true`) get the clients while all other backends are down. With `all`, the
    fallbacks share the clients. With `first`, only the first fallback that is up gets them.
    """
    backend_limit: BackendLimit | None = None
    """Limits how many connections each backend gets at a time, and makes further clients wait in a queue. The proxy
    `http` counts requests instead of connections, and answers with the status 503 when it turns a request away. By
    default there is no limit.
    """
    slow_start: Duration = field(default=Duration(0.0))
    """The time in which a new or recovered backend ramps up from a tenth of its weight to its full weight. Use this key
    for backends that need to warm up. Clients with a sticky session keep their backend. `0s` turns slow start off.
    """
    client_affinity: bool = False
    """If true, the proxy uses sticky sessions by client address. All connections or HTTP requests from one address go
    to the same backend, as long as that backend is up and below its `backendLimit`. All workers and all nodes choose
    the same backend. Clients behind one NAT address share a backend.
    """
    proxy_protocol_from: tuple[IPv4Network | IPv6Network, ...] = ()
    """The networks of proxies in front of kubevip that use the PROXY protocol. A connection from these networks must
    begin with a PROXY header of version 1 or 2, or else kubevip closes the connection. kubevip treats the address in
    that header as the client's address. Networks that contain every address, such as `0.0.0.0/0`, cannot be combined
    with `sourceRanges` or with a condition on the source, because any client could then choose its address.
    """

    def __attrs_post_init__(self) -> None:
        problems = self.find_problems()
        if problems:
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

    def _find_forgeable(self, **trusted: Sequence[IPv4Network | IPv6Network]) -> dict[str, str]:
        """Return a message for each key that lets any client choose its address. Call this if a rule tests the address.

        These are not among `find_problems`, because a node with such a file has to start and serve its other clients.

        :param trusted: by their key, further networks whose peers may name the client's address.
        """
        trusted["proxyProtocolFrom"] = self.proxy_protocol_from
        found = {key: f"{key} covers {whole}" for key, it in trusted.items() if (whole := _name_whole_families(it))}
        if not found and (whole := _name_whole_families([it for networks in trusted.values() for it in networks])):
            found = {next(iter(trusted)): f"{' and '.join(trusted)} together cover {whole}"}
        return {
            key: f"{cause}, so any client could forge its address, and kubevip refuses all clients that sourceRanges "
            f"or a condition on the source guard: list only the networks of your proxies, or remove {key}"
            for key, cause in found.items()
        }

    def wire(self, workers: int) -> Message:
        """Return these options as `worker.Settings` reads them; `workers` processes share the connections evenly."""
        return {
            "connectSeconds": self.connect_timeout,
            "tries": self.tries,
            "waitsForRestart": isinstance(self.tries, _DefaultTries),
            "idleSeconds": self.idle_timeout,
            "keepaliveSeconds": self.keepalive,
            "mostConnections": -(-self.max_connections // workers),
            "balance": self.balance,
            "backups": self.backups,
            "backendLimit": None if self.backend_limit is None else self.backend_limit.wire(workers),
            "slowStartSeconds": self.slow_start,
            "proxyProtocolFrom": [str(network) for network in self.proxy_protocol_from],
            "clientAffinity": self.client_affinity,
            "singleBackend": self.single_backend,
            "closeBackupConnections": self.close_backup_connections,
            "sourceAddress": self.wired_source,
        }


def _name_whole_families(networks: Sequence[IPv4Network | IPv6Network]) -> str:
    """Return the address families that `networks` cover, as "0.0.0.0/0 and ::/0"; "" if they cover none."""
    of_ipv4 = collapse_addresses(it for it in networks if isinstance(it, IPv4Network))
    of_ipv6 = collapse_addresses(it for it in networks if isinstance(it, IPv6Network))
    merged: list[IPv4Network | IPv6Network] = [*of_ipv4, *of_ipv6]
    return " and ".join(str(it) for it in merged if not it.prefixlen)


@frozen(kw_only=True)
class Certificate:
    """A server certificate and its private key, as PEM files.

    kubevip reads a changed file again within seconds, so a renewal needs no reload.
    """

    cert_file: ServerCertificateFile
    """The PEM file with the certificate, followed by its intermediate certificates."""
    key_file: Path | None = None
    """The PEM file with the private key, which must not be encrypted. By default kubevip reads the key from `certFile`.
    """

    @property
    def files(self) -> tuple[str, str]:
        """The files of the certificate and of its key."""
        return str(self.cert_file), str(self.key_file or self.cert_file)


@frozen(kw_only=True)
class FrontTls:
    """These settings make the load balancer terminate TLS for its clients.

    Set `automaticCertificates`, `certificates` or both.
    """

    certificates: tuple[Certificate, ...] = ()
    """The server certificates. A client gets the certificate that contains the server name that it asks for (SNI). If
    none contains that name, the client gets the first certificate.
    """
    automatic_certificates: UsesAutomaticCertificates = False
    """If true, the load balancer also serves the certificates that the agent `acme` gets. The port opens even while
    there is no certificate yet. With HTTP-01, clients then get a self-signed one. If a listed certificate covers the
    same name, clients may get either of the two.
    """
    client_ca_file: CaFile | None = None
    """A PEM file with the CAs that may sign client certificates. This key turns on client certificates (mutual TLS). By
    default the load balancer asks for no client certificate.
    """
    client_certificate: Literal["required", "optional"] = "required"
    """Whether every client must present a certificate. With `required`, a client without a certificate is turned away.
    With `optional`, such a client is served. This key applies only with `clientCaFile`.
    """
    least_version: Literal["1.2", "1.3"] = field(
        default="1.2", metadata={"key": "minVersion", "old_key": "leastVersion"}
    )
    """The oldest TLS version that clients may use."""

    def __attrs_post_init__(self) -> None:
        if not self.certificates and not self.automatic_certificates:
            raise ValueError("certificates is empty: list at least one, or set `automaticCertificates: true`")


@frozen(kw_only=True)
class WorkerTls(FrontTls):
    """These settings make the load balancer terminate TLS for its clients.

    Set at least one of `automaticCertificates`, `certificates` and `certificateDirectory`. One server name may have
    both an RSA and an ECDSA certificate, and the ciphers that the client offers then decide between them.
    `kubevip check` warns about a certificate that no client can get.
    """

    certificates: tuple[Certificate, ...] = ()
    """The server certificates. A client gets the certificate that contains the server name that it asks for (SNI). One
    server name may have both an RSA and an ECDSA certificate. The algorithms that the client offers then decide between
    the two, whatever their order in this list. A client that asks for no name, or for an unknown name, is served as if
    it had asked for the first name in the first certificate. `kubevip check` warns about a certificate that no client
    can get, for example because earlier certificates have all its names.
    """
    certificate_folder: ServerCertificateFile | None = field(
        default=None, metadata={"key": "certificateDirectory", "old_key": "certificateFolder"}
    )
    """A directory with further server certificates. kubevip uses its files `*.pem` and `*.crt` in the order of their
    names, after those in `certificates`. The private key for `shop.crt` may be in the same file, in `shop.crt.key` or
    in `shop.key`. The directory may have 20,000 certificates, with 200,000 names and 128 MiB in total.
    """
    ciphers: str | None = None
    """The ciphers that clients may use with TLS 1.2, as an OpenSSL cipher list. By default kubevip accepts only
    ciphers with forward secrecy (ECDHE), with AES or ChaCha20, and without SHA-1. A certificate that is too weak for a
    `@SECLEVEL` in the list is not served, and `kubevip check` and `kubevip status` name its file.
    """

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
    """These settings apply to the TLS connections from the proxy to backends whose URL begins with `https://`."""

    ca_file: CaFile | None = None
    """A PEM file with the CAs that may sign the certificates of the backends. The default is the CAs that this machine
    trusts.
    """
    verify: bool = True
    """If false, the proxy accepts any certificate from a backend. Anybody on the network path can then read and change
    the traffic. `verify: false` cannot be combined with `caFile`.
    """
    server_name: str | None = None
    """The name that the certificates of all backends must contain. The default is the host in each backend's URL."""
    server_name_from_host: bool = False
    """If true, the proxy asks the backend for the host of each request (SNI), and the certificate must contain that
    host. Use this key for a backend with several HTTPS sites. Health checks ask for `serverName`, or else for their own
    `host`.
    """
    ciphers: str | None = None
    """The ciphers that the proxy and its health checks offer with TLS 1.2, as an OpenSSL cipher list. By default they
    offer only ciphers with forward secrecy. `DEFAULT` reaches most older backends. With the proxy `http`,
    `DEFAULT:@SECLEVEL=0` also allows short keys and signatures with SHA-1.
    """
    cert_file: ClientCertificateFile | None = None
    """A PEM file with the client certificate that the proxy presents to backends that ask for one. By default the proxy
    presents no certificate.
    """
    key_file: Path | None = None
    """The PEM file with the private key of the client certificate. By default kubevip reads the key from `certFile`."""

    def __attrs_post_init__(self) -> None:
        if self.ca_file is not None and not self.verify:
            raise ValueError("verify: false ignores caFile; leave one of them out")
        if self.key_file is not None and self.cert_file is None:
            raise ValueError("keyFile without certFile")
        if self.ciphers is not None and not list_ciphers(self.ciphers):
            raise ValueError("ciphers: OpenSSL knows none of these ciphers; `openssl ciphers` lists its own")


def find_pem_files(front: FrontTls | None, back: BackendTls) -> Iterator[tuple[tuple[str | int, ...], PemFiles]]:
    """Yield the files that `tls` and `backendTls` name, each with its path in the configuration."""
    from kubevip_dataplane.pem import (  # late, to keep the start of every command fast
        AUTOMATIC,
        DIRECTORY,
        with_ciphers,
    )

    if front is not None:
        ciphers = front.ciphers if isinstance(front, WorkerTls) else None
        for index, certificate in enumerate(front.certificates):
            yield ("tls", "certificates", index), with_ciphers(certificate.files, ciphers)
        if front.automatic_certificates:
            yield ("tls", "automaticCertificates"), with_ciphers(AUTOMATIC, ciphers)
        if front.client_ca_file is not None:
            yield ("tls", "clientCaFile"), (str(front.client_ca_file),)
        if isinstance(front, WorkerTls) and front.certificate_folder is not None:
            yield ("tls", "certificateDirectory"), with_ciphers((DIRECTORY, str(front.certificate_folder)), ciphers)
    if back.ca_file is not None:
        yield ("backendTls", "caFile"), (str(back.ca_file),)
    if back.cert_file is not None:
        yield ("backendTls", "certFile"), (str(back.cert_file), str(back.key_file or back.cert_file))


def wire_check(check: BackendCheck) -> Message:
    """Encode `check` for a worker."""
    min_status, max_status = check.statuses
    return {
        "type": check.type,
        "port": check.port,
        "host": check.host,
        "path": check.path,
        **_wire_step(check),
        "then": [_wire_step(step) for step in check.then] or None,
        "query": check.query,
        "queryType": check.query_type if check.type == "dns" else None,
        "method": check.method,
        "status": min_status if check.status is not None else None,
        "highestStatus": max_status,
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


def _wire_step(step: BackendCheck | CheckStep) -> Message:
    """Encode what one step sends and expects. The check itself is its first step."""
    return {
        "sendHex": step.sent_bytes.hex(),
        "expectHex": step.expected_bytes.hex(),
        "expectPattern": step.expect_pattern,
    }


def name_routes(written: Sequence[tuple[str, str]]) -> list[str]:
    """Return a name for each route, given as (`name`, description). Unnamed routes get unique names."""
    counts = Counter(name or described for name, described in written)
    names: list[str] = []
    for number, (name, described) in enumerate(written, 1):
        is_unique = counts[described] == 1 and described != DEFAULT_ROUTE
        names.append(name or (described if is_unique else f"{described} #{number}"))
    return names


def find_disagreements(key: str, routes: Iterable[tuple[Sequence[str], object]]) -> list[str]:
    """Return a problem if two routes share a backend but differ in `key`. Each route is (backends, value)."""
    seen: dict[str, object] = {}
    disputed = [name for backends, value in routes for name in backends if seen.setdefault(name, value) != value]
    return [f"routes: two routes that name {name} differ in {key}; give both the same" for name in disputed[:1]]
