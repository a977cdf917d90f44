"""Resolves a configuration: merges the snapshots of all sources, looks up every name, and validates every section.

Items refer to plugins by name: a group to its election, a virtual IP to its announcers, a load balancer to its proxy.
Each such name stands for an instance, which is one plugin service with its settings. To "structure" a section is to
convert its raw YAML values into the plugin's configuration class.

The order is groups, virtual IPs, load balancers, agents. An invalid object is left out, together with all objects that
depend on it. Suppose that the group "web" names the election "rafft". The result then has two lists:
- `causes` has only what the user has to fix: there is no election "rafft".
- `problems` has that mistake and its consequences: the group "web" is left out, and so is each of its virtual IPs.
`validation.py` decides whether a mistake rejects the whole file.

A configuration file is resolved in one call of `resolve`. Kubernetes may have thousands of Services, and resolving all
of them after each change would be too slow. That source therefore puts the items of each Service into a small snapshot
of their own, called a part (`Desired.parts`). `parts.py` calls `resolve_shared` once for the settings outside the
parts, and then `resolve_part` for each Service that changes. This module has no side effects.
"""

from __future__ import annotations

from ipaddress import ip_address
from operator import attrgetter
from typing import TYPE_CHECKING

from attrs import evolve, field, frozen

from kubevip._contract.backend_check import BackendCheck
from kubevip._contract.desired import Desired, Group, Kind, Section
from kubevip._contract.places import Places, Problem, Severity
from kubevip._contract.usable import why_unservable
from kubevip._plugins.spelling import Guesses
from kubevip._runtime.resolved import Resolved, ResolvedInstance
from kubevip._structuring.structure import in_file_order, structure
from kubevip.errors import ConfigError
from kubevip_daemon._config.agreement import hash_settings
from kubevip_daemon._config.conflicts import Listeners, merge
from kubevip_daemon._config.instances import InstanceKey, Instances

if TYPE_CHECKING:
    from collections.abc import Collection, Iterator, Mapping, Sequence

    from kubevip._contract.desired import AgentItem, LoadBalancer, Member, VirtualIP
    from kubevip._contract.scalars import IPAddress
    from kubevip._plugins.registry import PluginRegistry
    from kubevip.abc import AnyProvider

#: Kinds of which every configured instance is opened, even if no item names it.
_ALWAYS_OPEN = (Kind.SOURCE, Kind.OBSERVER)


#: Why a group is left out where no election is configured.
NO_ELECTION = (
    "no election is configured, so no machine will hold its addresses: add `elections: {raft: {members: [...]}}`, or "
    "`elections: {single: {}}` for a machine that is alone"
)


class NoElectionProblem(Problem):
    """A group needs an election, and the configuration has none. It is reported once, however many groups have it."""


@frozen(kw_only=True)
class SharedSettings:
    """The resolved settings that all parts may refer to, kept so that one part can be resolved without the others.

    For example, a Service's virtual IP names the announcer "arp", which the configuration file defines.
    `groups` has each group by name, or None if the group is invalid. `resolved` is the result for the items that were
    resolved together with these settings.
    """

    instances: Instances = field(eq=attrgetter("configured"))
    groups: Mapping[str, Group | None] = field(factory=dict[str, "Group | None"])
    members: tuple[Member, ...] = ()
    resolved: Resolved = field(factory=Resolved, eq=False)


def resolve(snapshots: Sequence[Desired], registry: PluginRegistry) -> Resolved:
    """Merge `snapshots` (the first wins on equal names), look up every reference and structure every section."""
    return resolve_shared(snapshots, registry).resolved


def resolve_shared(snapshots: Sequence[Desired], registry: PluginRegistry) -> SharedSettings:
    """Resolve `snapshots`, and return the result together with the settings that `resolve_part` needs."""
    desired, problems = merge(snapshots)
    instances = Instances(desired.instances, registry, desired.agents)
    resolver = _Resolver(desired, SharedSettings(instances=instances, members=desired.members), problems)
    for instance in desired.instances:  # unused instances must be valid, too
        found = resolver.instance(instance.kind, instance.name, instance.section.places)
        if found is not None and (instance.kind in _ALWAYS_OPEN or _stays_open(found)):
            resolver.use(instance.kind, instance.name)
    configured = {it.section.provider for it in desired.instances if it.kind is Kind.OBSERVER}
    for name, provider in registry.providers(Kind.OBSERVER).items():
        if provider.is_on_by_default and name not in configured and resolver.instance(Kind.OBSERVER, name, Places()):
            resolver.use(Kind.OBSERVER, name)
    resolved = resolver.resolved()
    file = next((it for it in snapshots if it.digest), None)
    if file is not None:
        digits = hash_settings(file, resolver.groups.values(), resolver.proxied, instances.found)
        resolved = evolve(resolved, digest=file.digest + digits)
    left_out = dict.fromkeys(resolver.named_groups)
    return SharedSettings(
        instances=instances, groups={**left_out, **resolver.groups}, members=desired.members, resolved=resolved
    )


