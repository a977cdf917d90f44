"""Converts a file in kube-vip's original format, and the variables that override it, into the desired state.

That format has one virtual IP, a list of peers, and load balancers. The reader builds the same objects (`Desired`) as
for the native format, including the settings of an election (an `Instance`). `Places` maps each generated key to the
line that the user wrote, for error messages. The reader continues after an error, to report all problems at once.
"""

from __future__ import annotations

from typing import TYPE_CHECKING, TypeVar

from kubevip import (
    Backend,
    Desired,
    Group,
    Instance,
    Kind,
    LoadBalancer,
    Member,
    Place,
    Places,
    Problem,
    Section,
    Severity,
    VirtualIP,
    structure,
)
from kubevip.errors import ConfigError
from kubevip_source_file._original.environment import PREFIX_VARIABLES, override
from kubevip_source_file._original.shape import (
    OriginalAddress,
    OriginalBackend,
    OriginalFile,
    OriginalLoadBalancer,
    OriginalPeer,
    spell_keys,
)
from kubevip_source_file._values.checks import backend_url, free_text_problem
from kubevip_source_file._values.members import members_of
from kubevip_source_file._values.prefix import prefix_in, prefix_length, split_prefix

if TYPE_CHECKING:
    from collections.abc import Iterator, Mapping

    from kubevip import IPAddress

T = TypeVar("T")

#: The original format has a single, unnamed virtual IP. kubevip gives this name to that address and to its group.
VIP = "vip"

#: The keys for Equinix Metal (formerly Packet). They are rejected, because that service has shut down.
PACKET_KEYS = ("enablePacket", "packetAPIKey", "packetProject")


def read_original(
    data: Mapping[str, object], places: Places, environment: Mapping[str, str]
) -> tuple[Desired, tuple[Problem, ...]]:
    """Read a parsed file in the original format, with its environment variables. Return the desired state and warnings.

    :raises ConfigError: if the file is invalid. The error has all problems, and the part of the file that is valid.
    """
    reader = _Reader(data, places, environment)
    desired = reader.desired()
    errors = [problem for problem in reader.problems if problem.severity is Severity.ERROR]
    if errors:
        raise ConfigError(sorted(errors, key=lambda problem: problem.place.line), desired)
    return desired, tuple(problem for problem in reader.problems if problem not in errors)


