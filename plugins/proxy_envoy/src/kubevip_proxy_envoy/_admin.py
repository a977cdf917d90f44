"""Reads Envoy's state from its socket for administrators."""

from __future__ import annotations

import json
import socket
from http.client import HTTPConnection, HTTPException
from typing import TYPE_CHECKING

if TYPE_CHECKING:
    from collections.abc import Mapping
    from pathlib import Path

    from kubevip_proxy_envoy._resources.names import Resource

#: How long an answer may take.
ANSWER_SECONDS = 2.0


class _Connection(HTTPConnection):
    """A connection to a Unix socket."""

    def __init__(self, path: Path) -> None:
        super().__init__("envoy", timeout=ANSWER_SECONDS)
        self._path = path

    def connect(self) -> None:
        self.sock = socket.socket(socket.AF_UNIX)
        self.sock.settimeout(ANSWER_SECONDS)
        self.sock.connect(str(self._path))


class Admin:
    """Asks the Envoy at `path`. Each question blocks for a moment, so ask in a thread.

    :raises OSError: when it does not answer.
    """

    def __init__(self, path: Path) -> None:
        self._path = path

    def _ask(self, what: str) -> Resource:
        connection = _Connection(self._path)
        try:
            connection.request("GET", what)
            answer: Resource = json.loads(connection.getresponse().read() or b"{}")
        except (HTTPException, ValueError) as error:
            raise OSError(str(error)) from error
        else:
            return answer
        finally:
            connection.close()

    def ports(self) -> Mapping[str, int]:
        """Return the port of each listener, by name."""
        listeners = self._ask("/listeners?format=json").get("listener_statuses", ())
        return {it["name"]: it["local_address"]["socket_address"]["port_value"] for it in listeners}

    def down(self) -> Mapping[str, Mapping[str, str]]:
        """Return for each cluster why backends of it are down, by "HOST:PORT" as they were configured."""
        clusters = self._ask("/clusters?format=json").get("cluster_statuses", ())
        return {it["name"]: dict(_down(it.get("host_statuses", ()))) for it in clusters}

    def refusals(self) -> Mapping[str, str]:
        """Return why listeners and clusters were refused, by name."""
        found: dict[str, str] = {}
        for kind, key in (("dynamic_listeners", "listener"), ("dynamic_active_clusters", "cluster")):
            for config in self._ask(f"/config_dump?resource={kind}").get("configs", ()):
                if details := config.get("error_state", {}).get("details"):
                    name = config.get("name") or config.get(key, {}).get("name", "")
                    found[name] = details
        return found


def _down(hosts: list[Resource]) -> list[tuple[str, str]]:
    down: list[tuple[str, str]] = []
    for host in hosts:
        address = host["address"]["socket_address"]
        name, port, health = host.get("hostname") or address["address"], address["port_value"], host["health_status"]
        if health.get("failed_active_health_check"):
            down.append((_key(name, port), "it failed its health check"))
        elif health.get("failed_outlier_check"):
            down.append((_key(name, port), "it accepts no connection"))
    return down


def _key(name: str, port: int) -> str:
    return f"[{name}]:{port}" if ":" in name else f"{name}:{port}"
