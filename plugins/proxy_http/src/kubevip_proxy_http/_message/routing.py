"""Routes a request: to a set of backends, to an HTTPS redirect, or to a response from the proxy itself.

A worker calls `Routes.direct` for each request. Each `Route` has a `Matcher`, which selects the requests, and says what
happens to them. An *anchor* is a prefix that all paths of a route begin with.

Servers disagree about unusual paths such as `/a/..;/b`. Such a path is therefore matched twice: as RFC 3986 reads it,
and *loosely*, as lenient servers read it. If the two routes differ, the request is refused.

One route serves a request, but the `sourceRanges` of every matching route apply to it. Routes are indexed by host and
path prefix, so a hundred routes cost little more than one.
"""

from __future__ import annotations

import re
from typing import TYPE_CHECKING, NamedTuple

from kubevip_dataplane.patterns import Pattern, SearchTimeoutError
from kubevip_keeper.host_names import normalize_host_name
from kubevip_proxy_http._message.conditions import Matcher
from kubevip_proxy_http._message.grammar import Refused
from kubevip_proxy_http._message.paths import (
    encode_path,
    has_other_spellings,
    is_below,
    normalize_escapes,
    read_loosely,
    remove_dot_segments,
)

if TYPE_CHECKING:
    from collections.abc import Callable, Iterable, Sequence

    from kubevip_proxy_http._message.forwarding import Forwarding
    from kubevip_proxy_http._message.messages import Request

_HTTPS_PORT = 443
_CHALLENGE_PATH = b"/.well-known/acme-challenge/"  # RFC 8555 8.3

#: The maximum number of hosts whose routes are cached. A limit is needed because clients choose the host.
MAX_HOSTS = 4096

_location = re.compile(rb"(?i)(\r\nLocation:[ \t]*)(?:(https?://)([^/?#\r]*))?(/(?!/)[^?#\r]*)").sub


class StaticResponse(NamedTuple):
    """A response that the proxy sends itself; see `kubevip_proxy_http._route_config.Answer`."""

    status: int
    text: str = ""
    content_type: str = "text/plain"
    location: str | None = None
    keep_path: bool = False
    scheme: str | None = None

    def for_request(self, host: bytes, target: bytes) -> Refused:
        """Return the answer to a request for `host` and `target`."""
        location = (self.location or "").encode()
        target = b"/" if target == b"*" else target
        if self.scheme is not None:
            location = b"%b://%b%b" % (self.scheme.encode(), host, target)
        elif self.keep_path:  # "//" at the beginning would let the client choose the host
            location = location.rstrip(b"/") + b"/" + target.lstrip(b"/\\")
        return Refused(self.status, "", location, (self.content_type.encode(), self.text.encode(errors="replace")))


class Rewrite:
    """Changes the paths that match `pattern`; see `kubevip_proxy_http._route_config.Rewrite`."""

    __slots__ = ("_pattern", "_pieces")

    def __init__(self, pattern: str, to: str) -> None:
        self._pattern = Pattern(pattern)
        self._pieces = re.split(rb"\\([1-9])", to.encode())  # literal texts alternate with numbers of groups

    def apply(self, path: bytes) -> bytes:
        """Return the new path.

        :raises Refused: when a group makes a dot segment, by which the request would leave the path of `to`.
        """
        found = self._pattern.search(path)
        if found is None:
            return path
        path = b"".join((found[int(it)] or b"") if index % 2 else it for index, it in enumerate(self._pieces))
        path = path if path.startswith(b"/") else b"/" + path
        loose = read_loosely(path)
        if remove_dot_segments(loose) != loose:
            raise _ambiguous()
        return path


