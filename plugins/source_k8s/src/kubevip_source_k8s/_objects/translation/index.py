"""Stores the address requests and the endpoints, and looks them up by object, by address and by Service. No I/O.

An address request is what one Kubernetes object (a Service, or an entry of a ConfigMap) asks for: addresses, and ports
that lead to a Service's endpoints. The translator, which turns the requests into virtual IPs, uses this index to find
out quickly what a change affects.
"""

from __future__ import annotations

from typing import TYPE_CHECKING

from kubevip_source_k8s._objects.endpoints import active

if TYPE_CHECKING:
    from collections.abc import Hashable, Sequence

    from kubevip import IPAddress
    from kubevip_k8s.fields import Key
    from kubevip_source_k8s._objects.endpoints import Endpoint
    from kubevip_source_k8s._objects.request import AddressRequest


class RequestIndex:
    """The requests of all objects, and the endpoints of their Services."""

    def __init__(self) -> None:
        self.requests: dict[Hashable, AddressRequest] = {}
        """The request of each object."""
        self.by_address: dict[IPAddress, set[Hashable]] = {}
        """The objects that ask for each address. The translator deletes an entry after it has become empty."""
        self.by_service: dict[Key, dict[Hashable, None]] = {}
        """The objects whose request leads to each Service."""
        self._endpoints: dict[Key, tuple[Endpoint, ...]] = {}

    def set_request(self, key: Hashable, request: AddressRequest | None) -> None:
        """Replace the request of an object. None removes the request."""
        before = self.requests.get(key)
        if before is not None:
            for address in before.addresses:
                self.by_address[address].discard(key)
            served = self.by_service[before.service]
            served.pop(key, None)
            if not served:
                del self.by_service[before.service]
        if request is None:
            self.requests.pop(key, None)
            return
        self.requests[key] = request
        for address in request.addresses:
            self.by_address.setdefault(address, set()).add(key)
        self.by_service.setdefault(request.service, {})[key] = None

    def set_endpoints(self, service: Key, endpoints: tuple[Endpoint, ...]) -> None:
        """Replace the endpoints of a Service."""
        if endpoints:
            self._endpoints[service] = endpoints
        else:
            self._endpoints.pop(service, None)

    def endpoints(self, service: Key) -> tuple[Endpoint, ...]:
        """Return the endpoints of a Service."""
        return self._endpoints.get(service, ())

    def local_endpoints(self, service: Key, node: str) -> tuple[Endpoint, ...]:
        """Return the endpoints of a Service that are on `node`."""
        return tuple(it for it in self.endpoints(service) if it.node == node)

    def is_node_address(self, address: IPAddress) -> bool:
        """Return whether a Service was deliberately given `address` although it is a node's own address."""
        return any(str(address) in self.requests[key].of_nodes for key in self.by_address.get(address, ()))

    def find_linked_addresses(self, request: AddressRequest) -> dict[IPAddress, None]:
        """Return the addresses that need the Lease of `request`, or none if the request has no Lease.

        These are the request's own addresses, and every address that is connected to them through objects with several
        addresses. All of them must need the same Leases. Otherwise two nodes could each keep some of the Leases that
        one address needs.
        """
        found = list(request.addresses if request.lease is not None else ())
        for address in found:  # the loop also visits the addresses that it appends
            others = {it for key in self.by_address.get(address, ()) for it in self.requests[key].addresses}
            found += sorted(others.difference(found), key=str)
        return dict.fromkeys(found)

    def find_endpoint_nodes(self, request: AddressRequest) -> set[str]:
        """Return the nodes that have an endpoint of `request` that can serve clients."""
        return {it.node for it in self.endpoints(request.service) if active((it,))}

    def find_ready_services_by_node(self, requests: Sequence[AddressRequest]) -> dict[str, set[Key]]:
        """Return for each node the Services of `requests` that have a ready endpoint on it."""
        ready: dict[str, set[Key]] = {}
        for request in requests:
            for it in self.endpoints(request.service):
                if it.is_ready and it.node:
                    ready.setdefault(it.node, set()).add(request.service)
        return ready
