"""Describes this machine's actions for a configuration, for `kubevip check` and `plan`; changes nothing.

The `describe` of each provider tells about its elections, announcers or proxies.
"""

from __future__ import annotations

from collections import defaultdict
from typing import TYPE_CHECKING

from attrs import define, evolve, field, frozen

from kubevip._config.judgement import errors_of, judge
from kubevip._config.loading import Loaded, load_now, load_plugins, node_name
from kubevip._config.structuring.structure import in_file_order
from kubevip._contract.calls import Description, Outlook
from kubevip._contract.desired import Desired, Kind
from kubevip._contract.machine import read_machine
from kubevip._contract.places import Severity
from kubevip.errors import ConfigError
from kubevip.status._words import NOT_EXCLUSIVE

if TYPE_CHECKING:
    from collections.abc import Iterable, Iterator, Sequence

    from kubevip._config.judgement import Judgement
    from kubevip._config.options import Options
    from kubevip._config.resolved import Resolved, ResolvedInstance
    from kubevip._contract.desired import AgentItem, Group, LoadBalancer, VirtualIP
    from kubevip._contract.machine import Machine
    from kubevip._contract.places import Problem
    from kubevip._plugins.registry import PluginRegistry


@frozen(kw_only=True)
class Described:
    """The description of one instance by its provider; `lines` are its own words."""

    name: str
    lines: tuple[str, ...]


@frozen(kw_only=True)
class WhileLeading:
    """The addresses, announcements and listeners that this node would have while it leads a group."""

    group: str
    announced: tuple[str, ...]
    served: tuple[str, ...]


@frozen(kw_only=True)
class Survey:
    """The providers' descriptions of a configuration, in the order in which to show them.

    `is_here` tells whether this machine is the node that was looked at; where it is none of the configured ones, the
    first of them stands for it.
    """

    file: str
    form: str
    options: Options
    node: str
    is_here: bool
    machine: Machine
    resolved: Resolved
    sources: tuple[Described, ...]
    elections: tuple[Described, ...]
    groups: tuple[WhileLeading, ...]
    always: tuple[str, ...]
    agents: tuple[Described, ...]
    firewall: tuple[str, ...]
    problems: tuple[Problem, ...]
    observers: tuple[Described, ...] = ()
    asked: tuple[tuple[ResolvedInstance, Outlook], ...] = ()
    """The instances that were asked, each with all that is its own."""
    is_refused: bool = False
    """Whether the text is wrong in itself, and not only for this machine."""

    @property
    def errors(self) -> tuple[Problem, ...]:
        """The problems for which the configuration, or a part of it, would be refused."""
        return errors_of(self.problems)


def survey(options: Options, registry: PluginRegistry | None = None, *, is_about_file: bool = False) -> Survey:
    """Read the configuration, and ask the providers to describe it.

    :param registry: the loaded plugins; None: those that `options` ask for.
    :param is_about_file: judge the file and not the machine: a machine that is none of the nodes will do.
    :raises ConfigError: when the configuration cannot be read, or for want of a node name.
    """
    registry = registry or load_plugins(options)
    loaded = load_now(options, registry)
    judged = judge((loaded.base,), loaded.file, registry)
    machine = read_machine()
    is_here = True
    try:
        node = node_name(options, node_name=judged.resolved.node_name, members=judged.resolved.members, machine=machine)
    except ConfigError:
        if not is_about_file and not judged.errors:
            raise
        node, is_here = judged.resolved.members[0].name, False
    return _survey(loaded, judged, options, node, machine, is_here=is_here)


@frozen(kw_only=True)
class ChangeJudge:
    """Finds the errors for which `kubevip check` on the node `node` would refuse a changed text. From any thread."""

    options: Options
    registry: PluginRegistry
    node: str

    def __call__(self, known: Sequence[Desired], desired: Desired, before: Desired | None) -> tuple[Problem, ...]:
        """Return the errors of `desired`, which comes after `known`.

        `before` is what runs now. An error that it has on this machine, too, does not count against `desired`.
        """
        judged = judge(known, desired, self.registry)
        if judged.errors or not (errors := self._errors_here(judged)):
            return judged.errors
        had = set[str]() if before is None else self._errors_here(judge(known, before, self.registry))
        return tuple(problem for message, problem in errors.items() if message not in had)

    def _errors_here(self, judged: Judgement) -> dict[str, Problem]:
        surveyed = _survey(Loaded(base=Desired(), file=Desired()), judged, self.options, self.node, read_machine())
        return {problem.message: problem for problem in surveyed.errors}


