"""Finds conflicts in a configuration: two items with the same name, and two listeners on the same socket.

Several sources (such as a file and the Kubernetes API) each publish a snapshot of the desired state. `merge` joins the
snapshots; if two use the same name, the source that is configured first wins. `Listeners` then checks each load
balancer's port. `resolve.py` calls both. An "instance" is one configured plugin, such as the election "raft".
"""

from __future__ import annotations

from typing import TYPE_CHECKING, Protocol, TypeVar

from kubevip._contract.desired import Desired

if TYPE_CHECKING:
    from collections.abc import Hashable, Iterable, Mapping, Sequence

    from kubevip._contract.calls.descriptions import Socket
    from kubevip._contract.desired import Instance, LoadBalancer, Member, VirtualIP
    from kubevip._contract.places import Places, Problem
    from kubevip._contract.scalars import IPAddress


class _Named(Protocol):
    """Any item of a configuration that has a name and a place in a file."""

    @property
    def name(self) -> str: ...

    @property
    def places(self) -> Places: ...


NamedT = TypeVar("NamedT", bound=_Named)


def merge(snapshots: Sequence[Desired]) -> tuple[Desired, list[Problem]]:
    """Return the items of all snapshots, and a problem for each item whose name an earlier snapshot already uses.

    The result takes its cluster, node name and digest from the first snapshot that has one, and lists the items of all
    parts beside the others.
    """
    snapshots = _flatten_parts(snapshots)
    problems: list[Problem] = []

    def join(what: str, items: Iterable[NamedT]) -> tuple[NamedT, ...]:
        kept: dict[str, NamedT] = {}
        for item in items:
            first = kept.setdefault(item.name, item)
            if first is not item:
                problems.append(item.places.problem(_taken(what, item.name, first.places), "name"))
        return tuple(kept.values())

    instances: dict[Hashable, Instance] = {}
    for instance in (instance for it in snapshots for instance in it.instances):
        known = instances.setdefault((instance.kind, instance.name), instance)
        if known is not instance:
            message = _taken(instance.kind.value, instance.name, known.section.places)
            problems.append(instance.section.places.problem(message))
    members: dict[str, Member] = {}
    for member in (member for it in snapshots for member in it.members):
        members.setdefault(member.name, member)
    desired = Desired(
        instances=tuple(instances.values()),
        groups=join("group", (group for it in snapshots for group in it.groups)),
        vips=join("virtual IP", (vip for it in snapshots for vip in it.vips)),
        load_balancers=join("load balancer", (balancer for it in snapshots for balancer in it.load_balancers)),
        agents=join("agent", (agent for it in snapshots for agent in it.agents)),
        members=tuple(members.values()),
        cluster=next((it.cluster for it in snapshots if it.cluster), ""),
        node_name=next((it.node_name for it in snapshots if it.node_name is not None), None),
        incomplete=frozenset(name for it in snapshots for name in it.incomplete),
    )
    return desired, problems


def _flatten_parts(snapshots: Sequence[Desired]) -> list[Desired]:
    """Return each snapshot followed by its parts (`Desired.parts`), which are sorted by name."""
    flat: list[Desired] = []
    for snapshot in snapshots:
        flat.append(snapshot)
        flat.extend(snapshot.parts[name] for name in sorted(snapshot.parts))
    return flat


def _taken(what: str, name: str, places: Places) -> str:
    return f"{what} {name!r} is already configured at {places.root}, and that entry applies"


class Listeners:
    """Tracks which sockets are in use by plugins and by load balancers, to refuse a second user of a socket.

    A socket whose address is None listens on every address of the machine. Owners are named as messages name them:
    "load balancer 'web'".
    """

    def __init__(self, vips: Mapping[str, VirtualIP], members: Iterable[Member]) -> None:
        self._vips = vips
        self._members = {str(member.address) for member in members}
        # For each transport and port: the owner of each address.
        self._taken: dict[tuple[str, int], dict[IPAddress | None, str]] = {}
        self._passing_on: set[str] = set()  # the load balancers that forward packets without binding their port

    def reserve(self, owner: str, sockets: Iterable[Socket]) -> None:
        """Keep the sockets of a provider free for it."""
        for socket in sockets:
            self._taken.setdefault((socket.transport, socket.port), {}).setdefault(socket.address, owner)

    def add(self, balancer: LoadBalancer, *, passes_on: bool = False) -> str | None:
        """Add the sockets of `balancer`, or return the reason why that is impossible. See `Provider.passes_on`."""
        addresses: list[IPAddress | None] = [self._vips[name].socket_address for name in balancer.bind_to]
        addresses = addresses or [balancer.own_address]
        # A socket for one address and one for every address cannot listen on the same port (bind(2), EADDRINUSE).
        taken = self._taken.setdefault((transport_of(balancer.protocol), balancer.port), {})
        for address in addresses:
            if address is None or address.is_unspecified:  # a wildcard overlaps every address of its family
                others = ((at, it) for at, it in taken.items() if it not in self._passing_on)
                owners = [it for at, it in others if not at or not address or at.version == address.version]
            else:
                wildcard = type(address)(0)  # 0.0.0.0 or ::
                overlapping = (address,) if passes_on else (address, wildcard, None)
                owners = [taken.get(at, "") for at in overlapping]
            clashing = next(filter(None, owners), None)
            if clashing is not None:
                return f"{clashing} listens on {_format_socket(address, balancer.port)} already"
        # A backend on the listener's own address and port would be a loop.
        own = {str(it) for it in addresses if it and not it.is_unspecified} or self._members
        for backend in balancer.backends:
            if backend.port == balancer.port and backend.address in own:
                return f"its backend {backend} is its own listener"
        owner = f"load balancer {balancer.name!r}"
        taken.update((address, owner) for address in addresses)
        if passes_on:
            self._passing_on.add(owner)
        return None


def transport_of(protocol: str) -> str:
    """Return the transport whose ports a load-balancer type uses; all types but udp run over TCP."""
    return "udp" if protocol == "udp" else "tcp"


def _format_socket(address: IPAddress | None, port: int) -> str:
    if address is None:
        return f"port {port}"
    return f"[{address}]:{port}" if address.version == 6 else f"{address}:{port}"
