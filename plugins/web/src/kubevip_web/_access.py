"""Admits clients that have the token, or a cookie for it; without a token, only clients on this machine.

A cookie says until when it is good, and is signed with the token: so all nodes that have the same token accept it, as
does a node that was restarted, and a new token ends it. It reveals nothing about a random token.
"""

from __future__ import annotations

import hmac
from ipaddress import ip_address
from typing import TYPE_CHECKING

if TYPE_CHECKING:
    from collections.abc import Mapping

COOKIE = "kubevip-web"
SESSION_SECONDS = 12 * 3600
SHORTEST_TOKEN = 16


def is_token(given: str, token: str) -> bool:
    """Compare in constant time."""
    return hmac.compare_digest(given.encode(errors="replace"), token.encode())


def cookie(token: str, now: float, *, is_encrypted: bool = False) -> str:
    """Return the header `Set-Cookie` that lets a browser in from `now` on, a wall-clock time.

    :param is_encrypted: whether the browser speaks TLS; it never sends the cookie without it then.
    """
    until = str(int(now) + SESSION_SECONDS)
    return _cookie(f"{until}.{_signature(until, token)}", SESSION_SECONDS) + ("; Secure" if is_encrypted else "")


def no_cookie() -> str:
    """Return the header `Set-Cookie` that makes a browser forget the cookie."""
    return _cookie("", 0)


def is_signed_in(headers: Mapping[str, str], token: str, now: float) -> bool:
    """Return whether a request has a good cookie, or the token itself as `Authorization: Bearer`."""
    scheme, _, given = headers.get("authorization", "").partition(" ")
    if scheme.lower() == "bearer":
        return is_token(given.strip(), token)
    cookies = (it.strip().partition("=") for it in headers.get("cookie", "").split(";"))
    until, _, signature = next((value for name, _, value in cookies if name == COOKIE), "").partition(".")
    is_genuine = hmac.compare_digest(signature.encode(errors="replace"), _signature(until, token).encode())
    return is_genuine and until.isdigit() and now < int(until)


def is_of_this_machine(host: str) -> bool:
    """Return whether a header `Host` names an address or localhost.

    A foreign site can point its name at 127.0.0.1 (DNS rebinding), and its scripts could then read this page.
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
