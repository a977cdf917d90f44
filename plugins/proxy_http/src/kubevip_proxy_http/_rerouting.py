"""Tells which routes may call their own load balancer, because the request can take another route the second time.

For all other routes such a backend is a loop, and counts as down.
"""

from __future__ import annotations

from typing import TYPE_CHECKING

from kubevip_proxy_http._route_config import RequestHeaders

if TYPE_CHECKING:
    from collections.abc import Iterable

    from kubevip_proxy_http._route_config import Headers, Route

#: The headers that the proxy itself writes into requests.
_OWN_HEADERS = ("forwarded", "x-forwarded-for", "x-forwarded-host", "x-forwarded-proto", "x-request-id")


class Rerouting:
    """Compares what a load balancer changes in requests with what its `routes` test.

    :param headers: the changes to all requests.
    """

    def __init__(self, routes: Iterable[Route], headers: Headers) -> None:
        conditions = [condition for route in routes if route.answer is None for condition in route.when]
        self._tested = {"host", *(it.field_name.lower() for it in conditions)}
        tests_the_hop = any(it.of == "source" for it in conditions) or not self._tested.isdisjoint(_OWN_HEADERS)
        self.applies_to_all = tests_the_hop or self._changes_tested(headers)
        """Whether every request can take another route the second time."""

    def applies_to(self, route: Route) -> bool:
        """Return whether the requests of `route` can take another route the second time."""
        if self.applies_to_all or route.replace_prefix is not None or route.rewrite_path:
            return True
        return route.request_headers is not None and self._changes_tested(route.request_headers)

    def _changes_tested(self, headers: Headers) -> bool:
        of_client = headers.client_address if isinstance(headers, RequestHeaders) else ()
        changed = (*headers.set, *headers.remove, *headers.add, *of_client)
        return any(name.lower() in self._tested for name in changed)
