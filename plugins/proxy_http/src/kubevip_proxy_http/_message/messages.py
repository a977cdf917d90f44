"""The parsed head of a request or response. A *head* is the first line of a message together with its headers."""

from __future__ import annotations

from typing import TYPE_CHECKING

if TYPE_CHECKING:
    from kubevip_proxy_http._message.fields import Fields


class Request:
    """The head of a request. `size` is its length in the data that it was read from."""

    __slots__ = ("fields", "is_1_0", "is_last", "method", "size", "target")

    def __init__(self, method: bytes, target: bytes, fields: Fields, size: int, is_1_0: bool) -> None:
        self.method = method
        self.target = target
        self.fields = fields
        self.size = size
        self.is_1_0 = is_1_0
        self.is_last = fields.ends_1_0 if is_1_0 else fields.ends_1_1
        """Whether the connection ends after the response. The client asks for that, or the relay decides it later."""


class Response:
    """The head of a response. It has only those attributes of `Fields` that apply to a response.

    :param text: the first line and the headers to forward, as HTTP/1.1 and without the last line's CRLF.
    :param size: the length of the head in the data that it was read from.
    :param is_last: the backend wants no other request on this connection.
    """

    __slots__ = ("is_chunked", "is_last", "is_normalized", "length", "size", "status", "text", "upgrade")

    def __init__(
        self, status: int, text: bytes, size: int, length: int | None, is_chunked: bool, is_last: bool
    ) -> None:
        self.status = status
        self.text = text
        self.size = size
        self.length = length
        self.is_chunked = is_chunked
        self.is_last = is_last
        self.upgrade = b""
        self.is_normalized = False
        """Whether the head had to be rewritten in the usual syntax."""