def resolve_part(part: Desired, shared: SharedSettings) -> Resolved:
    """Resolve one part, such as one Service. The caller has checked that no other item has its names or addresses."""
    return _Resolver(part, shared, []).resolved()


def _stays_open(instance: ResolvedInstance) -> bool:
    """Return whether the instance's plugin wants it open even if no item uses it."""
    stays_open = instance.provider.stays_open
    return stays_open is not None and stays_open(instance.config)


class _Resolver:
    """Resolves one configuration, or one part of it, and collects the problems.

    `groups` has its own valid groups; `named_groups` also has the names of its groups that are left out.
    """

    def __init__(self, desired: Desired, shared: SharedSettings, problems: list[Problem]) -> None:
        self.desired = desired
        self.shared = shared
        self.problems = problems  # the mistakes and their consequences, such as "virtual IP 'api' is left out"
        self.causes = list(problems)  # only the mistakes, which the user has to fix
        self.used: dict[InstanceKey, ResolvedInstance] = {}  # the instances that have to be opened
        self.groups: dict[str, Group] = {}
        self.named_groups: list[str] = []
        self.proxied: list[LoadBalancer] = []  # with structured options, even if their virtual IPs are missing
        self.guesses = Guesses()

    def resolved(self) -> Resolved:
        """Resolve all items, and return the valid ones with the instances that they use."""
        self.groups = {group.name: group for group in self._groups()}
        vips = {vip.name: vip for vip in self._vips()}
        balancers = tuple(self._load_balancers(vips))
        agents = tuple(self._agents())
        needed = {vip.group for vip in vips.values()} | {it.group for it in agents if it.group is not None}
        for name in needed:
            self.use(Kind.ELECTION, self._group(name).election)
            for check in self._group(name).checks:
                self.use(Kind.CHECK, check.check)
        return Resolved(
            instances=tuple(self.used[key] for key in sorted(self.used, key=self.shared.instances.position)),
            groups=tuple(self._group(name) for name in (*self.groups, *self.shared.groups) if name in needed),
            vips=tuple(vips.values()),
            load_balancers=balancers,
            agents=agents,
            members=self.desired.members,
            cluster=self.desired.cluster,
            node_name=self.desired.node_name,
            problems=tuple(in_file_order(self.problems)),
            causes=tuple(in_file_order(self.causes)),
        )

    # Problems

    def _add_causes(self, *problems: Problem) -> None:
        """Record mistakes that the user has to fix."""
        self.problems += problems
        self.causes += problems

    def _leave_out(
        self,
        what: str,
        name: str,
        why: str,
        places: Places,
        *path: str | int,
        severity: Severity = Severity.ERROR,
        is_consequence: bool = False,
    ) -> None:
        """Record that an object is left out.

        :param is_consequence: the mistake behind it is recorded separately, as for a virtual IP whose group is invalid.
        """
        message = f"{what} {name!r} is left out: {why}"
        self.problems.append(Problem(place=places.at(*path), message=message, severity=severity, reason=why))
        if not is_consequence:
            self.causes.append(places.problem(why, *path, severity=severity))

    def _is_incomplete(self, what: str, name: str) -> bool:
        """Return whether the source has already reported an error of this item. Such an item is never started."""
        return (what, name) in self.desired.incomplete

    # Instances

    def instance(self, kind: Kind, name: str, places: Places, *path: str | int) -> ResolvedInstance | None:
        """Return the instance called `name` at `path`; if it is invalid, record its problems and return None."""
        lookup = self.shared.instances.look_up(kind, name, places, *path)
        self._add_causes(*lookup.problems)
        return lookup.found

    def use(self, kind: Kind, name: str) -> None:
        """Mark an instance as one to open."""
        if (kind, name) in self.used:
            return
        found = self.shared.instances.look_up(kind, name, Places()).found
        assert found is not None  # or its user would have been left out
        self.used[kind, found.name] = found

    def _options(self, provider: AnyProvider, section: object) -> object:
        """Structure an item's options for `provider`.

        :raises ConfigError: with the problems of the section.
        """
        if not isinstance(section, Section):
            return section  # from a source that structures its options itself
        wanted: type[object] | None = provider.options
        if wanted is None:
            raise ConfigError([section.places.problem(f"{provider.name} has no options")])
        return structure(section, wanted)

    # Groups

    def _group(self, name: str) -> Group:
        group = self.groups.get(name) or self.shared.groups.get(name)
        assert group is not None  # or its items would have been left out
        return group

    def _is_group(self, name: str) -> bool:
        return name in self.groups or self.shared.groups.get(name) is not None

    def _has_many_holders(self, name: str) -> bool:
        return self._is_group(name) and self._group(name).has_many_holders

    def _collect_groups(self) -> dict[str, Group]:
        """Return all groups by name. A group that an item names, but that is not configured, gets default settings."""
        groups = {group.name: group for group in self.desired.groups}
        defined = (*self.shared.groups, *groups)
        items: tuple[VirtualIP | AgentItem, ...] = (*self.desired.vips, *self.desired.agents)
        for item in items:
            if item.group is None or item.group in groups or item.group in self.shared.groups:
                continue
            meant = self.guesses.did_you_mean(item.group, defined) if item.group != item.name else ""
            if meant:
                message = f"group {item.group!r} is not configured, so it is created with default settings{meant}"
                self._add_causes(item.places.problem(message, "group", severity=Severity.WARNING))
            groups[item.group] = Group(name=item.group, election="", places=Places(root=item.places.at("group")))
        return groups

    def _groups(self) -> Iterator[Group]:
        """Yield the groups whose election and health checks are valid."""
        groups = self._collect_groups()
        self.named_groups = list(groups)
        for group in groups.values():
            election = group.election or self._only_election(group)
            if not election:
                continue
            found = self.instance(Kind.ELECTION, election, group.places, "election")
            if found is None:
                why = f"it needs election {election!r}"
                self._leave_out("group", group.name, why, group.places, "election", is_consequence=True)
                continue
            checks = [it.check for it in group.checks]
            missing = [it for it in checks if self.instance(Kind.CHECK, it, group.places, "healthCheck") is None]
            if missing:
                # Never hold a group without its check, or an unhealthy node could keep the address for ever.
                why = f"it needs health check {missing[0]!r}"
                self._leave_out("group", group.name, why, group.places, "healthCheck", is_consequence=True)
                continue
            if not self._is_incomplete("group", group.name):
                yield evolve(group, election=found.name, has_many_holders=found.provider.has_many_holders)

    def _only_election(self, group: Group) -> str:
        """Return the election of a group that names none; unless there is exactly one, note that and return ""."""
        configured = self.shared.instances.configured.values()
        elections = [it.name for it in configured if it.kind is Kind.ELECTION and not it.is_private]
        if len(elections) == 1:
            return elections[0]
        if elections:
            why = f"it names no election, and there are several: {', '.join(elections)}"
            self._leave_out("group", group.name, why, group.places)
        else:
            self._leave_out(
                "group", group.name, NO_ELECTION, group.places, severity=Severity.WARNING, is_consequence=True
            )
            self.causes.append(
                NoElectionProblem(place=group.places.at(), message=NO_ELECTION, severity=Severity.WARNING)
            )
        return ""

    # Virtual IPs

    def _vips(self) -> Iterator[VirtualIP]:
        """Yield the valid virtual IPs. No two of them, and no member, may have the same address."""
        address_users = {
            _address_key(member.address): f"member {member.name!r} has it" for member in self.shared.members
        }
        for vip in map(self._without_missing_announcers, self.desired.vips):
            is_incomplete = self._is_incomplete("virtual IP", vip.name)
            why = address_users.get(_address_key(vip.address, vip.interface))
            if why is not None and not is_incomplete:
                self._leave_out("virtual IP", vip.name, f"{vip.address}: {why}", vip.places, "address")
                continue
            address_users[_address_key(vip.address, vip.interface)] = f"virtual IP {vip.name!r} has it"
            announced = self._resolve_announcers(vip)
            if not self._is_group(vip.group):
                why = f"it needs group {vip.group!r}"
                self._leave_out("virtual IP", vip.name, why, vip.places, "group", is_consequence=True)
            elif announced is not None and not is_incomplete:
                for name in vip.announcers:
                    self.use(Kind.ANNOUNCER, name)
                yield announced

    def _without_missing_announcers(self, vip: VirtualIP) -> VirtualIP:
        """Return `vip` without those of its optional announcers that no loaded plugin provides."""
        registry = self.shared.instances.registry
        missing = [name for name in vip.optional_announcers if registry.provider(Kind.ANNOUNCER, name) is None]
        return evolve(vip, announcers=tuple(it for it in vip.announcers if it not in missing)) if missing else vip

    def _resolve_announcers(self, vip: VirtualIP) -> VirtualIP | None:
        """Look up the announcers of `vip` and structure its options."""
        options: dict[str, object] = {}
        is_complete = True
        is_routed = False
        for index, name in enumerate(vip.announcers):
            instance = self.instance(Kind.ANNOUNCER, name, vip.places, "announce", index)
            is_routed |= instance is not None and instance.provider.is_routed
            if instance is None:
                why = f"it needs announcer {name!r}"
                self._leave_out("virtual IP", vip.name, why, vip.places, "announce", index, is_consequence=True)
                is_complete = False
            elif instance.provider.needs_one_holder and self._has_many_holders(vip.group):
                why = (
                    f"announcer {name!r} needs one holder, and every fit node holds group {vip.group!r}: list an "
                    "announcer of routes under `announce`, or choose another election"
                )
                self._leave_out("virtual IP", vip.name, why, vip.places, "announce", index)
                is_complete = False
            elif name in vip.options:
                try:
                    options[name] = self._options(instance.provider, vip.options[name])
                except ConfigError as error:
                    self._add_causes(*error.problems)
                    why = f"its options of {name!r}"
                    self._leave_out("virtual IP", vip.name, why, vip.places, "announce", index, is_consequence=True)
                    is_complete = False
        if not is_complete:
            return None
        return evolve(vip, options=options, is_routed=is_routed) if vip.options or is_routed else vip

    # Load balancers

    def _predict_vip_names(self) -> set[str]:
        """Return the names of the virtual IPs that sources will publish."""
        sources = [(it.provider.foresee, it.config) for it in self.shared.instances.found]
        return {vip.name for predict, config in sources if predict is not None for vip in predict(config).vips}

    def _load_balancers(self, vips: Mapping[str, VirtualIP]) -> Iterator[LoadBalancer]:
        """Yield the valid load balancers, each with its proxy. `vips` has the valid virtual IPs, by name."""
        if not self.desired.load_balancers:
            return
        listeners = self._reserve_plugin_sockets(vips)
        configured = {vip.name: None for vip in self.desired.vips}  # includes the invalid virtual IPs
        name_by_address = {str(vip.address): vip.name for vip in self.desired.vips}

        for written in self.desired.load_balancers:
            balancer = self._resolve_node_address(written, configured, name_by_address)
            self._report_missing_vips(balancer, vips, configured, name_by_address)
            self._report_missing_sources(balancer)
            bound = tuple(name for name in balancer.bind_to if name in vips)
            proxied = self._resolve_proxy(evolve(balancer, bind_to=bound))
            if proxied is not None:
                self.proxied.append(proxied)

            if balancer.bind_to and not bound:
                # With an empty `bind_to`, the load balancer would listen on every address of the node.
                why = "none of its virtual IPs exists"
                self._leave_out("load balancer", balancer.name, why, balancer.places, "bindTo", is_consequence=True)
            elif proxied is not None and not self._is_incomplete("load balancer", balancer.name):
                obstacle = why_unservable(proxied) or listeners.add(proxied, passes_on=self._passes_on(proxied))
                if obstacle:
                    self._leave_out("load balancer", balancer.name, obstacle, balancer.places, "port")
                    continue
                self.use(Kind.PROXY, proxied.proxy)
                yield proxied

    def _reserve_plugin_sockets(self, vips: Mapping[str, VirtualIP]) -> Listeners:
        """Return a table of the ports in use, which starts with the plugins' own ports, such as the port of raft."""
        listeners = Listeners(vips, self.shared.members)
        for instance in self.shared.instances.found:
            sockets = instance.provider.sockets
            if sockets is not None:
                listeners.reserve(f"{instance.kind.value} {instance.name!r}", sockets(instance.config))
        return listeners

    def _resolve_node_address(
        self, balancer: LoadBalancer, configured: Collection[str], name_by_address: Mapping[str, str]
    ) -> LoadBalancer:
        """Handle `bindTo: [192.0.2.7]`: an address that is not a virtual IP is an address of the node itself."""
        unknown = (it for it in balancer.bind_to if it not in configured and it not in name_by_address)
        own_address = next((address for address in map(_parse, unknown) if address is not None), None)
        if own_address is None:
            return balancer
        if len(balancer.bind_to) > 1:
            message = "an address of the node must be the only entry: add a load balancer for the others"
            self._add_causes(balancer.places.problem(message, "bindTo"))
        return evolve(balancer, bind_to=(), own_address=own_address)

    def _report_missing_vips(
        self,
        balancer: LoadBalancer,
        valid: Collection[str],
        configured: Mapping[str, None],
        name_by_address: Mapping[str, str],
    ) -> None:
        """Record a problem for each entry of `bindTo` that does not name a valid virtual IP."""
        for index, name in enumerate(balancer.bind_to):
            if name in valid:
                continue
            if name in configured or name in self._predict_vip_names():  # the name is right, so this is not a cause
                self.problems.append(balancer.places.problem(f"virtual IP {name!r} is left out", "bindTo", index))
                continue
            if name in name_by_address:
                hint = f": that is the address of {name_by_address[name]!r}, write its name"
            else:
                hint = self.guesses.did_you_mean(name, configured)
            self._add_causes(balancer.places.problem(f"there is no virtual IP {name!r}{hint}", "bindTo", index))

    def _report_missing_sources(self, balancer: LoadBalancer) -> None:
        """Record a problem for each source of backends that the load balancer names, but that is not configured."""
        for name in balancer.backend_sources:
            if (Kind.SOURCE, name) not in self.shared.instances.configured:
                message = f"there is no source {name!r}: add it to `sources`"
                self._add_causes(balancer.places.problem(message, "backends"))

    def _passes_on(self, balancer: LoadBalancer) -> bool:
        """Return whether the load balancer's proxy forwards packets without binding the port."""
        found = self.shared.instances.look_up(Kind.PROXY, balancer.proxy, Places()).found
        return found is not None and found.provider.passes_on is not None and found.provider.passes_on(balancer)

    def _resolve_proxy(self, balancer: LoadBalancer) -> LoadBalancer | None:
        """Look up the proxy of `balancer` and structure its options."""
        if not balancer.proxy:
            return None  # the entry is incomplete because its type is wrong
        name = self._proxy_name(balancer)
        places = balancer.places
        protocol = balancer.protocol
        path = "proxy" if balancer.proxy != protocol else "type"
        instance = self.instance(Kind.PROXY, name, places, path)
        if instance is None:
            why = f"it needs proxy {name!r}"
            self._leave_out("load balancer", balancer.name, why, places, path, is_consequence=True)
            return None
        provider = instance.provider
        if protocol not in provider.protocols:
            why = f"proxy {name!r} serves {', '.join(provider.protocols) or 'nothing'}, not {protocol}"
            self._leave_out("load balancer", balancer.name, why, places, path)
            return None
        options: dict[str, object] = {}
        for key, section in balancer.options.items():
            try:
                options[name] = self._options(provider, section)
            except ConfigError as error:
                self._add_causes(*error.problems)
                why = f"its options of {key!r}"
                self._leave_out("load balancer", balancer.name, why, places, key, is_consequence=True)
                return None
        check = balancer.health_check
        if check is not None and not provider.checks_backends:
            why = f"proxy {name!r} does not support health checks of backends: leave healthCheck out"
            self._leave_out("load balancer", balancer.name, why, places, "healthCheck")
            return None
        if isinstance(check, Section):
            try:
                check = structure(check, BackendCheck)
            except ConfigError as error:
                self._add_causes(*error.problems)
                why = "its healthCheck"
                self._leave_out("load balancer", balancer.name, why, places, "healthCheck", is_consequence=True)
                return None
        return evolve(balancer, proxy=name, options=options, health_check=check)

    def _proxy_name(self, balancer: LoadBalancer) -> str:
        """Return the named proxy; if only a type is named and no proxy has its name, the type's only proxy."""
        name = balancer.proxy or balancer.protocol
        providers = self.shared.instances.registry.providers(Kind.PROXY)
        if name != balancer.protocol or name in providers or (Kind.PROXY, name) in self.shared.instances.configured:
            return name
        serving = [it.name for it in providers.values() if balancer.protocol in it.protocols]
        return serving[0] if len(serving) == 1 else name

    # Agents

    def _agents(self) -> Iterator[AgentItem]:
        for agent in self.desired.agents:
            if agent.group is not None and not self._is_group(agent.group):
                why = f"it needs group {agent.group!r}"
                self._leave_out("agent", agent.name, why, agent.places, "group", is_consequence=True)
            elif self.instance(Kind.AGENT, agent.name, agent.places) is None:
                self._leave_out("agent", agent.name, "it is refused", agent.places, is_consequence=True)
            else:
                self.use(Kind.AGENT, agent.name)
                yield agent


def _address_key(address: IPAddress, interface: str = "") -> tuple[IPAddress, str]:
    """Return a key that no two virtual IPs may share; a link-local address includes its interface (RFC 4007)."""
    return address, interface if address.version == 6 and address.is_link_local else ""


def _parse(text: str) -> IPAddress | None:
    try:
        return ip_address(text)
    except ValueError:
        return None
