"""The object that the plugins proxy_tcp and proxy_http give to the core as their proxy.

The core calls `serve` for each listener (a load balancer on one address and port) that has to accept clients on this
node. It calls `stand_by` for a listener whose virtual IP may fail over to this node. Both methods encode the listener's
options, and leave the traffic to a pool of worker processes.
"""

from __future__ import annotations

from contextlib import asynccontextmanager
from typing import TYPE_CHECKING, Generic, TypeVar

from kubevip.errors import ProxyError
from kubevip_dataplane._control.serving import serve
from kubevip_dataplane._control.standby import stand_by

if TYPE_CHECKING:
    from collections.abc import AsyncGenerator, Callable, Mapping
    from contextlib import AbstractAsyncContextManager

    from kubevip import Handover, Listener, ListenerHealth, Serving, Standby
    from kubevip_dataplane._control.workers.pool import WorkerPool
    from kubevip_dataplane._messages import Message

OptionsT = TypeVar("OptionsT")


class WorkerProxy(Generic[OptionsT]):
    """A `kubevip.abc.Proxy` whose listeners are served by the workers of `pool`.

    :param options: the default options of a listener. A listener's own options must be of the same class.
    :param wire_options: encodes a listener's options for each of a number of workers.
    :param takes_edits: whether the listeners in the workers have the method `edit`.
    """

    def __init__(
        self,
        pool: WorkerPool,
        options: OptionsT,
        wire_options: Callable[[OptionsT, int], Message],
        *,
        takes_edits: bool = False,
    ) -> None:
        self._pool = pool
        self._options = options
        self._wire_options = wire_options
        self._encode = self._options_of if takes_edits else None

    def serve(
        self, listener: Listener, report: Callable[[ListenerHealth], None]
    ) -> AbstractAsyncContextManager[Serving]:
        """Listen and relay while the body runs; see `kubevip.abc.Proxy`."""
        return serve(self._pool, listener, self._options_of(listener), report, encode=self._encode)

    def stand_by(
        self, listener: Listener, report: Callable[[ListenerHealth], None]
    ) -> AbstractAsyncContextManager[Standby]:
        """Be ready to listen and relay while the body runs; see `kubevip.abc.SupportsStandby`."""
        return stand_by(self._pool, listener, self._options_of(listener), report, encode=self._encode)

    @asynccontextmanager
    async def hand_over(self, seconds: float) -> AsyncGenerator[Callable[[], Handover]]:
        """Keep the workers serving during an upgrade; see `kubevip.abc.SupportsHandover`."""
        yield self._pool.hand_over

    def status(self) -> Mapping[str, object]:
        """Return the proxy's fields for `kubevip status`."""
        return self._pool.status()

    def _options_of(self, listener: Listener) -> Message:
        """Return the options of `listener`, encoded for a worker."""
        options = listener.options if listener.options is not None else self._options
        if not isinstance(options, type(self._options)):
            raise ProxyError(f"load balancer {listener.name!r}: options of another provider: {options!r}")
        return self._wire_options(options, len(self._pool.workers))
