"""The worker process that relays HTTP: `python -P -m kubevip_proxy_http._worker`.

The control process starts it through `kubevip_dataplane.pool`, and sends it a listening socket for each load balancer.
`HttpRelay` makes a listener for each socket. `targets` are the backends, and through `notices` the listener reports its
changes.
"""

from __future__ import annotations

from typing import TYPE_CHECKING

from kubevip_dataplane import worker
from kubevip_dataplane.worker import WorkerResources
from kubevip_proxy_http._relay.listener import HttpListener
from kubevip_proxy_http._relay.settings import HttpSettings

if TYPE_CHECKING:
    import socket
    from collections.abc import Sequence

    from kubevip_dataplane.worker import Loop, Message, Notices, Target


class HttpRelay:
    """Opens HTTP listeners that share the worker's resources. A `kubevip_dataplane.worker.Relay`."""

    def __init__(self, loop: Loop) -> None:
        self._resources = WorkerResources(loop)

    def open_listener(
        self, listening: socket.socket, targets: Sequence[Target], options: Message, notices: Notices
    ) -> HttpListener:
        """Relay the connections that come in on `listening`."""
        return HttpListener(self._resources, listening, targets, HttpSettings(options), notices)


if __name__ == "__main__":
    worker.run(HttpRelay)