def _survey(
    loaded: Loaded, judged: Judgement, options: Options, node: str, machine: Machine, *, is_here: bool = True
) -> Survey:
    """Collect the providers' descriptions; `is_here`: `machine` is the node `node`."""
    resolved = judged.resolved
    describer = _Describer(options, resolved, node, machine)
    described = describer.problems
    if not is_here:  # this machine is no node: the nodes may have the things that it lacks
        described = [problem for problem in described if problem.severity is Severity.ERROR]
        lenient = _Describer(options._replace(insecure=True), resolved, node, machine).problems
        described = [it if it in lenient else evolve(it, severity=Severity.WARNING) for it in described]
    else:
        described = [*described, *_never_held(resolved.vips, node, machine)]
    return Survey(
        file=loaded.origin,
        form=loaded.file.form,
        options=options,
        node=node,
        is_here=is_here,
        machine=machine,
        resolved=resolved,
        sources=describer.sources,
        elections=describer.elections,
        groups=describer.groups,
        always=describer.always,
        agents=describer.agents,
        observers=describer.observers,
        firewall=tuple(dict.fromkeys(describer.firewall)),
        problems=tuple(in_file_order((*judged.problems, *described))),
        asked=tuple(describer.asked()),
        is_refused=bool(judged.errors),
    )


def _never_held(vips: Iterable[VirtualIP], node: str, machine: Machine) -> Iterator[Problem]:
    """Yield a problem for each virtual IP that the machine itself has, or uses for a subnet: it is never held there."""
    for vip in vips:
        if broadcasts := machine.broadcast_on(vip.address):
            yield vip.places.problem(
                f"{vip.address} is the broadcast address of the subnet of {broadcasts}: no machine can have it",
                "address",
            )
        if machine.is_own(vip.address):
            yield vip.places.problem(
                f"virtual IP {vip.name!r}: {vip.address} is an address of this machine ({node}), on "
                f"{machine.device_of(vip.address)}; choose one that no machine has",
                "address",
            )


@define
class _Asked:
    """An instance, and the virtual IPs and load balancers that it was asked about."""

    instance: ResolvedInstance
    vips: list[VirtualIP] = field(factory=list["VirtualIP"])
    balancers: list[LoadBalancer] = field(factory=list["LoadBalancer"])


