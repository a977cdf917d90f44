"""The configuration classes for the routes of an HTTP load balancer.

A route selects requests by host, path and further conditions, and says what happens to them. Each class validates its
values when the configuration is loaded, and the docstrings of its fields become the configuration reference.
"""

from __future__ import annotations

import re
from collections.abc import Mapping
from ipaddress import IPv4Network, IPv6Network, ip_network
from typing import Literal

from attrs import field, frozen

from kubevip import BackendCheck, Duration, Secret, ServedName
from kubevip_dataplane.options import BackendTls, find_bad_timeouts
from kubevip_proxy_http._message.grammar import TOKEN

#: The longest text that the proxy answers with.
MAX_TEXT_BYTES = 64 << 10

#: The proxy sets these headers itself, because they control message framing or are hop-by-hop.
_FRAMING = ("connection", "content-length", "keep-alive", "te", "transfer-encoding", "upgrade")


@frozen(kw_only=True)
class Headers:
    """These keys change HTTP headers as they pass through the proxy.

    Values are plain text, without variables. You cannot change the headers that the proxy writes for each connection:
    `Connection`, `Content-Length`, `Keep-Alive`, `TE`, `Transfer-Encoding` and `Upgrade`.
    """

    set: Mapping[str, Secret | int] = field(factory=dict[str, str | int], repr=False)
    """Headers to set, as a mapping from name to value such as `{X-Frame-Options: DENY}`. Each replaces all existing
    headers of that name.
    """
    remove: tuple[str, ...] = ()
    """The names of headers to remove."""
    add: Mapping[str, Secret | int] = field(factory=dict[str, str | int], repr=False)
    """Headers to add, as a mapping from name to value. Existing headers of the same name stay."""

    def __attrs_post_init__(self) -> None:
        problems: list[str] = []
        for name in (*self.set, *self.remove, *self.add):
            if not re.fullmatch(TOKEN.decode(), name):
                problems.append(f"expected the name of a header, like X-Frame-Options, got {name[:80]!r}")
            elif name.lower().replace("_", "-") in _FRAMING:
                problems.append(f"{name} cannot be changed: the proxy writes it for each connection")
        if any(name.lower() == "host" for name in (*self.remove, *self.add)):
            problems.append("Host cannot be removed or added; set it instead")
        if len({name.lower() for name in self.set}) < len(self.set):
            problems.append("set names a header twice; header names are case-insensitive")
        for name, value in (*self.set.items(), *self.add.items()):
            if not str(value).replace("\t", " ").isprintable():
                problems.append(f"the value of {name[:80]!r} has a line break or another control character")
        if problems:
            raise ValueError("; ".join(problems))


@frozen(kw_only=True)
class RequestHeaders(Headers):
    """These keys change the headers of a request before the proxy sends it to a backend.

    Values are plain text, without variables. You can set `Host`, but not add or remove it. You cannot change the
    headers that the proxy writes for each connection: `Connection`, `Content-Length`, `Keep-Alive`, `TE`,
    `Transfer-Encoding` and `Upgrade`.
    """

    client_address: tuple[str, ...] = ()
    """The names of headers that the proxy sets to the client's IP address, such as `[X-Real-IP]`."""

    def __attrs_post_init__(self) -> None:
        super().__attrs_post_init__()
        Headers(remove=self.client_address)  # raises an error for names that cannot be changed


