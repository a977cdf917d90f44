"""Reads the state of the Envoy process that kubevip runs, from Envoy's admin API on a Unix socket.

`Engine` polls this API to learn the ports of Envoy's listeners, the backends that are down, and the configuration that
Envoy has rejected. A cluster is Envoy's name for the backends of one load balancer.
"""

from __future__ import annotations

import json
import socket
from http.client import HTTPConnection, HTTPException
from typing import TYPE_CHECKING

from kubevip import Backend

if TYPE_CHECKING:
    from collections.abc import Iterator, Mapping, Sequence
    from pathlib import Path

    from kubevip_proxy_envoy._resources.names import Resource

#: How long an answer may take.
TIMEOUT_SECONDS = 2.0


class _Connection(HTTPConnection):
    """An HTTP connection over a Unix socket."""

    def __init__(self, path: Path) -> None:
        super().__init__("envoy", timeout=TIMEOUT_SECONDS)
        self._path = path

    def connect(self) -> None:
        self.sock = socket.socket(socket.AF_UNIX)
        self.sock.settimeout(TIMEOUT_SECONDS)
        self.sock.connect(str(self._path))


class Admin:
    """Queries the Envoy at `path`. Each query blocks for a moment, so call it in a thread.

    :raises OSError: when Envoy does not answer.
    """

    def __init__(self, path: Path) -> None:
        self._path = path

    def _get(self, path: str) -> Resource:
        connection = _Connection(self._path)
        try:
            connection.request("GET", path)
            answer: Resource = json.loads(connection.getresponse().read() or b"{}")
        except (HTTPException, ValueError) as error:
            raise OSError(str(error)) from error
        else:
            return answer
        finally:
            connection.close()

    def ports(self) -> Mapping[str, int]:
        """Return the port of each listener, by name."""
        listeners = self._get("/listeners?format=json").get("listener_statuses", ())
        return {it["name"]: it["local_address"]["socket_address"]["port_value"] for it in listeners}

    def down(self) -> Mapping[str, Sequence[str]]:
        """Return for each cluster the backends that fail their check, as "ADDRESS:PORT"."""
        clusters = self._get("/clusters?format=json").get("cluster_statuses", ())
        return {it["name"]: list(_down(it.get("host_statuses", ()))) for it in clusters}

    def refusals(self) -> Mapping[str, str]:
        """Return why listeners and clusters were refused, by name."""
        found: dict[str, str] = {}
        listeners = "dynamic_listeners&mask=name,error_state.details"  # without their certificates, which may be many
        for kind, key in ((listeners, "listener"), ("dynamic_active_clusters", "cluster")):
            for config in self._get(f"/config_dump?resource={kind}").get("configs", ()):
                details = config.get("error_state", {}).get("details")
                if details:
                    name = config.get("name") or config.get(key, {}).get("name", "")
                    found[name] = details
        return found


def _down(hosts: list[Resource]) -> Iterator[str]:
    for host in hosts:
        if host["health_status"].get("failed_active_health_check"):
            endpoint = host["address"]["socket_address"]
            yield str(Backend(address=endpoint["address"], port=endpoint["port_value"]))
