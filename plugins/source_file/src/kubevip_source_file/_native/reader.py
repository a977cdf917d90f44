"""Converts a parsed file in the native format into the desired state (`Desired`), and collects all of its errors.

The reader continues after an error, so that the user sees every problem at once. `Places` maps each key to its line.

A provider is a feature of a plugin, such as the election "raft". An `Instance` is one named use of a provider, and its
`Section` has the raw settings, which the provider validates later.
"""

from __future__ import annotations

from collections.abc import Mapping, Sequence
from contextlib import suppress
from ipaddress import IPv4Address
from typing import TYPE_CHECKING, TypeVar, cast

from attrs import evolve

from kubevip import (
    AgentItem,
    Backend,
    Desired,
    Group,
    Instance,
    Kind,
    LoadBalancer,
    Member,
    NodeCheck,
    Places,
    Problem,
    Section,
    VirtualIP,
    structure,
)
from kubevip.errors import ConfigError
from kubevip_source_file._native.sections import (
    equal_priorities,
    find_election,
    has_member_priorities,
    spell_sections,
    unannounced,
)
from kubevip_source_file._native.shape import (
    HEALTH_CHECK_KEYS,
    KINDS,
    LOAD_BALANCER_KEYS,
    NativeBackend,
    NativeFile,
    NativeGroup,
    NativeHealthCheck,
    NativeLoadBalancer,
    NativeVirtualIP,
)
from kubevip_source_file._native.short_forms import expand_backends, expand_vip, name_after
from kubevip_source_file._values.checks import backend_url, object_name_problem
from kubevip_source_file._values.members import members_of
from kubevip_source_file._values.prefix import prefix_length, split_prefix

if TYPE_CHECKING:
    from collections.abc import Collection, Iterator

    from kubevip import IPAddress

T = TypeVar("T")

#: The placeholder address of a virtual IP whose entry is invalid. It is never assigned to an interface.
PLACEHOLDER_ADDRESS = IPv4Address(0)

#: The default proxy for a load balancer type. A load balancer can have that proxy's options without setting `proxy`.
_DEFAULT_PROXIES = {"udp": "nft"}

#: How long open connections may continue after an upgrade, unless the load balancer sets `drain`.
UPGRADE_DRAIN_SECONDS = 3600.0


def read_native(data: Mapping[str, object], places: Places) -> tuple[Desired, tuple[Problem, ...]]:
    """Read a parsed file in the native format. Return the desired state and any warnings.

    :raises ConfigError: if the file is invalid. The error has all problems, and the part of the file that is valid.
    """
    data, places, problems = spell_sections(data, places)
    reader = _Reader(places)
    reader.problems += problems
    desired = reader.desired(data)
    if reader.problems:
        raise ConfigError(sorted(reader.problems, key=lambda problem: problem.place.line), desired)
    return desired, (*unannounced(desired), *equal_priorities(desired))


