"""Describes a proxy's load balancers, for `kubevip check` and `kubevip plan`.

The proxy plugins call these functions to list their load balancers and firewall ports, and to find mistakes in their
configuration. An `Outlook` is what such a command knows without a running daemon: the configuration, and facts about
this machine. `balancer.places` locates a problem in the configuration file.
"""

from __future__ import annotations

from contextlib import suppress
from ipaddress import ip_address
from typing import TYPE_CHECKING, Literal

from kubevip import BackendCheck, Description, Opening, Severity
from kubevip_dataplane.options import BackendOptions, WorkerTls, path_of
from kubevip_dataplane.pem import AUTOMATIC, MAX_CERTIFICATES, list_directory, read_pem, read_text, split_ciphers
from kubevip_keeper.tls import list_ciphers

if TYPE_CHECKING:
    from collections.abc import Iterable, Iterator, Sequence

    from kubevip import Backend, LoadBalancer, Outlook, Problem, VirtualIP
    from kubevip_dataplane.options import FrontTls
    from kubevip_dataplane.pem import PemFiles


def describe(workers: int | Literal["auto", "kernel"], outlook: Outlook, *, uses_paths: bool = False) -> Description:
    """Return a line per load balancer: "6443/tcp on api4, api6 -> 192.168.0.70:6443 .71:6443 (worker)".

    :param workers: the number of workers; "kernel": the kernel relays.
    :param uses_paths: whether the proxy puts the path of a backend's URL before the path of each request.
    """
    problems = [problem for balancer in outlook.load_balancers for problem in _find_loops(balancer, outlook)]
    for balancer in outlook.load_balancers:
        problems += _validate_own_address(balancer, outlook, is_translated=workers == "kernel")
        if isinstance(options := balancer.options.get(balancer.proxy), BackendOptions):
            problems += _validate_source_address(balancer, options, outlook)
            if options.switching_key and balancer.health_check is None:
                message = "only a health check switches the backend: add one, such as `healthCheck: {type: tcp}`"
                problems.append(balancer.places.problem(message, balancer.proxy, options.switching_key))
        if isinstance(check := balancer.health_check, BackendCheck) and check.ca_file is not None:
            problems += find_broken_files(balancer, "healthCheck", [(("caFile",), (str(check.ca_file),))], outlook)
    if not uses_paths:
        problems += [problem for balancer in outlook.load_balancers for problem in _find_unused_paths(balancer)]
    return Description(
        lines=tuple(_format_line(balancer, workers) for balancer in outlook.load_balancers),
        firewall=tuple(
            f"in {_port(balancer)} to {_format_destinations(balancer, outlook)}" for balancer in outlook.load_balancers
        ),
        problems=tuple(problems),
        openings=tuple(it for each in outlook.load_balancers for it in _openings(each, outlook, workers == "kernel")),
    )


def _validate_own_address(balancer: LoadBalancer, outlook: Outlook, *, is_translated: bool) -> Iterator[Problem]:
    """Check a `bindTo` that is a plain address instead of a virtual IP. `is_translated`: the kernel does NAT."""
    own = balancer.own_address
    if own is None:
        return
    if is_translated:
        yield balancer.places.problem(
            "the kernel balances on virtual IPs or on all: name them, or use proxy tcp", "bindTo"
        )
    elif not own.is_unspecified and not own.is_loopback and not outlook.machine.device_of(own):
        message = (
            f"{own} is neither a virtual IP nor an address of this machine: clients reach it only on a node that has it"
        )
        yield balancer.places.problem(message, "bindTo", severity=Severity.WARNING)


