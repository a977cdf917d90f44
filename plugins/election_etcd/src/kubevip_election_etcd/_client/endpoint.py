"""The address of one member of an etcd cluster."""

from __future__ import annotations

from urllib.parse import SplitResult, urlsplit

from attrs import frozen

#: etcd's client port, as registered with IANA.
DEFAULT_PORT = 2379


@frozen(kw_only=True)
class Endpoint:
    """One member of the etcd cluster. `url` is the URL as the user configured it."""

    url: str
    host: str
    port: int
    is_secure: bool


def parse_endpoint(text: str) -> Endpoint:
    """Parse an endpoint URL such as https://192.168.0.81:2379.

    :raises ValueError: the URL is invalid. The message gives an example.
    """
    if "@" in text:
        raise ValueError("a URL must not contain a password; use username and passwordFile")
    try:
        url = urlsplit(text)
        port = url.port
    except ValueError:  # an invalid IPv6 address in brackets, or a non-numeric port
        url = SplitResult("", "", "", "", "")
        port = None
    has_more = url.path not in ("", "/") or url.query or url.fragment
    if url.scheme not in ("http", "https") or not url.hostname or has_more:
        raise ValueError(f'expected a URL such as https://192.168.0.81:2379, got "{text[:80]}"')
    return Endpoint(
        url=text.rstrip("/"),
        host=url.hostname,
        port=DEFAULT_PORT if port is None else port,
        is_secure=url.scheme == "https",
    )
