"""The proxy in the control process: programs the kernel, and relays no traffic itself."""

from __future__ import annotations

import errno
import logging
import os
import socket
from contextlib import AsyncExitStack, asynccontextmanager
from functools import partial
from typing import TYPE_CHECKING

from anyio import CapacityLimiter, create_task_group, sleep, to_thread

from kubevip import in_turns
from kubevip.errors import ProxyError
from kubevip_dataplane.pool import close_sockets, reserve_port, show_place
from kubevip_proxy_nft._config import NftOptions
from kubevip_proxy_nft._kernel.counters import read_counts
from kubevip_proxy_nft._kernel.settings import Settings
from kubevip_proxy_nft._serving import KernelListener

if TYPE_CHECKING:
    from collections.abc import AsyncGenerator, Callable, Mapping

    from kubevip import Listener, ListenerHealth, Machine, Serving
    from kubevip_dataplane.pool import WorkerPool
    from kubevip_proxy_nft._kernel.closer import ConnectionCloser
    from kubevip_proxy_nft._kernel.table import Table

_IP_FREEBIND, _IPV6_FREEBIND = 15, 78  # linux/in.h, linux/in6.h

#: Addresses that no server asks for (RFC 5737, RFC 3849): a server that has a port there has it on every address.
_UNUSED = {4: "203.0.113.254", 6: "2001:db8:ffff::ffff"}

log = logging.getLogger("kubevip.nft")

#: How often the kernel's counters are read. With many listeners or connections that takes longer, and the pause is so
#: many times as long: a hundredth of a processor, however many there are.
COUNT_SECONDS, COUNT_PAUSE = 5.0, 100


def refuse_own_server(listener: Listener, place: str) -> None:
    """Refuse a listener of TCP if a server listens on exactly its address. A server on every address is no conflict.

    :raises ProxyError: naming the place and the remedy.
    """
    assert listener.address is not None
    address = str(listener.address).partition("%")[0]
    if _is_taken(address, listener.port) and not _is_taken(_UNUSED[listener.address.version], listener.port):
        raise ProxyError(
            f"load balancer {listener.name!r} cannot listen on {place}/tcp: "
            "another process has the port on this address; stop that or choose another port"
        )


def _is_taken(address: str, port: int) -> bool:
    is_6 = ":" in address
    try:
        with socket.socket(socket.AF_INET6 if is_6 else socket.AF_INET) as probe:
            probe.setsockopt(socket.SOL_SOCKET, socket.SO_REUSEADDR, 1)
            probe.setsockopt(*((socket.IPPROTO_IPV6, _IPV6_FREEBIND) if is_6 else (socket.IPPROTO_IP, _IP_FREEBIND)), 1)
            probe.bind((address, port))
    except OSError as error:
        return error.errno == errno.EADDRINUSE
    return False


def reserve_datagrams(listener: Listener, place: str) -> None:
    """Check that no process has the port of `listener`, which is on every address.

    No socket stays: it would swallow datagrams while there is no backend, and clients would wait in vain. Without one
    the kernel refuses them.

    :raises ProxyError: naming the place and the remedy.
    """
    try:
        with socket.socket(socket.AF_INET, socket.SOCK_DGRAM | socket.SOCK_CLOEXEC) as probe:
            probe.bind(("0.0.0.0", listener.port))
    except OSError as error:
        reason = os.strerror(error.errno or 0).lower()
        if error.errno == errno.EADDRINUSE:
            reason = "another process has the port; stop that, choose another port, or name virtual IPs in bindTo"
        elif error.errno in (errno.EACCES, errno.EPERM):
            reason = "not permitted; a port below 1024 needs root or CAP_NET_BIND_SERVICE"
        raise ProxyError(f"load balancer {listener.name!r} cannot have {place}/udp: {reason}") from error


class NftProxy:
    """A `kubevip.abc.Proxy` for TCP and UDP.

    :param pool: checks the backends.
    :param machine: reads the devices of this machine.
    """

    def __init__(
        self, table: Table, closer: ConnectionCloser, pool: WorkerPool, machine: Callable[[], Machine]
    ) -> None:
        self._table, self._closer, self._pool = table, closer, pool
        self._settings = Settings(machine, self._notify_all)
        self._served: dict[KernelListener, None] = {}

    async def run(self) -> None:
        """Run the tasks that all listeners share, until cancelled."""
        async with create_task_group() as tg:
            tg.start_soon(self._settings.run)
            tg.start_soon(self._count)
            tg.start_soon(self._follow_repairs)
            problem = ""
            while True:
                problem = await self._table.problem.wait_for_change(problem)
                self._notify_all()

    async def _follow_repairs(self) -> None:
        repairs = 0
        while True:
            repairs = await self._table.repairs.wait_for_change(repairs)
            for served in self._served:
                served.note_gap()

    async def _count(self) -> None:
        limiter, is_refused = CapacityLimiter(1), False
        while True:
            took = 0.0
            if listeners := frozenset(served.key for served in self._served):
                try:
                    read = partial(read_counts, self._table.name, listeners)
                    counts, took = await to_thread.run_sync(read, limiter=limiter)
                    async for served in in_turns(tuple(self._served)):
                        served.count(counts.get(served.key, {}))
                    is_refused = False
                except OSError as error:  # while the table is made anew
                    log.log(logging.DEBUG if is_refused else logging.INFO, "connections are not counted: %s", error)
                    is_refused = True
            await sleep(max(COUNT_SECONDS, took * COUNT_PAUSE))

    def _notify_all(self) -> None:
        for served in self._served:
            served.report_health()

    @asynccontextmanager
    async def serve(self, listener: Listener, report: Callable[[ListenerHealth], None]) -> AsyncGenerator[Serving]:
        """Balance in the kernel while the body runs; see `kubevip.abc.Proxy`."""
        options = listener.options if listener.options is not None else NftOptions()
        if not isinstance(options, NftOptions):
            raise ProxyError(f"load balancer {listener.name!r}: options of another provider: {options!r}")
        place = show_place(listener.address, listener.port)
        if listener.tenure is not None and listener.tenure.remaining_seconds <= 0:
            raise ProxyError(
                f"load balancer {listener.name!r}: {place} is not balanced, because this node no longer leads group "
                f"{listener.tenure.group!r}"
            )
        async with AsyncExitStack() as stack:
            if listener.address is not None:  # the kernel needs no socket, so servers of this node keep their ports
                if listener.protocol == "tcp":
                    refuse_own_server(listener, place)
            elif listener.protocol == "udp":
                reserve_datagrams(listener, place)
            else:  # the socket does not listen: the kernel refuses clients while there is no backend
                stack.callback(close_sockets, await reserve_port(listener))
            served = KernelListener(self._table, self._closer, self._pool, listener, options, self._settings, report)
            self._served[served] = None
            try:
                await served.enter()
                async with create_task_group() as tg:
                    tg.start_soon(served.run)
                    try:
                        yield served
                    finally:
                        tg.cancel_scope.cancel()
            finally:
                del self._served[served]
                await served.leave()

    def status(self) -> Mapping[str, object]:
        """Return the proxy's fields for `kubevip status`."""
        return {**self._pool.status(), "listeners": self._table.listeners, "problem": self._table.problem.value}