@frozen(kw_only=True)
class Condition:
    """A condition tests one part of a request, as in `{of: path, ends: [.css, .js]}`.

    The key `of` chooses the part. Exactly one of the keys `is`, `begins`, `ends`, `contains`, `hasLabels` and `matches`
    lists the values to compare it with. The condition holds if any of these values matches.
    """

    of: Literal["host", "path", "query", "method", "field", "source"]
    """The part of the request to test. `host` is the `Host` header, including its port. `path`, `query` and `method`
    are those of the request line. `field` is the header that the key `field` names. `source` is the client's IP
    address.
    """
    field_name: str = field(default="", metadata={"key": "field"})
    """The name of the header to test, such as `User-Agent`. If the header has several lines or comma-separated values,
    the condition tests each value separately. This key applies only with `of: field`.
    """
    equals: tuple[str, ...] = field(default=(), metadata={"key": "is"})
    """The condition holds if the tested part equals one of these values. With `of: source`, list IP addresses and
    networks here.
    """
    begins: tuple[str, ...] = ()
    """The condition holds if the tested part begins with one of these values."""
    ends: tuple[str, ...] = ()
    """The condition holds if the tested part ends with one of these values."""
    contains: tuple[str, ...] = ()
    """The condition holds if the tested part contains one of these values."""
    has_labels: tuple[str, ...] = ()
    """Like `contains`, but a value matches only whole labels of the host name or other text that `of` selects. On each
    side of the value there must be a `.`, `:`, `/` or `?`, or the start or end of the text. For example, `shop.org`
    matches `www.shop.org:80`, but not `myshop.org`.
    """
    matches: tuple[str, ...] = ()
    """The condition holds if one of these regular expressions matches anywhere in the tested part. The expressions use
    Python's syntax, as in `^/v[0-9]+/`.
    """
    ignore_case: bool = False
    """If true, the comparison treats upper-case and lower-case ASCII letters as the same."""
    negate: bool = False
    """If true, the result is reversed: the condition holds only if none of its values matches."""

    def __attrs_post_init__(self) -> None:
        if len(self.tests) != 1:
            raise ValueError("expected one of is, begins, ends, contains, hasLabels, matches, with at least one text")
        for pattern in self.matches:
            _count_groups(pattern)
        if (self.of == "field") != bool(self.field_name):
            raise ValueError("`of: field` and the key field go together")
        if self.field_name and not re.fullmatch(TOKEN.decode(), self.field_name):
            raise ValueError(f"field: expected the name of a header, like User-Agent, got {self.field_name[:80]!r}")
        if self.of == "source":
            if not self.equals:
                raise ValueError("of: source takes networks under the key is")
            for network in self.equals:
                ip_network(network)
        if self.of == "path" and any(not it.startswith("/") for it in (*self.equals, *self.begins)):
            raise ValueError("a path begins with a slash, so no request would match")

    @property
    def tests(self) -> dict[str, tuple[str, ...]]:
        """The texts, by the key that lists them."""
        keys = ("is", "begins", "ends", "contains", "hasLabels", "matches")
        lists = (self.equals, self.begins, self.ends, self.contains, self.has_labels, self.matches)
        return {key: texts for key, texts in zip(keys, lists, strict=True) if texts}


@frozen(kw_only=True)
class Rewrite:
    r"""A rewrite changes the path that the backend gets, as in `{pattern: "^/v1/(.*)", to: '/api/\1'}`.

    The query of the request stays unchanged.
    """

    pattern: str
    """A regular expression, in Python's syntax, that is searched for in the path. A path that does not match stays
    unchanged.
    """
    to: str
    r"""The whole new path, without a query. `\1` to `\9` stand for the groups that `pattern` has captured."""

    def __attrs_post_init__(self) -> None:
        groups = _count_groups(self.pattern)
        if not re.fullmatch(r"(?=[/\\])(?:\\[1-9]|(?![?#\\])[!-~])+", self.to):
            raise ValueError(f"to: expected a path without a query, like /api/\\1, got {self.to[:80]!r}")
        if any(int(it) > groups for it in re.findall(r"\\([1-9])", self.to)):
            raise ValueError(f"to: {self.to[:80]} names a group that the pattern lacks; the pattern has {groups}")


def check_content(text: str, content_type: str) -> None:
    """Raise ValueError unless the proxy can answer with that text and type."""
    if len(text.encode(errors="replace")) > MAX_TEXT_BYTES:
        raise ValueError(f"text: expected {MAX_TEXT_BYTES >> 10} KiB at most")
    if not re.fullmatch(r"[!-~][ -~]{0,199}", content_type):
        raise ValueError(f"contentType: expected a type like text/html, got {content_type[:80]!r}")


@frozen(kw_only=True)
class Answer:
    """An answer is a response that the proxy gives itself: a refusal, a redirect or a fixed page.

    No backend gets the requests of a route that has an answer.
    """

    status: int
    """The HTTP status of the response, from 200 to 599."""
    text: str = ""
    """The body of the response, at most 64 KiB. A response with the status 204 or 304 cannot have a body."""
    content_type: str = "text/plain; charset=utf-8"
    """The `Content-Type` header of the response."""
    location: str | None = None
    """The URL or the path to which a redirect leads. The proxy sends it in the header `Location`."""
    keep_path: bool = False
    """If true, the proxy appends the path and the query of the request to `location`."""
    scheme: Literal["http", "https"] | None = None
    """Redirects to the request's own host, path and query, but with this scheme. Use this key instead of `location`."""

    def __attrs_post_init__(self) -> None:
        check_content(self.text, self.content_type)
        if not 200 <= self.status <= 599:
            raise ValueError(f"expected a status of 200-599, got {self.status}")
        if self.text and self.status in (204, 304):
            raise ValueError(f"text: an answer of {self.status} has no body")
        if self.location is not None and not re.fullmatch(r"[!-~]{1,4096}", self.location):
            raise ValueError(f"location: expected a URL or a path without blanks, got {self.location[:80]!r}")
        if (self.keep_path and self.location is None) or (self.scheme and self.location is not None):
            raise ValueError("keepPath needs location, and scheme excludes it")


