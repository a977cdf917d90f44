"""Backends, and clients that notice any interruption, in threads of the test."""

import http.client
import socket
import threading  # noqa: TID251 -- servers beside clients that block
from contextlib import contextmanager, nullcontext, suppress

from tests.support.waiting import wait_until

PATIENCE_SECONDS = 20.0


@contextmanager
def backend(port, context=None, *, host="0.0.0.0", answer=lambda head: (200, b"ok")):
    """Answer each head of HTTP on `port`, also behind a PROXY line; `answer` returns status and body."""

    def wrap(plain):
        if context is None:
            return nullcontext(plain)
        plain.recv(1, socket.MSG_PEEK)  # `wrap_socket` leaks the socket if a health check has already reset it
        return context.wrap_socket(plain, True)

    def serve(plain):
        with suppress(OSError), plain, wrap(plain) as sock:
            received = b""
            while data := sock.recv(65536):
                head, is_whole, rest = (received := received + data).partition(b"\r\n\r\n")
                if is_whole:
                    received, (status, body) = rest, answer(head)
                    sock.sendall(b"HTTP/1.1 %d x\r\nContent-Length: %d\r\n\r\n%b" % (status, len(body), body))

    def accept():
        with suppress(OSError):
            while True:
                threading.Thread(target=serve, args=(listening.accept()[0],), daemon=True).start()

    with socket.create_server((host, port), backlog=1024) as listening:
        threading.Thread(target=accept, daemon=True).start()
        try:
            yield listening.getsockname()[1]
        finally:
            listening.shutdown(socket.SHUT_RDWR)


class Connection:
    """One connection of HTTP, which is never opened a second time."""

    def __init__(self, place, context=None, seconds=PATIENCE_SECONDS):
        self._sock = socket.create_connection(place, seconds)
        if context is not None:
            self._sock = context.wrap_socket(self._sock)

    def ask(self, path="/shop"):
        """Return the status, the body and the fields of an answer."""
        self._sock.sendall(f"GET {path} HTTP/1.1\r\nHost: shop.example\r\n\r\n".encode())
        with http.client.HTTPResponse(self._sock) as response:
            response.begin()
            return response.status, response.read(), response.headers

    def close(self):
        self._sock.close()


class Clients:
    """One open connection, and a stream of new ones; `connect()` makes a `Connection`."""

    def __init__(self, connect):
        self._connect, self._kept = connect, connect()
        self._failures, self._served, self._is_over = [], 0, threading.Event()
        self._thread = threading.Thread(target=self._run, daemon=True)
        self._thread.start()

    def _run(self):
        while not self._is_over.wait(0.01):
            if failure := try_once(self._connect):
                self._failures.append(f"a new connection: {failure}")
            self._served += 1

    def take_failures(self):
        """Wait for some more clients, ask on the open connection, and return what has failed since the last call."""
        served = self._served
        wait_until(lambda: self._served > served + 2)
        if failure := _ask(self._kept):
            self._failures.append(f"the open connection: {failure}")
        failures, self._failures = self._failures, []
        return sorted(set(failures))

    def close(self):
        self._is_over.set()
        self._thread.join()
        self._kept.close()


def try_once(connect):
    """Return why a request on a new connection fails; "" if it does not."""
    try:
        connection = connect()
    except OSError as error:
        return repr(error)
    try:
        return _ask(connection)
    finally:
        connection.close()


def _ask(connection):
    try:
        status, body, _ = connection.ask()
    except (OSError, http.client.HTTPException) as error:
        return repr(error)
    return "" if status == 200 else f"{status} {body!r}"
