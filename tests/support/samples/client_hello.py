"""The first message of a real TLS client."""

from __future__ import annotations

import ssl
from contextlib import suppress


def hello_for(name):
    """Return the first bytes of a real client of TLS."""
    context, sent = ssl.SSLContext(ssl.PROTOCOL_TLS_CLIENT), ssl.MemoryBIO()
    context.check_hostname = False
    with suppress(ssl.SSLWantReadError):
        context.wrap_bio(ssl.MemoryBIO(), sent, server_hostname=name).do_handshake()
    return sent.read()
