"""One load balancer as Envoy has it, and how it does."""

from __future__ import annotations

import socket
from typing import TYPE_CHECKING

from anyio import Event

from kubevip import Backend
from kubevip_dataplane.pool import HealthTeller
from kubevip_proxy_envoy._resources.clusters import cluster
from kubevip_proxy_envoy._resources.listeners import listener as listener_resource
from kubevip_proxy_envoy._resources.listeners import quic_listener

if TYPE_CHECKING:
    from collections.abc import Callable, Iterator, Mapping, Sequence
    from pathlib import Path

    from kubevip import Listener, ListenerHealth, Serving
    from kubevip_proxy_envoy._config import EnvoyOptions
    from kubevip_proxy_envoy._resources.names import Resource


class Balancer:
    """Envoy's configuration for `listener`, and the reports from Envoy and the workers in front of it.

    :param changed: called when Envoy has to be told something else.
    """

    def __init__(
        self,
        name: str,
        listener: Listener,
        options: EnvoyOptions,
        report: Callable[[ListenerHealth], None],
        changed: Callable[[], None],
    ) -> None:
        self.name, self._listener, self._options = name, listener, options
        self._backends: Sequence[Backend] = listener.backends
        self._changed = changed
        self._health = HealthTeller(listener.name, report)
        self.front: Serving | None = None
        """The workers, which pass connections on to Envoy."""
        self.version = 0
        """Grows whenever Envoy has to be told something else."""
        self.is_ready = Event()
        """Set once Envoy serves it."""
        self._port: int | None = None
        self._problem = self._front_problem = ""
        self._down: Mapping[str, str] = {}
        self._connections = 0

    # Envoy's configuration

    @property
    def files(self) -> Iterator[Path]:
        """The files that its resources hold."""
        options, check = self._options, self._listener.health_check
        if options.tls is not None:
            for one in options.tls.certificates:
                yield from (one.cert_file, one.key_file or one.cert_file)
            if options.tls.client_ca_file is not None:
                yield options.tls.client_ca_file
        for file in (options.backend_tls.ca_file, options.backend_tls.cert_file, options.backend_tls.key_file):
            if file is not None:
                yield file
        if check is not None and check.ca_file is not None:
            yield check.ca_file

    @property
    def listeners(self) -> tuple[str, ...]:
        """The names of its listeners in Envoy: that for the workers, and that for HTTP/3."""
        return (self.name, f"{self.name}-http3") if self._options.http3 else (self.name,)

    def find_refusal(self, refusals: Mapping[str, str]) -> str:
        """Return why Envoy did not take what it was told of this load balancer; "" if it did."""
        if problem := refusals.get(self.name):
            return problem
        problem = refusals.get(self.listeners[-1], "")
        return f"http3: {problem}; clients come by HTTP/2 and HTTP/1.1" if problem else ""

    def resources(self, files: Mapping[Path, bytes], authorities: str) -> tuple[tuple[Resource, ...], Resource]:
        """Return its listeners and its cluster; `files` has the content of `files`."""
        listener, options = self._listener, self._options
        made = [listener_resource(self.name, listener.port, options, files)]
        if options.http3:
            place = str(listener.address or ("::" if has_ipv6() else "0.0.0.0"))
            made.append(quic_listener(self.listeners[1], self.name, place, listener.port, options, files))
        return (*made,), cluster(self.name, self._backends, options, listener.health_check, files, authorities)

    def set_backends(self, backends: Sequence[Backend]) -> None:
        """Use `backends` for new requests; those that others have begun with go on."""
        self._backends = tuple(backends)
        self.version += 1
        self._changed()
        self._report_health()

    # Reports

    @property
    def in_front(self) -> tuple[Backend, ...]:
        """Where the workers pass connections on to: Envoy, if it ever was ready."""
        return () if self._port is None else (Backend(address="127.0.0.1", port=self._port),)

    def hear_envoy(self, port: int | None, down: Mapping[str, str], problem: str) -> None:
        """Take note of what Envoy, or its end, says of it; `port`: where it serves, if it does."""
        if port is not None and port != self._port:
            self._port = port
            self.is_ready.set()
            if self.front is not None:
                self.front.set_backends(self.in_front)
        self._down, self._problem = down, problem
        self._report_health()

    def hear_front(self, health: ListenerHealth) -> None:
        """Take note of what the workers say: their one backend is Envoy."""
        self._connections = health.connections
        is_served = any(one.is_up for one in health.backends)  # else it is Envoy that has a problem
        self._front_problem = health.problem if is_served else ""
        self._report_health()

    def _report_health(self) -> None:
        problem = self._problem or self._front_problem
        self._health.tell(self._backends, self._down, connections=self._connections, problem=problem)


def has_ipv6() -> bool:
    """Return whether this machine has IPv6."""
    try:
        with socket.socket(socket.AF_INET6, socket.SOCK_DGRAM) as sock:
            sock.bind(("::", 0))
    except OSError:
        return False
    return True
