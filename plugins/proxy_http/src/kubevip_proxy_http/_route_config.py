"""User settings of a route: the requests that it takes, and what it does with them."""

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
    """Changes to the header fields of each request, or of each response."""

    set: Mapping[str, Secret | int] = field(factory=dict[str, str | int], repr=False)
    """Headers by name. Each replaces all headers of that name."""
    remove: tuple[str, ...] = ()
    """Names of headers to remove."""
    add: Mapping[str, Secret | int] = field(factory=dict[str, str | int], repr=False)
    """Headers by name. Each is added to the existing headers of that name."""

    def __attrs_post_init__(self) -> None:
        problems: list[str] = []
        for name in (*self.set, *self.remove, *self.add):
            if not re.fullmatch(TOKEN.decode(), name):
                problems.append(f"expected the name of a field, like X-Frame-Options, got {name[:80]!r}")
            elif name.lower().replace("_", "-") in _FRAMING:
                problems.append(f"{name} cannot be changed: the proxy writes it for each connection")
        if any(name.lower() == "host" for name in (*self.remove, *self.add)):
            problems.append("Host cannot be removed or added; set it instead")
        if len({name.lower() for name in self.set}) < len(self.set):
            problems.append("set names a field twice; upper and lower case are the same there")
        for name, value in (*self.set.items(), *self.add.items()):
            if not str(value).replace("\t", " ").isprintable():
                problems.append(f"the value of {name[:80]!r} has a line break or another control character")
        if problems:
            raise ValueError("; ".join(problems))


@frozen(kw_only=True)
class RequestHeaders(Headers):
    """Changes to the headers of each request."""

    client_address: tuple[str, ...] = ()
    """Names of headers that are set to the client's address, such as `X-Real-IP`."""

    def __attrs_post_init__(self) -> None:
        super().__attrs_post_init__()
        Headers(remove=self.client_address)  # the same names are refused


@frozen(kw_only=True)
class Condition:
    """A test of one part of a request: `{of: path, ends: [.css, .js]}`. It passes if any of its texts matches."""

    of: Literal["host", "path", "query", "method", "field", "source"]
    """The part: the `Host` with its port, the path, the query, the method, a header field, or the client's address."""
    field_name: str = field(default="", metadata={"key": "field"})
    """With `of: field`: the field's name. Each of its values between commas is tested, on each of its lines."""
    equals: tuple[str, ...] = field(default=(), metadata={"key": "is"})
    """Texts that the whole part may be; of `source`, networks."""
    begins: tuple[str, ...] = ()
    """Texts that it may begin with."""
    ends: tuple[str, ...] = ()
    """Texts that it may end with."""
    contains: tuple[str, ...] = ()
    """Texts that may be anywhere in it."""
    has_labels: tuple[str, ...] = ()
    """Texts that may be anywhere in it between `.`, `:`, `/`, `?` and its ends."""
    matches: tuple[str, ...] = ()
    """Regular expressions that may match anywhere in it."""
    ignore_case: bool = False
    """Whether the upper and lower case of ASCII count as the same."""
    negate: bool = False
    """Whether the condition holds if none of its texts fits."""

    def __attrs_post_init__(self) -> None:
        if len(self.tests) != 1:
            raise ValueError("expected one of is, begins, ends, contains, hasLabels, matches, with at least one text")
        for pattern in self.matches:
            _count_groups(pattern)
        if (self.of == "field") != bool(self.field_name):
            raise ValueError("`of: field` and the key field go together")
        if self.field_name and not re.fullmatch(TOKEN.decode(), self.field_name):
            raise ValueError(f"field: expected the name of a field, like User-Agent, got {self.field_name[:80]!r}")
        if self.of == "source":
            if not self.equals:
                raise ValueError("of: source takes networks under the key is")
            for network in self.equals:
                ip_network(network)
        if self.of == "path" and any(not it.startswith("/") for it in (*self.equals, *self.begins)):
            raise ValueError("a path begins with a slash, so no request would fit")

    @property
    def tests(self) -> dict[str, tuple[str, ...]]:
        """The texts, by the key that lists them."""
        keys = ("is", "begins", "ends", "contains", "hasLabels", "matches")
        lists = (self.equals, self.begins, self.ends, self.contains, self.has_labels, self.matches)
        return {key: texts for key, texts in zip(keys, lists, strict=True) if texts}