class _Describer:
    """Asks the providers, and collects their descriptions, problems and firewall ports."""

    def __init__(self, options: Options, resolved: Resolved, node: str, machine: Machine) -> None:
        self.resolved = resolved
        self.problems: list[Problem] = []
        self.firewall: list[str] = []
        self.voting: set[str] = set()  # elections in which this node holds nothing
        self._asked: dict[str, _Asked] = {}
        machine = machine.without_held({vip.address for vip in resolved.vips})
        devices = {vip.name: machine.device_for(vip.address, vip.interface) for vip in resolved.vips}
        self.outlook = Outlook(
            node_name=node,
            instance=options.instance,
            machine=machine,
            allow_insecure=options.insecure,
            state_dir=options.state_dir,
            devices={name: device for name, device in devices.items() if device},
        )
        unbound = tuple(it for it in resolved.load_balancers if not it.bind_to)
        self.sources = self._describe_all(Kind.SOURCE)  # those that bring more than is known before they run
        self.elections = self._elections()
        self.groups = self._groups()
        self.always = self._served(unbound, resolved.vips)
        self.agents = self._agents()
        self.observers = self._describe_all(Kind.OBSERVER)

    def asked(self) -> Iterator[tuple[ResolvedInstance, Outlook]]:
        """Yield each instance that was asked, with one outlook on all its virtual IPs and load balancers."""
        for it in self._asked.values():
            vips, balancers = {vip.name: vip for vip in it.vips}, {balancer.name: balancer for balancer in it.balancers}
            outlook = evolve(self.outlook, vips=tuple(vips.values()), load_balancers=tuple(balancers.values()))
            yield it.instance, outlook

    def _describe_all(self, kind: Kind) -> tuple[Described, ...]:
        """Return the descriptions of all instances of a kind, without the empty ones."""
        descriptions = (Described(name=it.name, lines=self._ask(it)) for it in self.resolved.of_kind(kind))
        return tuple(it for it in descriptions if it.lines)

    def _elections(self) -> tuple[Described, ...]:
        descriptions: list[Described] = []
        for instance in self.resolved.of_kind(Kind.ELECTION):
            groups = {group.name for group in self.resolved.groups if group.election == instance.name}
            vips = tuple(vip for vip in self.resolved.vips if vip.group in groups)
            caveat = () if instance.provider.is_exclusive else (NOT_EXCLUSIVE,)
            descriptions.append(Described(name=instance.name, lines=(*self._ask(instance, vips=vips), *caveat)))
        return tuple(descriptions)

    def _agents(self) -> tuple[Described, ...]:
        descriptions: list[Described] = []
        for agent in self.resolved.agents:
            instance = self.resolved.instance(Kind.AGENT, agent.name)
            lines = self._ask(instance) if instance is not None else ()
            descriptions.append(Described(name=agent.name, lines=lines or (_where(agent),)))
        return tuple(descriptions)

    def _groups(self) -> tuple[WhileLeading, ...]:
        vips, bound = defaultdict[str, list["VirtualIP"]](list), defaultdict[str, list["LoadBalancer"]](list)
        group_of = {vip.name: vip.group for vip in self.resolved.vips}
        for vip in self.resolved.vips:
            vips[vip.group].append(vip)
        for balancer in self.resolved.load_balancers:
            for group in {group_of[name] for name in balancer.bind_to}:
                bound[group].append(balancer)
        return tuple(self._while_leading(it, vips[it.name], bound[it.name]) for it in self.resolved.groups)

    def _while_leading(self, group: Group, vips: Sequence[VirtualIP], bound: Sequence[LoadBalancer]) -> WhileLeading:
        if group.election in self.voting:
            return WhileLeading(
                group=group.name, announced=("never here: this node votes, and holds nothing",), served=()
            )
        served = (*self._served(bound, vips), *self._checked(group, vips))
        return WhileLeading(group=group.name, announced=tuple(self._announced(vips)), served=served)

    def _checked(self, group: Group, vips: Sequence[VirtualIP]) -> Iterator[str]:
        """Say when this node gives the group up for the sake of its health."""
        for check in group.checks:
            instance = self.resolved.instance(Kind.CHECK, check.check)
            what = ("; ".join(self._ask(instance, tuple(vips))) if instance is not None else "") or check.check
            pace = f"every {check.interval_seconds:g} s, {check.timeout_seconds:g} s to answer"
            yield f"unfit after {check.fall} failures of {what} ({pace}), fit after {check.rise} successes"

    def _announced(self, vips: Sequence[VirtualIP]) -> Iterator[str]:
        for name in dict.fromkeys(name for vip in vips for name in vip.announcers):
            instance = self.resolved.instance(Kind.ANNOUNCER, name)
            if instance is not None:
                yield from self._ask(instance, vips=tuple(vip for vip in vips if name in vip.announcers))

    def _served(self, balancers: Sequence[LoadBalancer], vips: Sequence[VirtualIP]) -> tuple[str, ...]:
        lines: list[str] = []
        for name in dict.fromkeys(it.proxy for it in balancers):
            instance = self.resolved.instance(Kind.PROXY, name)
            if instance is not None:
                mine = tuple(it for it in balancers if it.proxy == name)
                lines += self._ask(instance, vips=tuple(vips), balancers=mine)
        return tuple(lines)

    def _ask(
        self, instance: ResolvedInstance, vips: tuple[VirtualIP, ...] = (), balancers: tuple[LoadBalancer, ...] = ()
    ) -> tuple[str, ...]:
        asked = self._asked.setdefault(f"{instance.kind.value} {instance.name}", _Asked(instance))
        asked.vips += vips
        asked.balancers += balancers
        describe = instance.provider.describe
        if describe is None:
            return ()
        outlook = evolve(self.outlook, vips=vips, load_balancers=balancers)
        try:
            description: Description = describe(instance.config, outlook)
        except OSError as error:
            why = f"this user may not see what it needs, so it is not checked: {error.filename}: {error.strerror}"
            self.problems.append(instance.places.problem(why, severity=Severity.WARNING))
            return ()
        self.firewall += description.firewall
        self.problems += _placed(description.problems, instance)
        if instance.kind is Kind.ELECTION and description.holds_nothing:
            self.voting.add(instance.name)
        return description.lines


def _placed(problems: Iterable[Problem], instance: ResolvedInstance) -> Iterator[Problem]:
    """Place a provider's problems in its section, to which their paths are relative."""
    for problem in problems:
        if problem.place.line or problem.place.file not in ("", "(built in)"):
            yield problem  # of an item, which knows its place
        else:
            yield evolve(problem, place=instance.places.at(*problem.place.path))


def _where(agent: AgentItem) -> str:
    return "on every node" if agent.group is None else f"on the node that leads {agent.group}"
