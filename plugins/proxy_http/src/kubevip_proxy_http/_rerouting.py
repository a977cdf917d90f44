"""Tells which routes may call their own load balancer, because the request can take another route the second time.

For all other routes such a backend is a loop, and counts as down.
"""

from __future__ import annotations

import re
from collections import defaultdict
from typing import TYPE_CHECKING

from kubevip_proxy_http._route_config import RequestHeaders

if TYPE_CHECKING:
    from collections.abc import Iterable, Iterator

    from kubevip_proxy_http._route_config import Headers, Route

#: Stands for a condition on the client's address among the names of headers. No header has this name.
_SOURCE = ":source"
#: Every request that returns to the proxy has another source address, and the headers that the proxy has written.
_ALWAYS_CHANGED = (_SOURCE, "forwarded", "x-forwarded-for", "x-forwarded-host", "x-forwarded-proto", "x-request-id")


class Rerouting:
    """Compares what a load balancer changes in requests with what its `routes` for the same hosts test.

    :param headers: the changes to all requests.
    """

    def __init__(self, routes: Iterable[Route], headers: Headers) -> None:
        self._headers = headers
        # By `host`: what the routes with exactly that `host` test, and what all routes within it test.
        self._tested_at = defaultdict[str, set[str]](set)
        self._tested_within = defaultdict[str, set[str]](set)
        for route in routes:
            if route.answer is None:
                tested = {_SOURCE if it.of == "source" else it.field_name.lower() or it.of for it in route.when}
                host = _normalize(route.host)
                self._tested_at[host] |= tested
                for pattern in _find_patterns(host):
                    self._tested_within[pattern] |= tested

    def applies_to_default(self) -> bool:
        """Return whether the requests that match no route can take another route the second time."""
        return self._changes_tested("", self._headers)

    def applies_to(self, route: Route) -> bool:
        """Return whether the requests of `route` can take another route the second time."""
        if route.replace_prefix is not None or route.rewrite_path:
            return True
        changes = (it for it in (self._headers, route.request_headers) if it is not None)
        return any(self._changes_tested(_normalize(route.host), it) for it in changes)

    def _changes_tested(self, host: str, headers: Headers) -> bool:
        """Return whether a request for `host` gets another host, or differs in something that a route tests."""
        if any(name.lower() == "host" and _normalize(str(value)) != host for name, value in headers.set.items()):
            return True
        tested = self._tested_within[host].union(*(self._tested_at[it] for it in _find_patterns(host)))
        of_client = headers.client_address if isinstance(headers, RequestHeaders) else ()
        changed = (*_ALWAYS_CHANGED, *headers.set, *headers.remove, *headers.add, *of_client)
        return any(name.lower() in tested for name in changed)


def _normalize(host: str) -> str:
    """Return a host as routes compare it: without its port, case and final dot."""
    return re.sub(r"\.?(:\d+)?$", "", host.lower())


def _find_patterns(host: str) -> Iterator[str]:
    """Yield each `host` of a route that includes `host`: "a.b.org", "*.b.org", "*.org" and ""."""
    yield host
    labels = host.split(".")
    for start in range(1, len(labels)):
        yield ".".join(("*", *labels[start:]))
    yield ""
