"""Decides who may read the status page: clients that have the token from `tokenFile`, or a session cookie.

A cookie contains its expiry time, signed with the token. Every node with the same token therefore accepts the cookie,
even after a restart, and changing the token invalidates it. The cookie reveals nothing about a random token. If no
token is configured, only local clients have access.
"""

from __future__ import annotations

import hmac
from ipaddress import ip_address
from typing import TYPE_CHECKING

if TYPE_CHECKING:
    from collections.abc import Mapping

COOKIE = "kubevip-web"
SESSION_SECONDS = 12 * 3600
MIN_TOKEN_LENGTH = 16


def is_token(given: str, token: str) -> bool:
    """Return whether `given` equals the token, comparing in constant time."""
    given = given.removeprefix("\N{BYTE ORDER MARK}")  # a client may send the whole content of the file
    return hmac.compare_digest(given.encode(errors="replace"), token.encode())


def cookie(token: str, now: float, *, is_encrypted: bool = False) -> str:
    """Return the `Set-Cookie` value for a session that starts at `now`, a wall-clock time.

    :param is_encrypted: whether the browser uses TLS. If true, the cookie gets the attribute `Secure`.
    """
    until = str(int(now) + SESSION_SECONDS)
    return _cookie(f"{until}.{_signature(until, token)}", SESSION_SECONDS) + ("; Secure" if is_encrypted else "")


def no_cookie() -> str:
    """Return the `Set-Cookie` value that deletes the session cookie."""
    return _cookie("", 0)


def is_signed_in(headers: Mapping[str, str], token: str, now: float) -> bool:
    """Return whether a request has a valid session cookie, or the token in `Authorization: Bearer`."""
    scheme, _, given = headers.get("authorization", "").partition(" ")
    if scheme.lower() == "bearer":
        return is_token(given.strip(), token)
    cookies = (it.strip().partition("=") for it in headers.get("cookie", "").split(";"))
    until, _, signature = next((value for name, _, value in cookies if name == COOKIE), "").partition(".")
    is_genuine = hmac.compare_digest(signature.encode(errors="replace"), _signature(until, token).encode())
    return is_genuine and until.isdigit() and now < int(until)


def is_of_this_machine(host: str) -> bool:
    """Return whether the `Host` header is an IP address or localhost.

    This prevents DNS rebinding, in which another site points its name at 127.0.0.1 so that its scripts can read this
    page.
    """
    name = host.rpartition(":")[0] if ":" in host.rpartition("]")[2] else host
    try:
        ip_address(name.strip("[]"))
    except ValueError:
        return name.lower() == "localhost"
    return True


def _cookie(value: str, seconds: int) -> str:
    return f"{COOKIE}={value}; Max-Age={seconds}; Path=/; HttpOnly; SameSite=Strict"


def _signature(until: str, token: str) -> str:
    return hmac.digest(token.encode(), f"{COOKIE} until {until}".encode(errors="replace"), "sha256").hex()