@frozen(kw_only=True)
class Rewrite:
    r"""A change of the path that backends get: `{pattern: "^/v1/(.*)", to: '/api/\1'}`. The query stays."""

    pattern: str
    """A regular expression that is searched in the path. A path without a match stays as it is."""
    to: str
    """The whole new path. A backslash and a digit 1-9 stand for that group of the match."""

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
    """The proxy's own answer to the requests of a route: a refusal, a redirect, or a page."""

    status: int
    """The status, 200-599."""
    text: str = ""
    """The body."""
    content_type: str = "text/plain; charset=utf-8"
    """The body's type."""
    location: str | None = None
    """The `Location` of a redirect."""
    keep_path: bool = False
    """Whether the request's path and query follow `location`."""
    scheme: Literal["http", "https"] | None = None
    """In place of `location`: redirect to the request's own host, path and query by this scheme."""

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
    """Requests that go to only some of the backends, or that have their own options.

    A key that the load balancer also has defaults to the load balancer's value.
    """

    name: str = ""
    """The route's name in the status and in metrics; default: its host and path. Routes may share a name."""
    host: ServedName = ""
    """The host of the requests, or `*.example.org` for all hosts below it; default: any."""
    path: str = "/"
    """The path of the requests, including all paths below it."""
    when: tuple[Condition, ...] = ()
    """Further conditions, which all have to hold; they need `routeOrder: written`."""
    backends: tuple[str, ...] = ()
    """The backends of this load balancer that serve these requests, as `HOST:PORT`; default: the backends that no
    route names."""
    answer: Answer | None = None
    """The proxy's own answer, instead of a backend's."""
    replace_prefix: str | None = None
    """The path that backends get instead of `path`; `/` strips it. It is changed back in `Location`."""
    rewrite_path: tuple[Rewrite, ...] = ()
    """Changes of the path by regular expressions, one after the other. They are not changed back in `Location`."""
    source_ranges: tuple[IPv4Network | IPv6Network, ...] = ()
    """Networks whose clients may send requests that match this route, whichever route serves them. Others get a 403."""
    redirect_to_https: bool | None = None
    """Whether these requests are redirected to HTTPS."""
    request_headers: RequestHeaders | None = None
    """Changes to each request, after those of the load balancer."""
    response_headers: Headers | None = None
    """Changes to each response, before those of the load balancer."""
    cookie_affinity: str | None = None
    """The name of a cookie that keeps a client at its backend."""
    client_affinity: bool | None = None
    """Whether one client address keeps one backend."""
    balance: Literal["roundRobin", "leastConnections"] | None = None
    """How a backend is chosen."""
    reuse_connections: bool | None = None
    """Whether a connection to a backend is kept for further requests."""
    connect_timeout: Duration | None = None
    """How long a backend may take to accept."""
    response_timeout: Duration | None = None
    """How long a backend may take to begin its response."""
    idle_timeout: Duration | None = None
    """How long a response or a WebSocket may be silent."""
    health_check: BackendCheck | None = None
    """The check of the route's backends."""
    backend_tls: BackendTls | None = None
    """The TLS settings for the route's backends of `https://`."""

    def __attrs_post_init__(self) -> None:
        if not self.path.startswith("/"):
            raise ValueError(f"expected a path like /shop, got {self.path!r}")
        if self.replace_prefix is not None and not re.fullmatch(r"/[^?#]*", self.replace_prefix):
            raise ValueError(f"replacePrefix: expected a path like / or /v2, got {self.replace_prefix[:80]!r}")
        if not self.source_ranges and not self.takes_requests:
            raise ValueError("backends lists nothing, and no other key says what these requests get")
        if self.answer is not None and (self.backends or self.replace_prefix or self.rewrite_path):
            raise ValueError("answer excludes backends and replacePrefix or rewritePath: no backend gets the requests")
        if self.replace_prefix is not None and self.rewrite_path:
            raise ValueError("replacePrefix excludes rewritePath; keep one of them")
        if (self.health_check or self.backend_tls) and not self.backends:
            raise ValueError("healthCheck and backendTls are for the route's own backends: list them")
        if (self.source_ranges or self.answer) and (why := self.why_misread()):
            raise ValueError(why)
        if len(self.name) > 200 or not self.name.isprintable():
            raise ValueError("name: expected up to 200 characters that print")
        spans = {"connectTimeout": self.connect_timeout, "responseTimeout": self.response_timeout}
        spans["idleTimeout"] = self.idle_timeout
        problems = find_bad_timeouts(**{key: span for key, span in spans.items() if span is not None})
        problems += find_bad_cookie(self.cookie_affinity)
        if problems:
            raise ValueError("; ".join(problems))

    @property
    def takes_requests(self) -> bool:
        """Whether the route serves requests, as opposed to only restricting them with `sourceRanges`."""
        keys = (self.answer, self.replace_prefix, self.redirect_to_https, self.request_headers, self.response_headers)
        choice = (self.cookie_affinity, self.client_affinity, self.balance, self.reuse_connections)
        spans = (self.connect_timeout, self.response_timeout, self.idle_timeout)
        return bool(self.backends or self.rewrite_path) or any(it is not None for it in (*keys, *choice, *spans))

    def why_misread(self) -> str:
        """Return why the route probably does not match what its author intended; "" if it looks right."""
        if re.search(r"[*?#^\s]|\$$|/\.\.?(/|$)|//", self.path):
            return (
                f"path: {self.path[:80]!r} is taken letter by letter; write /admin for it and all below it, or use when"
            )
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

    :raises ValueError: when `pattern` is none.
    """
    from kubevip_dataplane.patterns import compile_pattern  # every command loads this module, and few need that one

    return compile_pattern(pattern).groups
