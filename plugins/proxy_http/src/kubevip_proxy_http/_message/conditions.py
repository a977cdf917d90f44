"""Decides whether a request matches a route: by its host, its path, and the further conditions under `when`.

`routing.py` asks the `Matcher` of each candidate route. Clients choose the tested text, so each test takes linear time
or has a time limit. A *loose* path is a path as lenient servers read it: with escapes decoded, slashes merged and
";parameters" removed.
"""

from __future__ import annotations

import re
from typing import TYPE_CHECKING

from kubevip_dataplane.patterns import Pattern
from kubevip_keeper.host_names import normalize_host_name
from kubevip_proxy_http._message.paths import encode_path, normalize_escapes, read_loosely

if TYPE_CHECKING:
    from collections.abc import Callable, Iterable, Iterator, Sequence

    from kubevip_proxy_http._message.messages import Request

#: One value of a list (RFC 9110 5.6.1): a comma within quotes does not separate values.
_values = re.compile(rb'(?:[^,"]|"(?:[^"\\]|\\.?)*+"?)++').findall

_SEPARATORS_TO_DOTS = bytes.maketrans(b":/?", b"...")


class Condition:
    """Matches if any of `texts` passes `test` against `part` of a request; see `_route_config.Condition`.

    :param has_source: for the part "source": returns whether an address is in the networks of `texts`.
    """

    __slots__ = ("_find_header_values", "_fits", "_fits_loosely", "_has_source", "_is_negated", "anchors", "part")

    def __init__(
        self,
        part: str,
        test: str,
        texts: Sequence[str],
        field: str = "",
        ignores_case: bool = False,
        is_negated: bool = False,
        has_source: Callable[[str], bool] | None = None,
    ) -> None:
        self.part = part
        self._is_negated = is_negated
        encoded = [normalize_escapes(encode_path(it)) if part == "path" else it.encode() for it in texts]
        if test == "matches":
            self._fits = _make_search(texts, ignores_case)
        else:
            self._fits = _make_test(test, encoded, ignores_case)
        self._fits_loosely = self._fits
        if part == "path" and test != "matches":
            self._fits_loosely = _make_test(test, map(read_loosely, encoded), ignores_case)
        self._has_source = has_source
        self._find_header_values = re.compile(rb"(?i)\r\n" + re.escape(field.encode()) + rb":([^\r]*)").findall
        self.anchors = encoded if part == "path" and test in ("is", "begins") and not is_negated else None
        """Prefixes, one of which every matching path begins with (ignoring case). None if any path may match."""

    def holds_for(self, text: bytes, *, is_loose: bool = False) -> bool:
        """Test a host or a path; `is_loose`: the path is spelt as lenient servers read it."""
        fits = self._fits_loosely if is_loose else self._fits
        return fits(text) != self._is_negated

    def holds(self, request: Request, source: str) -> bool:
        """Test any other part of a request that comes from the address `source`."""
        if self._has_source is not None:
            return self._has_source(source) != self._is_negated
        return any(map(self._fits, self._texts_of(request))) != self._is_negated

    def _texts_of(self, request: Request) -> Iterator[bytes]:
        """Yield the texts to test: the method, the query, or each value of the header."""
        if self.part == "method":
            yield request.method
        elif self.part == "query":
            yield from request.target.split(b"?", 1)[1:]
        else:
            for line in self._find_header_values(request.fields.lines):
                yield from (value.strip(b" \t") for value in _values(line) or (b"",))


class Matcher:
    """Selects the requests to `host` whose path is `path` or below it, and that meet all `conditions`.

    :param host: a name; "*.example.org" for its subdomains; "" for any host.
    """

    __slots__ = ("_loose_path", "_of_host", "_of_others", "_of_path", "anchors", "host", "path")

    def __init__(self, host: str, path: str, conditions: Sequence[Condition] = ()) -> None:
        self.host = normalize_host_name(host).encode()
        self.path = normalize_escapes(encode_path(path.rstrip("/")))
        self._loose_path = read_loosely(self.path)
        self._of_host = [it for it in conditions if it.part == "host"]
        self._of_path = [it for it in conditions if it.part == "path"]
        self._of_others = [it for it in conditions if it.part not in ("host", "path")]
        anchors = next((it.anchors for it in self._of_path if it.anchors), [self.path])
        self.anchors = tuple(it.lower() for it in anchors)
        """Lower-case prefixes for indexing: every path that matches the route begins with one of them."""

    def fits_host(self, host: bytes, name: bytes) -> bool:
        """Return whether the header `Host` matches. `name` is `host` in lower case and without a port."""
        is_named = name.endswith(self.host[1:]) if self.host[:2] == b"*." else self.host in (b"", name)
        return is_named and all(it.holds_for(host) for it in self._of_host)

    def fits(self, path: bytes, request: Request, source: str, is_loose: bool = False) -> bool:
        """Return whether a request for the route's host matches.

        `is_loose`: `path` is normalized as by lenient servers.
        """
        top = self._loose_path if is_loose else self.path
        if top and not (path == top or path.startswith(top + b"/")):  # `is_below`, without the time of a call
            return False
        for condition in self._of_path:
            if not condition.holds_for(path, is_loose=is_loose):
                return False
        return not self._of_others or all(it.holds(request, source) for it in self._of_others)


def _make_search(texts: Iterable[str], ignores_case: bool) -> Callable[[bytes], bool]:
    """Return a function that tests whether any of these regular expressions matches."""
    patterns = [Pattern(it, ignores_case=ignores_case) for it in texts]
    return lambda text: any(it.search(text) for it in patterns)


def _make_test(test: str, texts: Iterable[bytes], ignores_case: bool) -> Callable[[bytes], bool]:
    """Return a function that compares its argument with each of `texts`, in the way that `test` names."""
    wanted = tuple(it.lower() if ignores_case else it for it in texts)
    labels = [b".%b." % it.translate(_SEPARATORS_TO_DOTS).strip(b".") for it in wanted]

    def has_labels(text: bytes) -> bool:
        return any(map((b".%b." % text.translate(_SEPARATORS_TO_DOTS)).__contains__, labels))

    tests: dict[str, Callable[[bytes], bool]] = {
        "is": frozenset(wanted).__contains__,
        "begins": lambda text: text.startswith(wanted),
        "ends": lambda text: text.endswith(wanted),
        "contains": lambda text: any(map(text.__contains__, wanted)),
        "hasLabels": has_labels,
    }
    fits = tests[test]
    return (lambda text: fits(text.lower())) if ignores_case else fits
