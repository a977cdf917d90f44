"""One question to the system's resolver, asked in a thread that nobody has to wait for.

getaddrinfo cannot be interrupted, and a resolver that is dead keeps it for a minute. The interpreter waits for the
worker threads of asyncio and anyio when it exits, so a question in one of them would delay the end of the process past
the time that it is given. It does not wait for a daemon thread.
"""

from __future__ import annotations

import errno
import socket
from threading import Thread  # noqa: TID251  anyio has no daemon threads, and these may never be waited for

from anyio import wait_readable

_DISCARD_PORT = 9


class Question:
    """The addresses of one name, sorted: resolvers rotate them, which must not count as a change."""

    def __init__(self, name: str) -> None:
        """Ask.

        :raises OSError: when there is no descriptor or thread to be had for it.
        """
        self._name = name
        self._answer: list[str] = []
        self._error: Exception | None = None
        self._done, self._theirs = socket.socketpair()  # the thread closes its end: the one sign that needs no loop
        try:
            Thread(target=self._ask, name=f"resolve {name}", daemon=True).start()
        except RuntimeError as error:
            self._done.close()
            self._theirs.close()
            raise OSError(errno.EAGAIN, "no thread to ask in; raise the limit of tasks") from error

    async def answer(self) -> list[str]:
        """Return the addresses. Called once; when it is cancelled, the thread is left to itself.

        :raises OSError: the resolver's error; also for a name that cannot be asked for.
        """
        with self._done:
            await wait_readable(self._done)
        if isinstance(self._error, UnicodeError):
            raise OSError(errno.EINVAL, "no host name") from self._error
        if self._error is not None:
            raise self._error
        return self._answer

    def _ask(self) -> None:
        with self._theirs:
            try:
                found = socket.getaddrinfo(self._name, None, type=socket.SOCK_STREAM)
            except Exception as error:  # for the waiting task
                self._error = error
            else:
                addresses = sorted({str(answer[4][0]) for answer in found})
                self._answer = [address for address in addresses if _has_route(address)] or addresses


def _has_route(address: str) -> bool:
    """Whether this machine could reach `address`; one without IPv6 would list those as down for ever. Sends nothing."""
    try:
        with socket.socket(socket.AF_INET6 if ":" in address else socket.AF_INET, socket.SOCK_DGRAM) as probe:
            probe.connect((address, _DISCARD_PORT))
    except OSError:
        return False
    return True