class _Reader:
    """Reads one file and collects its problems."""

    def __init__(self, places: Places) -> None:
        self.places = places
        self.problems: list[Problem] = []
        self.members: dict[str, tuple[Member, ...]] = {}  # by the name of the election
        self.elections_with_members: list[str] = []  # even if the entries of `members` are invalid
        self.checks: list[Instance] = []  # health checks, named after their group: "web", "web#2"
        self.incomplete: set[tuple[str, str]] = set()  # the kind and name of each invalid object

    def desired(self, data: Mapping[str, object]) -> Desired:
        file = self._file(dict(data))
        instances = tuple(self._instances(file))
        groups = tuple(self._groups(file))
        vips = tuple(self._vips(file))
        balancers = tuple(self._load_balancers(file, {vip.name for vip in vips}))
        return Desired(
            instances=(*instances, *self.checks),
            groups=groups,
            vips=vips,
            load_balancers=balancers,
            incomplete=frozenset(self.incomplete),
            agents=tuple(self._agents(file)),
            members=tuple({member.name: member for listed in self.members.values() for member in listed}.values()),
            cluster=file.cluster,
            form="native",
        )

    def _problem(self, message: str, *path: str | int) -> None:
        self.problems.append(self.places.problem(message, *path))

    def _structured(self, data: Mapping[str, object], cls: type[T], *path: str | int) -> T | None:
        """Convert `data`, the value at `path`, into `cls`. If it is invalid, record its problems and return None."""
        try:
            return structure(Section(provider="file", data=data, places=self.places.below(*path)), cls)
        except ConfigError as error:
            self.problems += error.problems
            return None

    def _file(self, data: dict[str, object]) -> NativeFile:
        """Convert the top level. An invalid section is reported and skipped, so that the others are still read."""
        section = Section(provider="file", data=data, places=self.places)
        try:
            return structure(section, NativeFile)
        except ConfigError as error:
            self.problems += error.problems
            refused = {problem.place.path[0] for problem in error.problems if problem.place.path}
        kept = {key: value for key, value in data.items() if key not in refused}
        return structure(Section(provider="file", data=kept, places=self.places), NativeFile)

    def _instances(self, file: NativeFile) -> Iterator[Instance]:
        """Yield an instance for each entry of the sections `elections`, `announcers`, `proxies` and so on."""
        for key, kind in KINDS.items():
            sections: Mapping[str, Mapping[str, object] | None] = getattr(file, key)
            for name, given in sections.items():
                self._check_name(name, key, name)
                data = dict(given or {})
                provider = data.pop("type", name)
                if kind is Kind.AGENT:
                    data.pop("group", None)
                if kind is Kind.ELECTION and file.cluster and isinstance(data.get("members"), list):
                    data.setdefault("cluster", file.cluster)  # the election inherits the top-level `cluster`
                if not isinstance(provider, str):
                    self._problem("expected the name of a provider", key, name, "type")
                    continue
                section = Section(provider=provider, data=data, places=self.places.below(key, name))
                instance = Instance(kind=kind, name=name, section=section)
                if kind is Kind.ELECTION:
                    self.members[name], problems = members_of(instance)
                    if data.get("members"):
                        self.elections_with_members.append(name)
                    self.problems += problems
                yield instance

    def _agents(self, file: NativeFile) -> Iterator[AgentItem]:
        for name, data in file.agents.items():
            group = (data or {}).get("group")
            if group is not None and not isinstance(group, str):
                self._problem("expected the name of a group", "agents", name, "group")
                continue
            yield AgentItem(name=name, group=group, places=self.places.below("agents", name))

    def _groups(self, file: NativeFile) -> Iterator[Group]:
        for name, data in file.groups.items():
            self._check_name(name, "groups", name)
            group = self._structured(data or {}, NativeGroup, "groups", name)
            if group is None:
                self.incomplete.add(("group", name))
                election = text_at(data or {}, "election")
                yield Group(name=name, election=election, places=self.places.below("groups", name))
            else:
                if group.fail_back != "never" and not group.prefer and not _has_priorities(file, group.election):
                    self._problem("failBack without prefer: there is nowhere to return to", "groups", name)
                checks = tuple(self._health_checks(name, group.health_check))
                if any(it.weight for it in checks) and not _has_priorities(file, group.election):
                    message = "a check's weight changes a priority; give the members of a VRRP election theirs"
                    self._problem(message, "groups", name, "healthCheck")
                yield Group(
                    name=name,
                    election=group.election,
                    placement=group.placement,
                    health_check=checks[0] if checks else None,
                    further_checks=checks[1:],
                    withdraws_when_unfit=group.when_unfit == "withdraw",
                    places=self.places.below("groups", name),
                )

    def _health_checks(
        self, group: str, given: Mapping[str, object] | tuple[Mapping[str, object], ...] | None
    ) -> Iterator[NodeCheck]:
        """Read a group's `healthCheck`: one check, or a list of them."""
        path = ("groups", group, "healthCheck")
        if isinstance(given, Mapping):
            yield from self._health_check(group, given, *path)
            return
        for index, data in enumerate(given or ()):
            yield from self._health_check(f"{group}#{index + 1}" if index else group, data, *path, index)

    def _health_check(self, name: str, data: Mapping[str, object], *path: str | int) -> Iterator[NodeCheck]:
        """Read one health check, such as `{type: apiserver, interval: 2s}`, and yield its timing and thresholds.

        The keys that belong to the check's provider become a provider instance called `name` in `self.checks`.
        """
        shared = {key: value for key, value in data.items() if key in HEALTH_CHECK_KEYS}
        check = self._structured(shared, NativeHealthCheck, *path)
        if check is None:
            return
        own = {key: value for key, value in data.items() if key not in HEALTH_CHECK_KEYS}
        section = Section(provider=check.type, data=own, places=self.places.below(*path))
        self.checks.append(Instance(kind=Kind.CHECK, name=name, section=section))
        yield NodeCheck(
            check=name,
            interval_seconds=check.interval,
            timeout_seconds=check.timeout or min(1.0, check.interval),
            rise=check.rise,
            fall=check.fall,
            weight=check.weight,
            expect_healthy=check.expect_healthy,
        )

    def _vips(self, file: NativeFile) -> Iterator[VirtualIP]:
        seen: dict[str, int] = {}
        for index, given in enumerate(file.virtual_ips):
            data, prefix = split_prefix(expand_vip(given, index), "address")
            vip = self._structured(data, NativeVirtualIP, "virtualIPs", index)
            name = text_at(data, "name")
            if name and seen.setdefault(name, index) != index:
                self._problem(f"virtualIPs[{seen[name]}] is called {name} already", "virtualIPs", index, "name")
            if vip is None:
                yield self._incomplete_vip(data, index)
                continue
            announcers, options = self._announcers(vip, index)
            yield VirtualIP(
                name=vip.name,
                address=vip.address,
                prefix_length=self._prefix_length(vip.address, prefix, index),
                group=vip.group or vip.name,
                interface=vip.interface,
                announcers=announcers,
                options=options,
                places=self.places.below("virtualIPs", index),
            )

    def _prefix_length(self, address: IPAddress, prefix: str, index: int) -> int | None:
        try:
            return prefix_length(address, prefix)
        except ValueError as error:
            self._problem(str(error), "virtualIPs", index, "address")
            return None

    def _incomplete_vip(self, data: Mapping[str, object], index: int) -> VirtualIP:
        """Return the valid part of an invalid entry, so that its references to other objects can still be checked."""
        name = text_at(data, "name") or f"virtualIPs[{index}]"
        self.incomplete.add(("virtual IP", name))
        return VirtualIP(
            name=name,
            address=PLACEHOLDER_ADDRESS,
            group=text_at(data, "group") or name,
            announcers=tuple(it for it in _list_at(data, "announce") if isinstance(it, str)),
            places=self.places.below("virtualIPs", index),
        )

    def _announcers(self, vip: NativeVirtualIP, index: int) -> tuple[tuple[str, ...], dict[str, Section]]:
        """Read `announce: [address, {bgp: {...}}]`."""
        names: list[str] = []
        options: dict[str, Section] = {}
        for at, entry in enumerate(vip.announce):
            path = ("virtualIPs", index, "announce", at)
            if isinstance(entry, str):
                name = entry
            elif len(entry) == 1:
                ((name, data),) = entry.items()
                if isinstance(data, Mapping):
                    section_data = cast("Mapping[str, object]", data)
                    options[name] = Section(provider=name, data=section_data, places=self.places.below(*path, name))
                elif data is not None:
                    self._problem("expected a mapping of options", *path, name)
            else:
                self._problem("expected the name of an announcer, or one name with its options", *path)
                continue
            if name in names:
                self._problem(f"{name} is listed twice", *path)
            names.append(name)
        return tuple(names), options

    def _load_balancers(self, file: NativeFile, vips: Collection[str]) -> Iterator[LoadBalancer]:
        seen: dict[str, int] = {}
        for index, given in enumerate(file.load_balancers):
            data = expand_backends(given)
            own, options = self._split_options(data, index)
            balancer = self._structured(own, NativeLoadBalancer, "loadBalancers", index)
            name = text_at(data, "name")
            if name and seen.setdefault(name, index) != index:
                self._problem(f"loadBalancers[{seen[name]}] is called {name!r} already", "loadBalancers", index, "name")
            if balancer is None:
                yield self._incomplete_balancer(data, options, index)
                continue
            protocol = balancer.type.lower()  # as in the original format
            yield LoadBalancer(
                name=balancer.name,
                protocol=protocol,
                proxy=balancer.proxy or protocol,
                port=balancer.port,
                bind_to=self._bind_to(balancer, vips, index),
                backends=self._backends(balancer, options, index),
                backend_sources=tuple(it.source for it in balancer.backends if it.source is not None),
                drain_seconds=balancer.drain,
                upgrade_drain_seconds=balancer.drain if "drain" in own else UPGRADE_DRAIN_SECONDS,
                health_check=self._backend_check(balancer.health_check, index),
                options=options,
                places=self.places.below("loadBalancers", index),
            )

    def _incomplete_balancer(
        self, data: Mapping[str, object], options: Mapping[str, Section], index: int
    ) -> LoadBalancer:
        """Return the valid part of an invalid entry, so that its references to other objects can still be checked."""
        name = text_at(data, "name") or f"loadBalancers[{index}]"
        self.incomplete.add(("load balancer", name))
        names = [it for it in _list_at(data, "bindTo") if isinstance(it, str)]
        protocol = text_at(data, "type").lower()
        backends: list[Backend] = []
        for at, entry in enumerate(_list_at(data, "backends")):
            section = Section(provider="file", data=cast("Mapping[str, object]", entry))
            with suppress(ConfigError):  # the error was already reported for the whole load balancer
                backends += self._backends_of(structure(section, NativeBackend), "loadBalancers", index, "backends", at)
        return LoadBalancer(
            name=name,
            protocol=protocol,
            proxy=text_at(data, "proxy") or protocol,
            port=0,
            backends=tuple(backends),
            health_check=self._backend_check(data.get("healthCheck"), index),
            options=options,
            bind_to=tuple(names) or tuple(filter(lambda it: it not in ("", "all"), [text_at(data, "bindTo")])),
            places=self.places.below("loadBalancers", index),
        )

    def _backend_check(self, data: object, index: int) -> Section | None:
        if not isinstance(data, Mapping):
            return None
        places = self.places.below("loadBalancers", index, "healthCheck")
        return Section(provider="healthCheck", data=cast("Mapping[str, object]", data), places=places)

    def _split_options(self, data: Mapping[str, object], index: int) -> tuple[dict[str, object], dict[str, Section]]:
        """Separate a load balancer's own keys from the options for its proxy, such as `http: {requestTimeout: 60s}`.

        The key of the options is the name of the proxy, or the load balancer's `type`.
        """
        own = dict(data)
        options: dict[str, Section] = {}
        for name in (data.get("proxy", _DEFAULT_PROXIES.get(text_at(data, "type").lower())), data.get("type")):
            if isinstance(name, str) and name in own and name not in LOAD_BALANCER_KEYS:
                section = own.pop(name)
                if isinstance(section, Mapping):
                    places = self.places.below("loadBalancers", index, name)
                    options[name] = Section(provider=name, data=cast("Mapping[str, object]", section), places=places)
                else:
                    self._problem("expected a mapping of options", "loadBalancers", index, name)
        return own, options

    def _bind_to(self, balancer: NativeLoadBalancer, vips: Collection[str], index: int) -> tuple[str, ...]:
        """Validate `bindTo`, and return its names. An empty result means every address."""
        names = (balancer.bind_to,) if isinstance(balancer.bind_to, str) else balancer.bind_to
        names = tuple(name_after(name) if name_after(name) in vips else name for name in names)
        if names == ("all",):
            return ()
        if not names:
            self._problem("expected names of virtual IPs, or all", "loadBalancers", index, "bindTo")
        elif "all" in names:
            self._problem("all must be the only entry: it includes every address", "loadBalancers", index, "bindTo")
        elif len(set(names)) < len(names):
            self._problem("names a virtual IP twice", "loadBalancers", index, "bindTo")
        return names

    def _backends(
        self, balancer: NativeLoadBalancer, options: Mapping[str, Section], index: int
    ) -> tuple[Backend, ...]:
        """Return a load balancer's backends, including those that only its HTTP routes name."""
        found: dict[tuple[str, int], Backend] = {}
        routed = [it for section in options.values() for it in _list_backends_of_routes(section.data)]
        if not balancer.backends and not routed and not any(_answers_itself(it.data) for it in options.values()):
            self._problem("backends is empty: add at least one backend", "loadBalancers", index, "backends")
        for at, entry in enumerate(balancer.backends):
            for backend in self._backends_of(entry, "loadBalancers", index, "backends", at):
                if (backend.address, backend.port) in found:
                    self._problem(f"{backend} is a backend already", "loadBalancers", index, "backends", at)
                found[backend.address, backend.port] = backend
        for backend in routed:
            found.setdefault((backend.address, backend.port), backend)
        return tuple(found.values())

    def _backends_of(self, entry: NativeBackend, *path: str | int) -> Sequence[Backend]:
        """Expand one entry of `backends`. The form `members: ELECTION` gives one backend for each member."""
        if entry.source is not None:
            return []  # the core adds the backends that the source supplies
        plain = Backend(
            address="", port=entry.port or 0, weight=entry.weight, is_backup=entry.backup, is_checked=entry.check
        )
        if entry.url is not None:
            named = backend_url(entry.url, entry.port)
            return [evolve(plain, address=named.address, port=named.port, url=named.url)]
        if entry.address is not None:
            return [evolve(plain, address=str(entry.address))]
        assert entry.members is not None  # NativeBackend has validated this
        members = self.members.get(entry.members)
        if not members and entry.members not in self.elections_with_members:
            known = ", ".join(self.elections_with_members) or "none"
            self._problem(f"no election {entry.members!r} lists members (there is {known})", *path, "members")
        addresses = dict.fromkeys(str(it.address) for it in members or ())  # `members_of` reports duplicates
        return [evolve(plain, address=address) for address in addresses]

    def _check_name(self, name: str, *path: str | int) -> None:
        message = object_name_problem(name)
        if message:
            self._problem(message, *path)


