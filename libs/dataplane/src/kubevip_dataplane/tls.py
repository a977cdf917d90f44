"""TLS for the worker processes that relay traffic: sockets with the usual calls, and handshakes that never block.

`start_handshake` wraps a connected socket in a `TlsSocket`. A `Handshake` gets the socket's events until the handshake
is done, and then tells the owner of the connection. Import this module only where something is encrypted, because `ssl`
takes 6 MB.
"""

from __future__ import annotations

import select
import socket
import ssl
from contextlib import suppress
from fcntl import ioctl
from termios import FIONREAD
from typing import TYPE_CHECKING, Any, Protocol
from weakref import WeakValueDictionary

from kubevip_dataplane.pem import opened
from kubevip_keeper.tls import make_tls_context

if TYPE_CHECKING:
    from kubevip_dataplane._worker.loop import Loop
    from kubevip_dataplane._worker.sockets import Socket
    from kubevip_dataplane.pem import Contents

#: The events to watch for: OpenSSL may have to write before it can read, and the other way round.
WATCH_TLS = select.EPOLLIN | select.EPOLLOUT | select.EPOLLRDHUP | select.EPOLLET

_ZERO = bytes(4)  # a C int, as FIONREAD returns it for an empty socket
_WOULD_BLOCK = (ssl.SSLWantReadError, ssl.SSLWantWriteError)
#: Loading the CAs of the system blocks for tens of milliseconds, so all listeners and checks share that context.
_shared = WeakValueDictionary[str, ssl.SSLContext]()


class _Socket(socket.SocketType):
    """The C type of sockets, with the weak references that `ssl` needs."""

    __slots__ = ("__weakref__",)


class TlsSocket:
    """A connected socket that encrypts; takes over `sock`.

    It raises BlockingIOError where a plain socket would, and other OSErrors for TLS errors. A close without
    close_notify is such an error, because an attacker may have truncated the stream.

    It avoids `ssl.SSLSocket`, which would cost a sixth of the time of each handshake and each message.

    :param name: on the client side, the server name that the certificate must contain.
    """

    __slots__ = ("__weakref__", "_sock", "_tls", "fileno", "getsockopt", "is_unverified", "server_name", "setsockopt")

    def __init__(self, sock: Socket, context: ssl.SSLContext, name: str | None = None) -> None:
        self._sock = _Socket(sock.family, sock.type, sock.proto, sock.detach())
        self._sock.setblocking(False)
        # Any: the private object inside SSLSocket has no types.
        self._tls: Any = context._wrap_socket(self._sock, name is None, name, owner=self)  # type: ignore[attr-defined]  # pyright: ignore
        self.is_unverified = False
        """Whether the handshake failed because the peer's certificate cannot be verified."""
        self.server_name = ""
        """On the server's side: the name that the client asked for, normalized."""
        self.fileno = self._sock.fileno
        self.setsockopt = self._sock.setsockopt
        self.getsockopt = self._sock.getsockopt

    @property
    def context(self) -> ssl.SSLContext:
        """The TLS context in use; a callback for the name that a client asks for may change it."""
        context: ssl.SSLContext = self._tls.context
        return context

    @context.setter
    def context(self, context: ssl.SSLContext) -> None:
        self._tls.context = context

    def getsockname(self) -> Any:  # Any: as for a socket
        """Return the address of this end."""
        return self._sock.getsockname()

    def getpeername(self) -> Any:
        """Return the address of the peer."""
        return self._sock.getpeername()

    def take_session(self) -> ssl.SSLSession | None:
        """Return this client's session. Call it after data has arrived, because TLS 1.3 sends its tickets late."""
        session: ssl.SSLSession | None = self._tls.session
        return session

    def offer_session(self, session: ssl.SSLSession) -> None:
        """Ask the server to resume `session`. Call it before the handshake's first step.

        A resumed handshake verifies no certificate, so the session must be from the same server, name and context.
        """
        self._tls.session = session

    def shake(self) -> None:
        """Continue the handshake.

        :raises BlockingIOError: when the handshake waits for the peer.
        """
        try:
            self._tls.do_handshake()
        except _WOULD_BLOCK:
            raise BlockingIOError from None

    def recv(self, size: int) -> bytes:
        """Receive up to `size` bytes; none at the end."""
        try:
            received: bytes = self._tls.read(size)
        except _WOULD_BLOCK:
            raise BlockingIOError from None
        else:
            return received

    def recv_into(self, buffer: memoryview) -> int:
        """Receive into `buffer`; return how much, 0 at the end."""
        try:
            size: int = self._tls.read(len(buffer), buffer)
        except _WOULD_BLOCK:
            raise BlockingIOError from None
        else:
            return size

    def has_waiting(self) -> bool:
        """Return whether received bytes are waiting. This is ten times cheaper than a read that finds nothing."""
        return self._tls.pending() > 0 or ioctl(self.fileno(), FIONREAD, _ZERO) != _ZERO

    def send(self, data: bytes | memoryview) -> int:
        """Send as much of `data` as the socket takes; return how much that was."""
        sent = 0
        try:
            sent = self._tls.write(data)
            while sent < len(data):  # one record at a time, and no event says that there is room for the next
                sent += self._tls.write(memoryview(data)[sent:])
        except _WOULD_BLOCK:
            if not sent:
                raise BlockingIOError from None
        return sent

    def shutdown(self, how: int) -> None:
        """Signal the end of the data to send (close_notify)."""
        try:
            self._tls.shutdown()
        except _WOULD_BLOCK:
            pass  # close_notify was sent; the peer has not answered yet
        else:
            self._sock.shutdown(how)

    def unwrap(self) -> Socket:
        """Send close_notify, and return the plain socket, from which further bytes can be read and discarded.

        OpenSSL takes data that arrives after its close_notify for an error, and reads no more.
        """
        with suppress(OSError):
            self._tls.shutdown()
        return self._sock

    def close(self) -> None:
        """Send close_notify, if that goes at once, and close the socket.

        A socket that is being reset (SO_LINGER) sends no close_notify, because the peer would then take truncated data
        as complete (RFC 9112 9.8).
        """
        try:
            if not self._sock.getsockopt(socket.SOL_SOCKET, socket.SO_LINGER):
                self._tls.shutdown()
        except OSError:
            pass  # the peer is gone, or does not read
        self._sock.close()