class Route:
    """What happens to the requests that `matcher` selects.

    :param backends: as "HOST:PORT"; none: the backends that no route names.
    :param prefix: replaces the matcher's path in the request that the backend gets; None: the path stays.
    :param rewrites: change the path instead, one after the other.
    :param admits: returns whether a client's address may send these requests; None: all may.
    :param redirects: whether requests that did not come by HTTPS are redirected to it.
    :param is_guard: the route serves no requests, and only restricts clients with `admits`.
    """

    __slots__ = (
        "_rewrites",
        "admits",
        "answer",
        "backends",
        "changes_path",
        "is_guard",
        "matcher",
        "prefix",
        "redirects",
    )

    def __init__(
        self,
        matcher: Matcher,
        backends: Iterable[str] = (),
        *,
        prefix: str | None = None,
        rewrites: Sequence[Rewrite] = (),
        admits: Callable[[str], bool] | None = None,
        redirects: bool = False,
        answer: StaticResponse | None = None,
        is_guard: bool = False,
    ) -> None:
        self.matcher = matcher
        self.prefix = None if prefix is None else encode_path(prefix.rstrip("/"))
        self._rewrites = rewrites
        self.changes_path = prefix is not None or bool(rewrites)
        self.backends = frozenset(backends)
        self.admits = admits
        self.redirects = redirects
        self.answer = answer
        self.is_guard = is_guard

    def rewrite(self, path: bytes) -> bytes:
        """Return `path`, which takes this route, after the route's rewrites or with its prefix."""
        if path == b"*":
            return path
        for rewrite in self._rewrites:
            path = rewrite.apply(normalize_escapes(path))
        if self.prefix is None:
            return path
        depth = self.matcher.path.count(b"/")
        return b"/".join((self.prefix, *path.split(b"/", depth + 1)[depth + 1 :])) or b"/"

    def restore_location(self, head: bytes, host: bytes, backend_path: bytes) -> bytes:
        """Change the prefix back in the `Location` of a response's head, if that points to `host`.

        :param backend_path: the path of the backend's URL, which has gone before the prefix.
        """
        prefix = backend_path + (self.prefix or b"")
        public_path = self.matcher.path

        def restore(found: re.Match[bytes]) -> bytes:
            _, _, authority, path = found.groups()
            is_ours = authority is None or _normalize_host(authority) == _normalize_host(host)
            # A backend that knows its public path writes that itself.
            is_public = len(public_path) > len(prefix) and is_below(path, public_path)
            if not is_ours or is_public or not is_below(path, prefix):
                return found[0]
            return found[0][: -len(path)] + (public_path + path[len(prefix) :] or b"/")

        return _location(restore, head)


class _HostRoutes:
    """The routes of one host, in order; finds those that a path can fit."""

    def __init__(self, routes: Sequence[Route]) -> None:
        self.all = routes
        self._by_anchor: dict[bytes, list[Route]] = {anchor: [] for route in routes for anchor in route.matcher.anchors}
        self._anchor_lengths = sorted({*map(len, self._by_anchor)}, reverse=True)

    def candidates(self, path: bytes) -> Sequence[Route]:
        """Return the routes that `path` may match.

        The list is cached under the longest anchor that `path` begins with.
        """
        path = path.lower()
        by_anchor = self._by_anchor
        for size in self._anchor_lengths:
            anchor = path[:size]
            if anchor in by_anchor:
                routes = by_anchor[anchor]
                if not routes:
                    routes += (it for it in self.all if anchor.startswith(it.matcher.anchors))  # fills the cache
                return routes
        return ()


