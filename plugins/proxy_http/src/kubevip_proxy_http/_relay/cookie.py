"""The cookie that keeps a client at its backend."""

from __future__ import annotations

import re
from functools import lru_cache
from hashlib import blake2b
from typing import TYPE_CHECKING

if TYPE_CHECKING:
    from collections.abc import Callable

    from kubevip_proxy_http._message.heads import Request


class AffinityCookie:
    """A cookie called `name`, whose value stands for a backend and tells nothing of it."""

    def __init__(self, name: bytes) -> None:
        self._name = name
        self._find = re.compile(rb"(?i:\r\ncookie:)[^\r\n]*?(?<=[ ;\t:])" + name + rb"=([0-9a-f]+)").search

    def read_wish(self, request: Request) -> Callable[[str], bool] | None:
        """Return a test for the key of the backend that the request's cookie stands for; None: it has no cookie."""
        found = self._find(request.fields.text)
        return None if found is None else lambda key: _token_of(key) == found[1]

    def field_for(self, request: Request, key: str) -> bytes:
        """Return the field that keeps a client at the backend `key`; empty if its request has that cookie already."""
        is_wished = self.read_wish(request)
        if is_wished is not None and is_wished(key):
            return b""
        return b"\r\nSet-Cookie: %b=%b; Path=/; HttpOnly; SameSite=Lax" % (self._name, _token_of(key))


@lru_cache(maxsize=20_000)
def _token_of(key: str) -> bytes:
    return blake2b(key.encode(), digest_size=8).hexdigest().encode()
