"""Decides which objects get an address when several objects ask for it. No I/O.

The objects are Kubernetes Services, or entries of a ConfigMap. They may share an address if their ports differ, and if
they are in one namespace or have the same sharing key. In a conflict, an object that already has the address in its
status wins, and otherwise the oldest object. `rank_requesters` sorts them in that order.
"""

from __future__ import annotations

from typing import TYPE_CHECKING

from attrs import frozen

from kubevip_source_k8s._objects.request import MAX_PORTS

if TYPE_CHECKING:
    from collections.abc import Hashable, Mapping, Sequence

    from kubevip import IPAddress, Problem
    from kubevip_source_k8s._objects.request import AddressRequest
    from kubevip_source_k8s._objects.settings import SourceSettings
    from kubevip_source_k8s._objects.translation.index import RequestIndex


@frozen(kw_only=True)
class Sharing:
    """The objects that get an address (`sharers`, highest priority first), and why each other object is refused."""

    sharers: tuple[Hashable, ...]
    refused: Mapping[Hashable, Problem]


def rank_requesters(index: RequestIndex, address: IPAddress) -> list[Hashable]:
    """Return the objects that ask for `address`, best first. Objects that have it in their status come first."""

    def rank(key: Hashable) -> tuple[bool, tuple[str, ...], str]:
        request = index.requests[key]
        return address not in request.shown, request.rank, str(key)

    return sorted(index.by_address.get(address, ()), key=rank)


def share_address(
    address: IPAddress,
    requesters: Sequence[Hashable],
    index: RequestIndex,
    settings: SourceSettings,
    *,
    is_own_address: bool,
    is_held_elsewhere: bool,
) -> Sharing:
    """Give `address` to each of the `requesters` that does not conflict with an earlier one.

    :param requesters: the result of `rank_requesters`; not empty.
    :param is_own_address: whether `address` is an address of this node itself.
    :param is_held_elsewhere: whether something else holds `address`, such as the control plane's kubevip.
    """
    first = index.requests[requesters[0]]
    sharers: list[Hashable] = []
    refused: dict[Hashable, Problem] = {}
    taken: dict[tuple[int, str], str] = {}
    refusal_for_all = ""
    if is_held_elsewhere:
        taken = {(port, "TCP"): "its holder" for port in settings.reserved_ports}
    elif is_own_address and not index.is_node_address(address):
        refusal_for_all = f"node {settings.node} has it as its own; choose another"
    interface_owner: AddressRequest | None = None
    for key in requesters:
        request = index.requests[key]
        why = refusal_for_all or request.why_not_share(address, first, taken, interface_owner)
        if is_held_elsewhere and len(request.ports) >= MAX_PORTS:  # a port beyond the limit may be a reserved port
            why = why or f"only a Service with fewer than {MAX_PORTS} ports may share it"
        if why:
            refused[key] = request.places.problem(f"{address}: {why}")
            continue
        sharers.append(key)
        if interface_owner is None and request.interface != "auto":
            interface_owner = request
        taken.update({(port.number, port.protocol): request.label for port in request.ports})
    return Sharing(sharers=tuple(sharers), refused=refused)