def _validate_source_address(balancer: LoadBalancer, options: BackendOptions, outlook: Outlook) -> Iterator[Problem]:
    """Report a `sourceAddress` that the serving node may lack, or that applies to no backend."""
    source = options.source_address
    if source is None:
        return
    path = (balancer.proxy, "sourceAddress")
    groups = {vip.group for vip in _vips(balancer, outlook)}
    vip = next((vip for vip in outlook.vips if vip.address == source), None)
    if source.is_unspecified or source.is_multicast:
        yield balancer.places.problem(f"{source} is not a unicast address: name one, or remove the key", *path)
    elif vip is not None and groups != {vip.group}:
        message = f"another node may hold {source}: bind the load balancer only to virtual IPs of group {vip.group!r}"
        yield balancer.places.problem(message, *path)
    elif vip is None and not source.is_loopback and not outlook.machine.device_of(source):
        message = f"{source} is neither in bindTo nor on this machine: only a node that has it reaches the backends"
        yield balancer.places.problem(message, *path, severity=Severity.WARNING)
    with suppress(ValueError):  # a host name may have addresses of both versions
        if balancer.backends and all(ip_address(it.address).version != source.version for it in balancer.backends):
            message = f"no backend has an IPv{source.version} address: name an address of the backends' IP version"
            yield balancer.places.problem(message, *path)


def _openings(balancer: LoadBalancer, outlook: Outlook, is_translated: bool) -> Iterator[Opening]:
    """Yield the ports to open in the firewall's input chain. With NAT, only packets for local backends pass it."""
    purpose = f"load balancer {balancer.name!r}"
    protocol = "udp" if balancer.protocol == "udp" else "tcp"
    own_address = balancer.own_address
    if own_address and own_address.is_loopback:
        return
    if not is_translated:
        addresses = tuple(it.address for it in _vips(balancer, outlook))
        if own_address and not own_address.is_unspecified:
            addresses = (own_address,)
        yield Opening(purpose=purpose, protocol=protocol, port=balancer.port, destinations=addresses)
        return
    for backend in balancer.backends:
        with suppress(ValueError):  # the backend has a host name instead of an address
            if outlook.machine.device_of(own := ip_address(backend.address)):
                yield Opening(
                    purpose=purpose, protocol=protocol, port=backend.port, destinations=(own,), is_translated=True
                )


def find_unknown_backends(balancer: LoadBalancer, section: str, routes: Iterable[Sequence[str]]) -> Iterator[Problem]:
    """Yield a problem for each backend of a route that `balancer` lacks. `section` is the key of the options."""
    known = set(map(str, balancer.backends))
    for index, names in enumerate(routes):
        for at, name in enumerate(names):
            if name not in known:
                message = f"{name} is not a backend of this load balancer; write HOST:PORT, like 192.168.0.81:8080"
                yield balancer.places.problem(message, section, "routes", index, "backends", at)


def find_broken_files(
    balancer: LoadBalancer, section: str, named: Iterable[tuple[Sequence[str | int], PemFiles]], outlook: Outlook
) -> Iterator[Problem]:
    """Read the files that the keys in `section` name, and yield a problem for each that TLS cannot use."""
    for path, files in named:
        if split_ciphers(files)[0] == AUTOMATIC:  # they need not exist yet
            continue
        try:
            read_pem(files)
        except OSError as error:
            message = f"{error.filename or files[-1]} cannot be used ({error.strerror}): fix the file, or its path"
            yield balancer.places.problem(message, section, *path, severity=outlook.severity_of(error))


def find_tls_problems(balancer: LoadBalancer, section: str, tls: FrontTls | None) -> Iterator[Problem]:
    """Yield a warning for each certificate that no client can get, and an error for unknown ciphers."""
    if tls is None:
        return
    from kubevip_dataplane.server_names import assign_names, read_identity

    readable = [*_read_certificates(tls)]
    identities = [read_identity(text) for _, _, text in readable]
    used = {index for indexes in assign_names(identities).values() for index in indexes}
    for index, (path, file, _) in enumerate(readable):
        if index not in used:
            if identities[index].names:
                why = "earlier certificates cover all its names, with the same key type"
            else:
                why = "it has no DNS name in subjectAltName, and is not the first"
            message = f"no client gets the certificate in {file}, because {why}: remove it, or list it first"
            yield balancer.places.problem(message, section, "tls", *path, severity=Severity.WARNING)
    if isinstance(tls, WorkerTls) and tls.ciphers is not None and not list_ciphers(tls.ciphers):
        message = "OpenSSL knows none of these ciphers; `openssl ciphers` lists its own"
        yield balancer.places.problem(message, section, "tls", "ciphers")