class Shaking(Protocol):
    """The owner of a connection whose TLS handshake is under way."""

    def on_encrypted(self) -> None:
        """Begin to use the connection: the handshake is done, and the owner gets the events from now on."""

    def on_no_encryption(self, reason: str) -> None:
        """Close the connection, because the handshake failed. `reason` is a human-readable message."""


class Handshake:
    """Gets the events of a socket until its handshake is done."""

    __slots__ = ("_owner", "_sock")

    def __init__(self, sock: TlsSocket, whose: Shaking) -> None:
        self._sock = sock
        self._owner = whose

    def on_events(self, events: int) -> None:
        """Continue the handshake."""
        try:
            self._sock.shake()
        except BlockingIOError:
            return
        except ssl.SSLCertVerificationError as error:
            self._sock.is_unverified = True
            self._owner.on_no_encryption(f"its certificate cannot be verified ({error.verify_message})")
        except OSError as error:
            self._owner.on_no_encryption(f"the TLS handshake failed: {error.strerror or error}")
        else:
            self._owner.on_encrypted()


def start_handshake(
    loop: Loop,
    sock: Socket,
    context: ssl.SSLContext,
    whose: Shaking,
    name: str | None = None,
    *,
    is_watched: bool = True,
) -> TlsSocket:
    """Start a TLS handshake on `sock`, and return the socket that replaces it. `whose` is notified of the result.

    :param name: of the server, on the client's side.
    :param is_watched: whether the loop watches the socket already.
    """
    encrypted = TlsSocket(sock, context, name)
    handshake = Handshake(encrypted, whose)
    fd = encrypted.fileno()
    if is_watched:
        loop.hand_over(fd, handshake)
        loop.modify(fd, WATCH_TLS)
    else:
        loop.add(fd, handshake, WATCH_TLS)
    return encrypted


def client_context(
    *,
    ca_file: str | None,
    verify: bool,
    certificate: tuple[str, str] | None = None,
    contents: Contents | None = None,
    ciphers: str | None = None,
) -> ssl.SSLContext:
    """Return the TLS context for a backend; without `ca_file` it trusts the CAs of the system.

    :param contents: the content of the files, from the control process; None: the files are read here.
    :param ciphers: an OpenSSL cipher list, instead of the default.
    :raises OSError: when a file cannot be read, or has no usable certificate or key.
    """
    if verify and ca_file is None and certificate is None and ciphers is None:
        shared = _shared.get("system")
        if shared is None:
            shared = _shared["system"] = make_tls_context()
        return shared
    if verify and ca_file is not None:
        with opened([ca_file], contents) as (ca_bundle,):
            context = make_tls_context(ca_file=ca_bundle)
    else:
        context = make_tls_context(verify=verify)
    if ciphers is not None:
        context.set_ciphers(ciphers)
    if certificate is not None:
        with opened(certificate, contents) as (cert_file, key_file):
            context.load_cert_chain(cert_file, key_file)
    return context
