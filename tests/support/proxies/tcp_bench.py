"""The TCP relay on the test bench."""

from __future__ import annotations

import socket
from collections.abc import Sequence
from typing import Any

from tests.support.proxies.bench import Bench, Server, SilentServer, is_readable, reset

from kubevip_dataplane.tcp import TcpListener, TcpSettings
from kubevip_dataplane.worker import Message, Target

__all__ = ["Server", "SilentServer", "TcpBench", "is_readable", "reset"]


class TcpBench(Bench):
    """A bench with a TCP listener."""

    def wire(self, options: dict[str, Any]) -> Message:
        wire: Message = {
            "connectSeconds": 1.0,
            "tries": 3,
            "idleSeconds": 3600.0,
            "keepaliveSeconds": 30.0,
            "mostConnections": 10_000,
            "balance": "roundRobin",
            "backendLimit": None,
            "slowStartSeconds": 0.0,
            "proxyProtocol": None,
            "proxyProtocolFrom": [],
            "clientAffinity": False,
            "sourceRanges": [],
            "routes": [],
            "tls": None,
            "pem": {},
            "closeConnections": False,
        }
        assert not options.keys() - wire.keys()
        return {**wire, **options}

    def open_listener(self, listening: socket.socket, targets: Sequence[Target], wire: Message) -> TcpListener:
        return TcpListener(self.resources, listening, targets, TcpSettings(wire), self)