class _Reader:
    """Reads one file and collects its problems."""

    def __init__(self, data: Mapping[str, object], places: Places, environment: Mapping[str, str]) -> None:
        self.environment = environment
        normalized, places, self.problems = spell_keys(data, places)
        self.places, warnings = override(normalized, places, environment)
        self.problems += warnings
        for key in PACKET_KEYS:
            if normalized.pop(key, None):
                self._problem("Packet (Equinix Metal) ended its service; remove the key", key)
        for key in ("interface", "vip"):
            if normalized.get(key) == "":
                del normalized[key]
        self.has_vip = "vip" in normalized
        without_prefix, self.prefix = split_prefix(normalized, "vip")
        self.incomplete: set[tuple[str, str]] = set()  # the kind and name of each invalid object
        self.file = self._file(without_prefix)

    def desired(self) -> Desired:
        file = self.file
        local, peers = self._peers()
        election, members = self._election(local, peers)
        vips: tuple[VirtualIP, ...] = ()
        groups: tuple[Group, ...] = ()
        if file.vip is not None:
            announcers = ("address",) if file.gratuitous_arp is False else ("address", "arp")
            if file.gratuitous_arp is False and not file.single_node:
                message = (
                    "neighbours are not told when the address moves, and send to the old machine until they ask again, "
                    "which may take minutes: set it to true"
                )
                self._problem(message, "gratuitousARP", severity=Severity.WARNING)
            vips = (
                VirtualIP(
                    name=VIP,
                    address=file.vip,
                    prefix_length=self._prefix_length(file.vip),
                    group=VIP,
                    interface=file.interface,
                    announcers=announcers,
                    optional_announcers=("arp",) if file.gratuitous_arp is None else (),
                    places=self._places_of_vip(),
                ),
            )
            if election is not None:
                place = election.section.places.root
                places = Places(root=place, inner={("election",): place})
                groups = (Group(name=VIP, election=election.name, places=places),)
        balancers = tuple(self._load_balancers(members))
        return Desired(
            instances=() if election is None else (election,),
            groups=groups,
            vips=vips,
            load_balancers=balancers,
            members=members,
            node_name=local.id if local is not None else None,
            incomplete=frozenset(self.incomplete),
            form="original",
        )

    def _prefix_length(self, address: IPAddress) -> int | None:
        """Return the prefix length that follows the address in `vip`. If there is none, use the environment."""
        prefix = self.prefix
        place = self.places.at("vip")
        name = next((name for name in PREFIX_VARIABLES if self.environment.get(name)), None)
        if not prefix and name is not None:
            prefix = prefix_in(self.environment[name], address)
            place = Place(file="environment", path=(name,))
        try:
            return prefix_length(address, prefix)
        except ValueError as error:
            self.problems.append(Problem(place=place, message=str(error)))
            return None

    def _problem(self, message: str, *path: str | int, severity: Severity = Severity.ERROR) -> None:
        self.problems.append(self.places.problem(message, *path, severity=severity))

    def _structured(self, data: Mapping[str, object], cls: type[T], *path: str | int) -> T | None:
        """Convert `data`, the value at `path`, into `cls`. If it is invalid, record its problems and return None."""
        try:
            return structure(Section(provider="file", data=data, places=self.places.below(*path)), cls)
        except ConfigError as error:
            self.problems += error.problems
            return None

    def _file(self, data: Mapping[str, object]) -> OriginalFile:
        """Convert the top-level keys one by one. Report and skip an invalid key, and still read the others."""
        valid: dict[str, object] = {}
        for key, value in data.items():
            section = Section(provider="file", data={key: value}, places=self.places)
            try:
                structure(section, OriginalFile)
            except ConfigError as error:
                self.problems += error.problems
            else:
                valid[key] = value
        return structure(Section(provider="file", data=valid, places=self.places), OriginalFile)

    def _peers(self) -> tuple[OriginalPeer | None, list[tuple[OriginalPeer, Places]]]:
        """Return the local peer, and the list of all peers. A remote peer with the local peer's address is skipped."""
        local: OriginalPeer | None = None
        peers: list[tuple[OriginalPeer, Places]] = []
        if self.file.local_peer:
            local = self._structured(self.file.local_peer, OriginalPeer, "localPeer")
            if local is not None:
                peers.append((local, self.places.below("localPeer")))
        for index, data in enumerate(self.file.remote_peers):
            peer = self._structured(data, OriginalPeer, "remotePeers", index)
            if peer is not None and (local is None or peer.address != local.address):
                peers.append((peer, self.places.below("remotePeers", index)))
        peers.sort(key=lambda peer: peer[0].id)  # give all machines the same order, although their files differ
        return local, peers

    def _election(
        self, local: OriginalPeer | None, peers: list[tuple[OriginalPeer, Places]]
    ) -> tuple[Instance | None, tuple[Member, ...]]:
        """Return the election that the file selects (Kubernetes, single node or raft), and the cluster's members."""
        file = self.file
        if file.single_node and file.enable_leader_election:
            self._problem("excludes enableLeaderElection; leave one of them out", "singleNode")
        members = tuple(Member(name=peer.id, address=peer.address) for peer, _ in peers)
        if file.timing is not None and (file.enable_leader_election or file.single_node):
            message = "has no effect: it applies to raft, which singleNode and enableLeaderElection turn off"
            self._problem(message, "timing", severity=Severity.WARNING)
        if file.enable_leader_election:
            return _instance("k8s", {}, self.places.below("enableLeaderElection")), members
        if file.single_node:
            return _instance("single", {}, self.places.below("singleNode")), members
        if not peers and not self.file.remote_peers and not self.file.local_peer:
            if file.vip is not None:
                self._problem("a virtual IP needs localPeer and remotePeers, or singleNode: true", "vip")
            return None, members
        if local is None and not self.file.local_peer:
            self._problem("localPeer is missing: which of the machines is this one?", "remotePeers")
        data: dict[str, object] = {
            "members": [{"name": peer.id, "address": str(peer.address), "port": peer.port} for peer, _ in peers]
        }
        if file.start_as_leader:
            data["standFirst"] = True
        if file.pki is not None:
            data["pki"] = file.pki
        if file.timing is not None:
            data["timing"] = file.timing
        raft = _instance("raft", data, self._places_of_raft(peers))
        checked, problems = members_of(raft)
        self.problems += problems
        return raft, checked

    def _places_of_vip(self) -> Places:
        """Map the native keys of the virtual IP to the original keys, for error messages."""
        inner: dict[tuple[str | int, ...], Place] = {
            (native_key,): self.places.at(original_key)
            for native_key, original_key in (
                ("address", "vip"),
                ("group", "vip"),
                ("interface", "interface"),
                ("announce", "gratuitousARP"),
            )
        }
        return Places(root=self.places.at("vip"), inner=inner)

    def _places_of_raft(self, peers: list[tuple[OriginalPeer, Places]]) -> Places:
        """Map each key of the generated raft section to its original key, so that errors point to the user's line."""
        inner: dict[tuple[str | int, ...], Place] = {
            ("members",): self.places.at("remotePeers"),
            ("standFirst",): self.places.at("startAsLeader"),
            ("pki",): self.places.at("pki"),
            ("timing",): self.places.at("timing"),
            ("timing", "heartbeat"): self.places.at("timing", "heartbeat"),
            ("timing", "promise"): self.places.at("timing", "promise"),
        }
        for index, (_, places) in enumerate(peers):
            inner["members", index] = places.root
            for native_key, original_key in (("name", "id"), ("address", "address"), ("port", "port")):
                inner["members", index, native_key] = places.at(original_key)
        root = self.places.at("localPeer")
        return Places(root=root, inner=inner)

    def _load_balancers(self, members: tuple[Member, ...]) -> Iterator[LoadBalancer]:
        file = self.file
        if file.enable_leader_election and not file.enable_load_balancer and file.load_balancers:
            message = "are left out: with enableLeaderElection they need enableLoadBalancer: true"
            self._problem(message, "loadBalancers", severity=Severity.WARNING)
            return
        names: set[str] = set()
        for index, data in enumerate(file.load_balancers):
            path = ("loadBalancers", index)
            balancer = self._structured(data, OriginalLoadBalancer, *path)
            if balancer is None:
                yield self._incomplete_balancer(data, index)
                continue
            name = balancer.name or f"load balancer {index + 1}"
            message = free_text_problem(name)
            if message:
                self._problem(message, *path, "name")
            if name in names:
                self._problem(f"another load balancer is called {name!r} already", *path, "name")
            names.add(name)
            if balancer.bind_to_vip and not self.has_vip:
                self._problem(
                    "there is no vip to bind to: add `vip: ADDRESS` at the top, and `singleNode: true` or the peers "
                    "(`kubevip sample config` shows a whole file)",
                    *path,
                    "bindToVip",
                )
            protocol = balancer.type.lower()
            options: dict[str, object] = {}
            if balancer.http is not None:
                if protocol != "http":
                    self._problem("is for type: http", *path, "http")
                section = Section(provider="http", data=balancer.http, places=self.places.below(*path, "http"))
                options["http"] = section
            yield LoadBalancer(
                name=name,
                protocol=protocol,
                proxy=protocol,
                port=balancer.port,
                bind_to=(VIP,) if balancer.bind_to_vip else (),
                backends=tuple(self._backends(balancer, members, index)),
                options=options,
                places=self._places_of_load_balancer(index),
            )

    def _incomplete_balancer(self, data: Mapping[str, object], index: int) -> LoadBalancer:
        """Return a placeholder for an invalid load balancer, so that its `type` can still be validated."""
        name = f"loadBalancers[{index}]"
        kind = data.get("type")
        self.incomplete.add(("load balancer", name))
        protocol = kind.lower() if isinstance(kind, str) else ""
        places = self._places_of_load_balancer(index)
        return LoadBalancer(name=name, protocol=protocol, proxy=protocol, port=0, places=places)

    def _places_of_load_balancer(self, index: int) -> Places:
        """Map the native keys of a load balancer to the original keys, such as `bindTo` to `bindToVip`, for errors."""
        places = self.places.below("loadBalancers", index)
        place = places.at("bindToVip")
        inner: dict[tuple[str | int, ...], Place] = {("bindTo",): place, ("bindTo", 0): place}
        inner |= {(key,): places.at(key) for key in ("name", "type", "port", "http")}
        return Places(root=places.root, inner=inner)

    def _backends(self, balancer: OriginalLoadBalancer, members: tuple[Member, ...], index: int) -> Iterator[Backend]:
        """Yield the listed backends of a load balancer, and the peers if `addPeersAsBackends` applies."""
        path = ("loadBalancers", index)
        seen: set[tuple[str, int]] = set()
        for at, data in enumerate(balancer.backends):
            backend = self._backend(data, *path, "backends", at)
            if backend is None:
                continue
            if (backend.address, backend.port) in seen:
                self._problem(f"{backend} is a backend already", *path, "backends", at)
            seen.add((backend.address, backend.port))
            yield backend
        if not self.file.add_peers_as_backends:
            if not balancer.backends:
                self._problem("there are no backends", *path)
            return
        if not 0 <= balancer.backend_port <= 65535:
            self._problem(f"expected an integer 1-65535, got {balancer.backend_port}", *path, "backendPort")
        elif balancer.backend_port or (not balancer.backends and balancer.bind_to_vip):
            # Without `backendPort`, each peer is a backend at its own address and the load balancer's port.
            port = balancer.backend_port or balancer.port
            for member in members:
                if (str(member.address), port) not in seen:
                    yield Backend(address=str(member.address), port=port)
        elif not balancer.backends:
            self._problem("addPeersAsBackends needs backendPort where bindToVip is false", *path)
        else:
            message = "addPeersAsBackends adds no peers here: there are backends, and no backendPort"
            self._problem(message, *path, severity=Severity.WARNING)

    def _backend(self, data: Mapping[str, object], *path: str | int) -> Backend | None:
        """Read one backend, or report its problems and return None.

        `address` may contain a URL, because kube-vip's documentation uses it that way. The values "" and 0 mean that a
        key is unset, because kube-vip's samples write them for missing values.
        """
        written = {key: value for key, value in data.items() if value != "" and (value != 0 or value is False)}
        given = self._structured(written, OriginalBackend, *path)
        if given is None:
            return None
        url = given.url or given.raw_url
        key = "url" if given.url else "rawURL"
        if url is None and given.address is not None and "://" in given.address:
            url = given.address
            key = "address"
        try:
            if url is None:
                return self._plain_backend(given, *path)
            backend = backend_url(url, given.port)
        except ValueError as error:
            self._problem(str(error), *path, key)
            return None
        if given.port is not None and given.port != backend.port:
            message = f"port {given.port} contradicts port {backend.port} of the URL; leave one out"
            self._problem(message, *path, "port")
        return backend

    def _plain_backend(self, given: OriginalBackend, *path: str | int) -> Backend | None:
        for key, value in (("address", given.address), ("port", given.port)):
            if not value:
                self._problem(f'missing required key "{key}"', *path)
                return None
        address = self._structured({"address": given.address}, OriginalAddress, *path)
        if address is None or given.port is None:
            return None
        return Backend(address=str(address.address), port=given.port)


def _instance(provider: str, data: Mapping[str, object], places: Places) -> Instance:
    section = Section(provider=provider, data=data, places=places)
    return Instance(kind=Kind.ELECTION, name=provider, section=section)
