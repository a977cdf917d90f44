"""Takes the TLS session of one client connection, so that later connections can resume it.

Before CPython 3.12.7, and in 3.13.0, each read of `SSLSocket.session` leaks about 5 kB (gh-116810). With those
versions, this module calls OpenSSL itself. All other interpreters use the attribute.
"""

from __future__ import annotations

import sys
import weakref
from functools import cache
from importlib import import_module
from typing import TYPE_CHECKING, Any

if TYPE_CHECKING:
    import ctypes

# Only in CPython is `id` an address. In another interpreter, `_pointer_of` would read arbitrary memory.
_IS_CPYTHON = sys.implementation.name == "cpython"
_HAS_LEAK = _IS_CPYTHON and (sys.version_info < (3, 12, 7) or sys.version_info[:3] == (3, 13, 0))

#: The private object inside `ssl.SSLSocket`, which has no types.
Connection = Any


class TlsSession:
    """The session that `connection` has now. If the server offers none, the next handshake is a full one."""

    def __init__(self, connection: Connection) -> None:
        self._session: object = None
        if not _HAS_LEAK:
            self._session = connection.session
        elif openssl := _load_openssl():
            self._session = openssl.SSL_get1_session(_pointer_of(connection))
            weakref.finalize(self, openssl.SSL_SESSION_free, self._session)

    def offer_to(self, connection: Connection) -> None:
        """Let `connection`, whose handshake has not begun, ask the server to resume this session."""
        if self._session is None:
            return
        if not _HAS_LEAK:
            connection.session = self._session
        elif openssl := _load_openssl():
            openssl.SSL_set_session(_pointer_of(connection), self._session)


def _pointer_of(connection: Connection) -> ctypes.c_void_p:
    """Return OpenSSL's `SSL *`. In all versions with the leak, it is the second field of PySSLSocket in _ssl.c."""
    import ctypes

    return ctypes.c_void_p.from_address(id(connection) + object.__basicsize__ + ctypes.sizeof(ctypes.c_void_p))


@cache
def _load_openssl() -> ctypes.CDLL | None:
    """Return the OpenSSL that `ssl` uses; None if this Python hides it, as a statically linked one does."""
    try:
        import ctypes  # a Python may be built without it

        openssl = ctypes.CDLL(import_module("_ssl").__file__)
        openssl.SSL_get1_session.restype = ctypes.c_void_p
        openssl.SSL_set_session.argtypes = (ctypes.c_void_p, ctypes.c_void_p)
        openssl.SSL_SESSION_free.argtypes = (ctypes.c_void_p,)
    except (ImportError, AttributeError, OSError):
        return None
    return openssl