@frozen(kw_only=True)
class Route:
    """A route selects requests, and sends them to particular backends or gives them their own options.

    A request matches the route if it matches `host`, `path` and all conditions in `when`. The route needs at least one
    further key that says what happens to these requests.
    """

    name: str = ""
    """The name of the route in the status and in metrics, up to 200 characters. Several routes may have the same name.
    The default is the route's host and path.
    """
    host: ServedName = ""
    """The host name that a request must have, without a port. `*.example.org` matches all hosts below `example.org`. By
    default any host matches.
    """
    path: str = "/"
    """The path that a request must have. All paths below it match too, so `/api` also matches `/api/users`. The path
    cannot contain wildcards; for a pattern, use `when`.
    """
    when: tuple[Condition, ...] = ()
    """Further conditions, such as `{of: path, ends: [.css, .js]}`. A request must meet all of them to match the route.
    Each condition needs `of`, and exactly one of the keys `is`, `begins`, `ends`, `contains`, `hasLabels` and
    `matches`. To use conditions, set `routeOrder: written`.
    """
    backends: tuple[str, ...] = ()
    """The backends that serve the route's requests, each as `HOST:PORT`. You do not have to repeat them in the load
    balancer's own `backends`, unless you want to give one a `weight`, a `url` or another key. Without this key, the
    route uses those of the load balancer's `backends` that are not listed in any route.
    """
    answer: Answer | None = None
    """Makes the proxy answer the route's requests itself, for example with a redirect. This key cannot be combined with
    `backends`, `replacePrefix` or `rewritePath`.
    """
    replace_prefix: str | None = None
    """The prefix that replaces the route's `path` before the backend gets the request. For example, with `path: /api`
    and `replacePrefix: /`, the backend gets `/api/users` as `/users`. If the backend redirects to the same host, the
    proxy restores the original prefix in the `Location` header. The proxy does not change the paths in cookies. By
    default the path stays unchanged.
    """
    rewrite_path: tuple[Rewrite, ...] = ()
    """Changes the path by regular expressions before the backend gets the request. Each entry works on the result of
    the previous entry. The proxy does not reverse these changes in `Location` headers. This key cannot be combined with
    `replacePrefix`.
    """
    source_ranges: tuple[IPv4Network | IPv6Network, ...] = ()
    """The networks whose clients may send requests that match this route. Other clients get the status 403, even if
    another route would serve the request. By default every client may send such requests.
    """
    redirect_to_https: bool | None = None
    """Whether the route's requests are redirected to HTTPS. Set this key to false to exempt a path such as
    `/.well-known/acme-challenge`. The default is the load balancer's `redirectToHttps`.
    """
    request_headers: RequestHeaders | None = None
    """Changes to the headers of the route's requests. The changes are applied after the load balancer's own
    `requestHeaders`, and have the same restrictions.
    """
    response_headers: Headers | None = None
    """Changes to the headers of the route's responses. The changes are applied before the load balancer's own
    `responseHeaders`, and have the same restrictions.
    """
    cookie_affinity: str | None = None
    """The name of the cookie that keeps a client on one of the route's backends (sticky sessions). The default is the
    load balancer's `cookieAffinity`.
    """
    client_affinity: bool | None = None
    """Whether the route sends all requests from one client address to the same backend (sticky sessions). The default
    is the load balancer's `clientAffinity`.
    """
    balance: Literal["roundRobin", "leastConnections"] | None = None
    """How the proxy chooses among the route's backends: in turn, or by the fewest active requests. The default is the
    load balancer's `balance`.
    """
    reuse_connections: bool | None = None
    """Whether the proxy keeps a backend connection open for further requests of this route. The default is the load
    balancer's `reuseConnections`.
    """
    connect_timeout: Duration | None = None
    """How long a backend may take to accept a connection for a request of this route. The default is the load
    balancer's `connectTimeout`.
    """
    response_timeout: Duration | None = None
    """How long a backend may take to begin its response to a request of this route. The default is the load balancer's
    `responseTimeout`.
    """
    idle_timeout: Duration | None = None
    """How long a response or a WebSocket of this route may carry no data before the proxy resets the connection. The
    default is the load balancer's `idleTimeout`.
    """
    health_check: BackendCheck | None = None
    """The health check for the route's own `backends`. Routes that share a backend must have the same check. The
    default is the load balancer's `healthCheck`.
    """
    backend_tls: BackendTls | None = None
    """The TLS settings for those of the route's own `backends` whose URL begins with `https://`. Routes that share a
    backend must have the same settings. The default is the load balancer's `backendTls`.
    """

    def __attrs_post_init__(self) -> None:
        if not self.path.startswith("/"):
            raise ValueError(f"expected a path like /shop, got {self.path!r}")
        if self.replace_prefix is not None and not re.fullmatch(r"/[^?#]*", self.replace_prefix):
            raise ValueError(f"replacePrefix: expected a path like / or /v2, got {self.replace_prefix[:80]!r}")
        if not self.source_ranges and not self.takes_requests:
            raise ValueError("backends is empty, and no other key says what these requests get")
        if self.answer is not None and (self.backends or self.replace_prefix or self.rewrite_path):
            raise ValueError("answer excludes backends and replacePrefix or rewritePath: no backend gets the requests")
        if self.replace_prefix is not None and self.rewrite_path:
            raise ValueError("replacePrefix excludes rewritePath; keep one of them")
        if (self.health_check or self.backend_tls) and not self.backends:
            raise ValueError("healthCheck and backendTls are for the route's own backends: list them")
        if (self.source_ranges or self.answer) and (why := self.why_misread()):
            raise ValueError(why)
        if len(self.name) > 200 or not self.name.isprintable():
            raise ValueError("name: expected up to 200 printable characters")
        timeouts = {"connectTimeout": self.connect_timeout, "responseTimeout": self.response_timeout}
        timeouts["idleTimeout"] = self.idle_timeout
        problems = find_bad_timeouts(**{key: seconds for key, seconds in timeouts.items() if seconds is not None})
        problems += find_bad_cookie(self.cookie_affinity)
        if problems:
            raise ValueError("; ".join(problems))

    @property
    def takes_requests(self) -> bool:
        """Whether the route serves requests, as opposed to only restricting them with `sourceRanges`."""
        keys = (self.answer, self.replace_prefix, self.redirect_to_https, self.request_headers, self.response_headers)
        choice = (self.cookie_affinity, self.client_affinity, self.balance, self.reuse_connections)
        timeouts = (self.connect_timeout, self.response_timeout, self.idle_timeout)
        return bool(self.backends or self.rewrite_path) or any(it is not None for it in (*keys, *choice, *timeouts))

    @property
    def tests_source(self) -> bool:
        """Whether a condition tests the client's address."""
        return any(it.of == "source" for it in self.when)

    def why_misread(self) -> str:
        """Return why the route probably does not match what its author intended; "" if it looks right."""
        if re.search(r"[*?#^\s]|\$$|/\.\.?(/|$)|//", self.path):
            return f"path: {self.path[:80]!r} is matched literally; write /admin for it and all below it, or use when"
        if not re.fullmatch(r"|(\*\.)?[\w-]+(\.[\w-]+)*\.?|\[[0-9A-Fa-f:.]+\]", self.host, re.ASCII):
            return (
                f"host: expected a name like shop.example.org or *.example.org, without a port, got {self.host[:80]!r}"
            )
        return ""


def find_bad_cookie(name: str | None) -> list[str]:
    """Return a problem if `name` cannot be that of a cookie."""
    if name is None or re.fullmatch(r"[0-9A-Za-z_-]{1,64}", name):
        return []
    return [f"cookieAffinity: expected 1-64 letters, digits, _ or -, got {name[:80]!r}"]


def _count_groups(pattern: str) -> int:
    """Return the number of groups in a regular expression.

    :raises ValueError: when `pattern` is not a valid regular expression.
    """
    from kubevip_dataplane.patterns import compile_pattern  # every command loads this module, and few need that one

    return compile_pattern(pattern).groups
