"""Sends the requests of all DHCP clients of this process, and passes each answer to the client that waits for it.

kubevip runs one `Client` (`_client.py`) for each virtual IP. The clients share one packet socket for each interface. An
answer is matched to its request by the transaction ID (xid).
"""

from __future__ import annotations

import logging
import socket
from contextlib import ExitStack
from functools import partial
from importlib import import_module
from typing import TYPE_CHECKING, Any

from anyio import Lock, fail_after, sleep, wait_readable

from kubevip import Latest, in_background
from kubevip_address_dhcp._messages import (
    CLIENT_PORT,
    ETHERTYPE_IP,
    Reply,
    build_release,
    build_request,
    peek_xid,
    read_reply,
)

if TYPE_CHECKING:
    from collections.abc import Callable

    from anyio.abc import TaskGroup

    from kubevip import Host
    from kubevip_address_dhcp._lease import Lease
    from kubevip_address_dhcp._messages import Request

log = logging.getLogger("kubevip.dhcp")

_SO_ATTACH_FILTER = 26
_MAX_FRAME_BYTES = 2048
#: The pauses between sent frames and between read frames. They spare the server a burst, and leave time for the
#: election's heartbeat.
_SEND_SECONDS = 0.005
_READ_SECONDS = 0.001


class Network:
    """The sockets to DHCP servers. A packet socket needs neither port 68, which the node's client has, nor an address.

    :param tasks: runs the readers. A socket is opened when it is first needed, and closed when its reader ends.
    """

    def __init__(self, host: Host, tasks: TaskGroup) -> None:
        self._host = host
        self._tasks = tasks
        self._sockets: dict[str, socket.socket] = {}
        self._waiting: dict[int, tuple[Request, Latest[Reply | None]]] = {}  # by xid
        self._send_lock = Lock()

    async def ask(self, request: Request, xid: int, seconds: float) -> Reply:
        """Send a request once, and return its answer.

        :raises TimeoutError: when none comes within `seconds`.
        :raises OSError: when the interface is missing or down, or this process lacks CAP_NET_RAW.
        """
        answer: Latest[Reply | None] = Latest(None)
        self._waiting[xid] = request, answer
        try:
            await self._send(request.identity.interface, lambda sender: build_request(request, xid, sender))
            with fail_after(seconds):
                found = await answer.wait_until(lambda it: it is not None)
        finally:
            self._waiting.pop(xid, None)
        assert found is not None
        return found

    async def release(self, lease: Lease, interface: str) -> None:
        """Give a lease back; the server sends no answer.

        :raises OSError: when the frame cannot be sent.
        """
        await self._send(interface, lambda sender: build_release(lease, self._host.rng.getrandbits(32), sender))

    async def _send(self, interface: str, build: Callable[[bytes], bytes]) -> None:
        """Send the frame that `build` makes from the interface's MAC address. Open the socket first if necessary."""
        async with self._send_lock:
            await sleep(_SEND_SECONDS)
            if interface not in self._sockets:
                # In a thread, because the import would block the event loop for so long that a failover could start.
                await in_background(partial(import_module, "pyroute2.dhcp.dhcp4socket"))
                self._sockets[interface] = _open_socket(await self._find_device(interface))
                self._tasks.start_soon(self._read, interface)
            opened = self._sockets[interface]
            *_, hardware_address = opened.getsockname()
            opened.send(build(hardware_address))

    async def _find_device(self, interface: str) -> str:
        device = (await in_background(self._host.machine)).default_device4 if interface == "auto" else interface
        if not device:
            raise OSError("this node has no default route; set interface")
        return device

    async def _read(self, interface: str) -> None:
        """Read answers until the interface goes down or away; the next request then opens another socket."""
        with ExitStack() as stack:
            opened = stack.enter_context(self._sockets[interface])
            stack.callback(self._sockets.pop, interface)
            stack.callback(self._host.keep_open(opened.fileno()))
            while True:
                await wait_readable(opened)
                try:
                    self._dispatch(opened.recv(_MAX_FRAME_BYTES))
                except BlockingIOError:
                    continue
                except OSError as error:
                    log.debug("interface %s: %s", interface, error)
                    return
                await sleep(_READ_SECONDS)

    def _dispatch(self, frame: bytes) -> None:
        waiting = self._waiting.get(peek_xid(frame))
        if waiting is None:
            return
        request, result = waiting
        try:
            answer = read_reply(frame)
        except ValueError as error:
            log.debug("ignored an answer: %s", error)
            return
        if result.value is None and answer.answers(request):
            result.set(answer)


def _open_socket(device: str) -> socket.socket:
    """Return a packet socket that gets the frames to the client's port, and no others."""
    from pyroute2.dhcp.dhcp4socket import listen_udp_port
    from pyroute2.ext import bpf

    with ExitStack() as stack:
        opened = stack.enter_context(socket.socket(socket.AF_PACKET, socket.SOCK_RAW | socket.SOCK_NONBLOCK, 0))
        compiled: Any = bpf.compile(listen_udp_port(CLIENT_PORT))  # Any: it has no types
        opened.setsockopt(socket.SOL_SOCKET, _SO_ATTACH_FILTER, compiled[0])
        opened.bind((device, ETHERTYPE_IP))
        stack.pop_all()
    return opened