def text_at(data: Mapping[str, object], key: str) -> str:
    """Return the string at `key`, or "" if the value is missing or is not a string."""
    value = data.get(key)
    return value if isinstance(value, str) else ""


def _list_at(data: Mapping[str, object], key: str) -> list[object]:
    """Return the list at `key`, or an empty list if the value is missing or is not a list."""
    value = data.get(key)
    return cast("list[object]", value) if isinstance(value, list) else []


def _has_priorities(file: NativeFile, election: str) -> bool:
    """Return whether an election ranks its nodes by priority, which is true if it or a member sets `priority`."""
    keys = find_election(file.elections, election)
    return "priority" in keys or has_member_priorities(keys)


def _list_routes(options: Mapping[str, object]) -> list[Mapping[str, object]]:
    return [cast("Mapping[str, object]", it) for it in _list_at(options, "routes") if isinstance(it, Mapping)]


def _answers_itself(options: Mapping[str, object]) -> bool:
    """Return whether these proxy options redirect or answer requests, so that the load balancer needs no backends."""
    has_key = any(options.get(key) for key in ("redirectToHttps", "acmeChallenges"))
    return has_key or any("answer" in it for it in _list_routes(options))


def _list_backends_of_routes(options: Mapping[str, object]) -> Iterator[Backend]:
    """Yield each backend that a route in `options` names as HOST:PORT. Skip invalid names, which the proxy reports."""
    for route in _list_routes(options):
        for name in _list_at(route, "backends"):
            with suppress(ValueError):
                backend = evolve(backend_url(f"http://{name}"), url=None)
                if str(backend) == name:
                    yield backend
