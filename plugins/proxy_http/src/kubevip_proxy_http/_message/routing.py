"""Decides where a request goes, by its host and path: to some of the backends, to HTTPS, or nowhere."""

from __future__ import annotations

import re
from typing import TYPE_CHECKING
from urllib.parse import quote, unquote_to_bytes

from kubevip_proxy_http._message.grammar import Refused

if TYPE_CHECKING:
    from collections.abc import Callable, Iterable

    from kubevip_proxy_http._message.forwarding import Forwarding
    from kubevip_proxy_http._message.heads import Request

_HTTPS_PORT = 443


#: Matches a path that has another spelling, or that some servers read as another path.
has_other_spellings = re.compile(rb"[%;\\]|/[./]").search

_escapes = re.compile(rb"%[0-9A-Fa-f]{2}").sub
_is_unreserved = re.compile(rb"[0-9A-Za-z._~-]").fullmatch  # RFC 3986 2.3
_parameters = re.compile(rb";[^/]*").sub
_separators = re.compile(rb"[/\\]+").sub


class Route:
    """A route: the requests to `host` ("*.example.org": below it; "": any) whose path is `path` or below.

    :param backends: as "HOST:PORT"; none: the backends that no route names.
    :param prefix: takes the place of `path` in the request that the backend gets; None: the path stays.
    :param admits: returns whether a client's address may send these requests; None: all may.
    :param redirects: whether requests that did not come by HTTPS are redirected to it.
    """

    __slots__ = ("admits", "backends", "host", "loose_path", "path", "prefix", "redirects")

    def __init__(
        self,
        host: str,
        path: str,
        backends: Iterable[str] = (),
        *,
        prefix: str | None = None,
        admits: Callable[[str], bool] | None = None,
        redirects: bool = False,
    ) -> None:
        self.host, self.path = host.lower().removesuffix(".").encode(), normalize_escapes(_encode(path))
        self.loose_path = read_loosely(self.path)
        self.prefix = None if prefix is None else _encode(prefix)
        self.backends, self.admits, self.redirects = frozenset(backends), admits, redirects

    def fits_host(self, name: bytes) -> bool:
        """Return whether the route is for the host `name`, in lower case and without a port."""
        return name.endswith(self.host[1:]) if self.host[:2] == b"*." else self.host in (b"", name)

    def rewrite(self, path: bytes) -> bytes:
        """Return `path`, which takes this route, with the prefix in place of the route's own path."""
        if self.prefix is None:
            return path
        depth = self.path.count(b"/")
        return b"/".join((self.prefix, *path.split(b"/", depth + 1)[depth + 1 :])) or b"/"


class Routes:
    """The routes of a load balancer, the most specific first: a host, then a domain, then any; the longest path.

    :param admits: returns whether a client's address may send requests at all; None: all may.
    :param redirects: whether requests that take no route are sent to HTTPS, on `https_port`.
    """

    def __init__(
        self,
        routes: Iterable[Route],
        *,
        admits: Callable[[str], bool] | None = None,
        redirects: bool = False,
        https_port: int = _HTTPS_PORT,
    ) -> None:
        self._routes, self._default = sorted(routes, key=_rank), Route("", "/", redirects=redirects)
        self._admits = admits
        self._https_port = b"" if https_port == _HTTPS_PORT else b":%d" % https_port

    def direct(self, request: Request, forwarding: Forwarding) -> tuple[frozenset[str], bytes]:
        """Return the backends that the request's route names, and the target that they get.

        :raises Refused: when the proxy has to answer the request itself.
        """
        route, target = self.find(forwarding.host, request.target)
        for admits in (self._admits, route.admits):
            if admits is not None and not admits(forwarding.source):
                raise Refused(403, "the client's address is not in sourceRanges")
        if route.redirects and not forwarding.is_encrypted:
            if not (name := _name_of(forwarding.host)):
                raise Refused(400, "an empty Host")
            location = b"https://" + name + self._https_port + (request.target if request.target != b"*" else b"/")
            status = 301 if request.method in (b"GET", b"HEAD") else 308  # 308 keeps the method and the body
            raise Refused(status, "this site is served by HTTPS", location)
        return route.backends, target

    def find(self, host: bytes, target: bytes) -> tuple[Route, bytes]:
        """Return the route of a request, and its target without dot segments and with the route's prefix.

        :raises Refused: when servers would disagree about the route.
        """
        if not self._routes:
            return self._default, target
        name = _name_of(normalize_escapes(host) if b"%" in host else host).lower().removesuffix(b".")
        routes = [route for route in self._routes if route.fits_host(name)]
        path, mark, query = target.partition(b"?")
        if path == b"*":
            return next((it for it in routes if not it.path), self._default), target
        if not has_other_spellings(path):
            route = self._first(routes, path)
            return route, route.rewrite(path) + mark + query
        path = remove_dot_segments(path)
        route, loose = self._first(routes, normalize_escapes(path)), read_loosely(path)
        resolved = remove_dot_segments(loose)
        loose_route = next((it for it in routes if _is_below(resolved, it.loose_path)), self._default)
        if loose_route is not route or (route.prefix is not None and resolved != loose):
            raise Refused(400, "a path that servers read in different ways")
        return route, route.rewrite(path) + mark + query

    def _first(self, routes: list[Route], path: bytes) -> Route:
        return next((route for route in routes if _is_below(path, route.path)), self._default)


def _encode(path: str) -> bytes:
    """Return a configured path as a request has it, without the last slash."""
    return quote(path.rstrip("/"), safe="/%:@!$&'()*+,;=").encode()


def _is_below(path: bytes, top: bytes) -> bool:
    return path.startswith(top) and path[len(top) : len(top) + 1] in (b"", b"/")


def _name_of(host: bytes) -> bytes:
    """Return a `Host` without its port."""
    return host[: host.index(b"]") + 1] if host[:1] == b"[" else host.partition(b":")[0]


def _rank(route: Route) -> tuple[int, int, int]:
    kind = 2 if not route.host else 1 if route.host[:1] == b"*" else 0
    return kind, -len(route.host), -len(route.path)


def normalize_escapes(text: bytes) -> bytes:
    """Decode the escapes of unreserved characters, and write all others in upper case (RFC 3986 6.2.2.1, 6.2.2.2)."""

    def spell(escape: re.Match[bytes]) -> bytes:
        character = bytes((int(escape[0][1:], 16),))
        return character if _is_unreserved(character) else escape[0].upper()

    return _escapes(spell, text)


def remove_dot_segments(path: bytes) -> bytes:
    """Resolve "." and ".." (RFC 3986 5.2.4), escaped ones too; all other segments keep their spelling."""
    kept: list[bytes] = []
    dots = b""
    for segment in path.split(b"/")[1:]:
        dots = segment.lower().replace(b"%2e", b".")
        if dots == b"..":
            del kept[-1:]
        elif dots != b".":
            kept.append(segment)
    if dots in (b".", b".."):
        kept.append(b"")
    return b"/" + b"/".join(kept)


def read_loosely(path: bytes) -> bytes:
    """Return `path` as lenient servers read it before they resolve dots.

    nginx decodes "%2F" and merges slashes, Tomcat drops ";parameters", IIS takes a backslash for a slash.
    """
    return _separators(b"/", _parameters(b"", unquote_to_bytes(path)))