def _read_certificates(tls: FrontTls) -> Iterator[tuple[Sequence[str | int], str, str]]:
    """Yield the configuration path, file and text of each readable certificate.

    `find_broken_files` reports the rest.
    """
    named: list[tuple[Sequence[str | int], str]] = []
    named += [(("certificates", index), str(it.cert_file)) for index, it in enumerate(tls.certificates)]
    if isinstance(tls, WorkerTls) and tls.certificate_folder is not None:
        with suppress(OSError):
            in_directory = [files[0] for files in list_directory(str(tls.certificate_folder))[:MAX_CERTIFICATES]]
            listed = {file for _, file in named}  # a file of the directory is listed to make it the default
            named += [(("certificateDirectory",), file) for file in in_directory if file not in listed]
    for path, file in named:
        with suppress(OSError):
            if "CERTIFICATE-----" in (text := read_text(file)):
                yield path, file, text


def find_files_of_checks(checks: Iterable[BackendCheck | None]) -> Iterator[tuple[Sequence[str | int], PemFiles]]:
    """Yield the files that the checks of routes name, for `find_broken_files`."""
    for index, check in enumerate(checks):
        if check is not None and check.ca_file is not None:
            yield ("routes", index, "healthCheck", "caFile"), (str(check.ca_file),)


def _find_unused_paths(balancer: LoadBalancer) -> Iterator[Problem]:
    """Report backend URLs with a path. It is an error only for HTTP, where a user would rely on the path."""
    severity = Severity.ERROR if balancer.protocol == "http" else Severity.WARNING
    for index, backend in enumerate(balancer.backends):
        path = path_of(backend)
        if path:
            message = (
                f"proxy {balancer.proxy} cannot use the path {path[:80]} of this url: remove it, or use proxy http"
            )
            yield balancer.places.problem(message, "backends", index, severity=severity)


def _format_line(balancer: LoadBalancer, workers: int | str) -> str:
    on = ", ".join(balancer.bind_to) or balancer.own_address or "every address"
    parts = [f"those of source {name}" for name in balancer.backend_sources]
    if balancer.backends or not parts:
        parts.insert(0, show_backends(balancer.backends))
    backends = " and ".join(parts)
    if workers == "kernel":
        where = "kernel"
    elif workers == 1:
        where = "worker"
    else:
        where = f"{workers} workers"
    return f"{_port(balancer)} on {on} -> {backends} ({where})"


def _port(balancer: LoadBalancer) -> str:
    return f"{balancer.port}/{'udp' if balancer.protocol == 'udp' else 'tcp'}"


def _format_destinations(balancer: LoadBalancer, outlook: Outlook) -> str:
    addresses = [str(vip.address) for vip in _vips(balancer, outlook)]
    return " ".join(addresses) or ", ".join(balancer.bind_to) or str(balancer.own_address or "every address")


def _vips(balancer: LoadBalancer, outlook: Outlook) -> list[VirtualIP]:
    return [vip for vip in outlook.vips if vip.name in balancer.bind_to]


def show_backends(backends: Sequence[Backend]) -> str:
    """Format backends as one line; an IPv4 address in the same /24 as the previous one has only its last part."""
    if not backends:
        return "no backends"
    shown: list[str] = []
    network = ""
    for backend in backends:
        head, dot, last = backend.address.rpartition(".")
        is_in_same_network = bool(dot) and head == network and backend.address.count(".") == 3
        weight = f" (weight {backend.weight})" if backend.weight != 1 else ""
        shown.append((f".{last}:{backend.port}" if is_in_same_network else str(backend)) + weight)
        network = head
    return " ".join(shown)


def _find_loops(balancer: LoadBalancer, outlook: Outlook) -> Iterator[Problem]:
    """Report backends that point to the listener itself, because their connections would loop forever."""
    own = {str(vip.address) for vip in _vips(balancer, outlook)}
    for index, backend in enumerate(balancer.backends):
        if backend.port == balancer.port and backend.address in own:
            yield balancer.places.problem(
                f"{backend} is this load balancer itself: name a backend server instead", "backends", index
            )