class Routes:
    """The routes of a load balancer, most specific first: exact host, wildcard, any host; then the longest path.

    :param admits: returns whether a client's address may send requests at all; None: all may.
    :param redirects: whether requests that take no route are sent to HTTPS, on `https_port`.
    :param is_in_order: the routes are tried in the given order instead.
    :param read_challenge: returns the answer to the current HTTP-01 challenge, or nothing; None: ignore challenges.
    """

    def __init__(
        self,
        routes: Iterable[Route],
        *,
        admits: Callable[[str], bool] | None = None,
        redirects: bool = False,
        https_port: int = _HTTPS_PORT,
        is_in_order: bool = False,
        read_challenge: Callable[[], bytes] | None = None,
    ) -> None:
        self._read_challenge = read_challenge
        self._routes = [*routes] if is_in_order else sorted(routes, key=_precedence)
        self.default = Route(Matcher("", "/"), redirects=redirects)
        """The route of the requests that take no other."""
        self._admits = admits
        self._has_guards = any(it.admits for it in self._routes)  # whether any route restricts its clients
        self._https_port = b"" if https_port == _HTTPS_PORT else b":%d" % https_port
        self._by_host: dict[bytes, _HostRoutes] = {}
        self._by_routes: dict[
            tuple[Route, ...], _HostRoutes
        ] = {}  # most hosts have the same routes, and share an index

    def direct(self, request: Request, forwarding: Forwarding) -> tuple[Route, bytes, Refused | None]:
        """Return a request's route, the target that its backends get, and the proxy's own answer if it has one.

        :raises Refused: when the client is not admitted, or servers would disagree about the route.
        """
        if self._read_challenge is not None and request.target.startswith(_CHALLENGE_PATH):
            answer = self._read_challenge()  # "TOKEN.THUMBPRINT"
            if answer and request.target == _CHALLENGE_PATH + answer.partition(b".")[0]:
                return self.default, request.target, Refused(200, "", page=(b"text/plain", answer))
        if self._admits is not None and not self._admits(forwarding.source):
            raise _forbidden()
        try:
            route, target = self.find(forwarding.host, request, forwarding.source)
        except SearchTimeoutError:
            raise Refused(400, "a regular expression of a route takes too long for this request") from None
        if route.redirects and not forwarding.is_encrypted:
            name = _name_of(forwarding.host)
            if not name:
                raise Refused(400, "an empty Host")
            location = b"https://" + name + self._https_port + (request.target if request.target != b"*" else b"/")
            status = 301 if request.method in (b"GET", b"HEAD") else 308  # 308 keeps the method and the body
            return route, target, Refused(status, "this site is served by HTTPS", location)
        if route.answer is None:
            return route, target, None
        return route, target, route.answer.for_request(forwarding.host, request.target)

    def find(self, host: bytes, request: Request, source: str) -> tuple[Route, bytes]:
        """Return the route of a request, and its target without dot segments and with the route's prefix.

        :raises Refused: when a route that fits does not admit `source`, or servers would disagree about the route.
        """
        if not self._routes:
            return self.default, request.target
        routes = self._by_host.get(host) or self._find_host_routes(host)
        path, mark, query = request.target.partition(b"?")
        if not has_other_spellings(path):
            route = self._first_match(routes.candidates(path), path, request, source)
            return route, route.rewrite(path) + mark + query if route.changes_path else request.target

        path = remove_dot_segments(path)
        normal = normalize_escapes(encode_path(path.decode("latin-1")))
        loose = read_loosely(path)
        resolved = remove_dot_segments(loose)
        route = self._first_match(routes.candidates(normal), normal, request, source)
        loose_route = self._first_match(routes.all, resolved, request, source, is_loose=True)
        if loose_route is not route or (route.changes_path and resolved != loose):
            raise _ambiguous()
        return route, route.rewrite(path) + mark + query

    def _find_host_routes(self, host: bytes) -> _HostRoutes:
        """Return the routes that match the header `Host`, and cache them."""
        name = _normalize_host(normalize_escapes(host) if b"%" in host else host)
        routes = tuple(route for route in self._routes if route.matcher.fits_host(host, name))
        if len(self._by_host) >= MAX_HOSTS:
            self._by_host = {}
            self._by_routes = {}
        found = self._by_routes[routes] = self._by_routes.get(routes) or _HostRoutes(routes)
        if len(host) < 300:  # no name is longer (RFC 1035 2.3.4)
            self._by_host[host] = found
        elif len(self._by_routes) > MAX_HOSTS:
            self._by_routes = {}
        return found

    def _first_match(
        self, routes: Sequence[Route], path: bytes, request: Request, source: str, is_loose: bool = False
    ) -> Route:
        """Return the first route that serves the request. Raise `Refused` if any matching route forbids the client."""
        first = None
        for route in routes:
            if (first is None or route.admits is not None) and route.matcher.fits(path, request, source, is_loose):
                if route.admits is not None and not route.admits(source):
                    raise _forbidden()
                if first is None and not route.is_guard:
                    first = route
                    if not self._has_guards:
                        break
        return first or self.default


def _ambiguous() -> Refused:
    return Refused(400, "a path that servers read in different ways")


def _forbidden() -> Refused:
    return Refused(403, "the client's address is not in sourceRanges")


def _name_of(host: bytes) -> bytes:
    """Return a `Host` without its port."""
    return host[: host.find(b"]") + 1] if host[:1] == b"[" else host.partition(b":")[0]


def _normalize_host(host: bytes) -> bytes:
    """Return a `Host` as routes compare it."""
    return normalize_host_name(_name_of(host).decode("latin-1")).encode("latin-1")


def _precedence(route: Route) -> tuple[int, int, int]:
    """Return a sort key that puts the most specific route first."""
    matcher = route.matcher
    if not matcher.host:
        kind = 2
    elif matcher.host[:1] == b"*":
        kind = 1
    else:
        kind = 0
    return kind, -len(matcher.host), -len(matcher.path)
