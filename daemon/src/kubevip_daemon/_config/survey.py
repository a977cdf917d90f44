"""Predicts what a configuration would do on this machine, and finds its problems, without changing anything.

The configuration consists of instances, each of which is one plugin service (a provider) with its settings. This module
calls each provider's `describe` with an `Outlook`, which holds the facts about the machine and the items that the
instance would serve. The provider answers with its planned actions and any problems.

`kubevip check` and `kubevip plan` print the result of `survey`. A running daemon uses `ChangeValidator`, and refuses a
changed file for the same errors.
"""

from __future__ import annotations

import logging
from collections import defaultdict
from typing import TYPE_CHECKING, Literal, NamedTuple

from attrs import evolve, field, frozen

from kubevip._contract.calls.descriptions import Description, Outlook
from kubevip._contract.desired import Desired, Kind
from kubevip._contract.places import Severity
from kubevip._plugins.machine import read_machine
from kubevip._structuring.structure import in_file_order
from kubevip.errors import ConfigError
from kubevip.status._words import NOT_EXCLUSIVE
from kubevip_daemon._config.loading import load, load_plugins, node_name
from kubevip_daemon._config.resolve import resolve
from kubevip_daemon._config.review.certificates import find_certificate_problems
from kubevip_daemon._config.review.files import ConfiguredFile, list_files
from kubevip_daemon._config.review.providers import collect_reviews
from kubevip_daemon._config.review.sockets import BalancerSocket, list_sockets
from kubevip_daemon._config.review.unused import find_unused
from kubevip_daemon._config.validation import errors_of, validate

if TYPE_CHECKING:
    from collections.abc import Iterable, Iterator, Mapping, Sequence

    from kubevip._contract.desired import LoadBalancer, VirtualIP
    from kubevip._contract.machine import Machine
    from kubevip._contract.places import Problem
    from kubevip._plugins.registry import PluginRegistry
    from kubevip._runtime.resolved import Resolved, ResolvedInstance
    from kubevip_daemon._config.options import Options

logger = logging.getLogger("kubevip.config")


@frozen(kw_only=True)
class Answer:
    """The result of `Provider.describe` for one configured service: what that service would do on this node.

    `instance` is the service. `description` covers the virtual IPs and load balancers that are listed in `outlook`.

    If `group` is set, the service takes the described actions only while this node leads that group.
    """

    instance: ResolvedInstance
    outlook: Outlook
    description: Description
    group: str | None = None


@frozen(kw_only=True)
class Survey:
    """The result of `survey`: a configuration, what its services would do, and all its problems in file order.

    The survey describes the services as they would run on one node, and `node` is the name of that node. Normally that
    node is this machine, and `is_here` is true. If this machine is none of the configured members, `node` is the first
    member and `is_here` is false.
    """

    file: str
    form: str
    options: Options
    node: str
    is_here: bool
    machine: Machine
    resolved: Resolved
    answers: tuple[Answer, ...]
    problems: tuple[Problem, ...]
    is_refused: bool = False
    """Whether every machine would refuse the file, for example because the file has an unknown key.

    A problem that depends on the machine, such as a missing interface, does not set this field.
    """
    awaited: Mapping[str, Sequence[VirtualIP]] = field(factory=dict[str, "Sequence[VirtualIP]"])
    """The virtual IPs whose addresses a source has yet to learn, for example by DHCP, listed by the source's name.

    The `address` of each virtual IP in `awaited` is only a placeholder. The field `resolved` leaves these virtual IPs
    out of `resolved.vips`, but does contain their groups and load balancers.
    """

    def list_files(self) -> Iterator[ConfiguredFile]:
        """Yield the files and directories that the keys of the configuration name."""
        return list_files(self.resolved)

    @property
    def errors(self) -> tuple[Problem, ...]:
        """The problems for which the configuration, or a part of it, would be refused."""
        return errors_of(self.problems)


def survey(options: Options, registry: PluginRegistry | None = None, *, is_about_file: bool = False) -> Survey:
    """Read and validate the configuration, and ask each configured service to describe what it would do.

    :param registry: the loaded plugins. With None, the function loads the plugins that `options` names.
    :param is_about_file: if true, validate only the file, so that your command also works on a machine that is not a
        node.
    :raises ConfigError: when the configuration cannot be read, or when this node's name cannot be determined.
    """
    registry = registry or load_plugins(options)
    loaded = load(options, registry)
    validation = validate((loaded.base,), loaded.file, registry)
    resolved, awaited = _add_awaited((loaded.base, loaded.file), validation.resolved, registry)
    machine = read_machine()
    is_here = True
    awaited_vips = [vip for vips in awaited.values() for vip in vips]
    try:
        node = node_name(options, node_name=resolved.node_name, members=resolved.members, machine=machine)
    except ConfigError:
        if not is_about_file and not validation.errors:
            raise
        node = resolved.members[0].name
        is_here = False
    answers = _collect_descriptions(options, resolved, node, machine, "node", awaited_vips)
    if is_here:
        problems = [*_problems_of(answers), *_find_unusable_addresses(resolved.vips, node, machine)]
    else:
        problems = _find_problems_elsewhere(answers, options, resolved, node, machine, awaited_vips)
    problems += find_certificate_problems(resolved, has_errors=bool(validation.errors))
    problems += collect_reviews(loaded.file, options, registry)
    if not validation.errors:  # after an error, a section may look unused only because its users are left out
        problems += find_unused(loaded.file, resolved)
    return Survey(
        file=loaded.origin,
        form=loaded.file.form,
        options=options,
        node=node,
        is_here=is_here,
        machine=machine,
        resolved=resolved,
        answers=tuple(answers),
        problems=tuple(in_file_order((*validation.problems, *problems))),
        is_refused=bool(validation.errors),
        awaited=awaited,
    )


def _find_problems_elsewhere(
    answers: Sequence[Answer],
    options: Options,
    resolved: Resolved,
    node: str,
    machine: Machine,
    awaited: Sequence[VirtualIP],
) -> list[Problem]:
    """Return the errors of `answers` for a machine that is not a node, such as a laptop that checks the file.

    The nodes may have the interfaces and certificates that this machine lacks. The providers are therefore asked again
    without those requirements, and an error that disappears then is only a warning.
    """
    insecure = options._replace(insecure=True)
    remaining = _problems_of(_collect_descriptions(insecure, resolved, node, machine, "elsewhere", awaited))
    errors = errors_of(_problems_of(answers))
    return [it if it in remaining else evolve(it, severity=Severity.WARNING) for it in errors]


def _add_awaited(
    known: Sequence[Desired], resolved: Resolved, registry: PluginRegistry
) -> tuple[Resolved, dict[str, list[VirtualIP]]]:
    """Return `Survey.resolved` and `Survey.awaited`, for sources that learn an address later, as by DHCP.

    Such a source predicts the virtual IP, and marks it as incomplete.
    """
    incomplete: list[VirtualIP] = []
    source_of: dict[str, str] = {}
    with_address = {vip.name for vip in resolved.vips}
    for source in resolved.of_kind(Kind.SOURCE):
        predicted: Desired = Desired() if source.provider.foresee is None else source.provider.foresee(source.config)
        for vip in predicted.vips:
            if ("virtual IP", vip.name) in predicted.incomplete and vip.name not in with_address:
                incomplete.append(vip)
                source_of[vip.name] = source.name
    if not incomplete:
        return resolved, {}
    whole = resolve((*known, Desired(vips=tuple(incomplete))), registry)
    awaited = dict[str, list["VirtualIP"]]()
    for vip in whole.vips:
        if vip.name in source_of:
            awaited.setdefault(source_of[vip.name], []).append(vip)
    return evolve(whole, vips=resolved.vips), awaited


class Prediction(NamedTuple):
    """The problems of a file on this node, the addresses that it could not hold, and the sockets that it needs."""

    problems: tuple[Problem, ...]
    cannot_hold: tuple[str, ...] = ()
    sockets: tuple[BalancerSocket, ...] = ()


@frozen(kw_only=True)
class ChangeValidator:
    """Validates a changed file as `kubevip check` would on the node `node`. May be called from any thread."""

    options: Options
    registry: PluginRegistry
    node: str

    def __call__(self, known: Sequence[Desired], desired: Desired, before: Desired | None) -> tuple[Problem, ...]:
        """Return the problems of a file that takes effect unless it has errors."""
        problems = self.predict(known, desired, before).problems
        return problems if errors_of(problems) else (*problems, *self.log_reviews(desired))

    def log_reviews(self, desired: Desired) -> Sequence[Problem]:
        """Log and return the providers' warnings about a file that takes effect."""
        warnings = list(collect_reviews(desired, self.options, self.registry))
        for warning in warnings:
            logger.warning("%s", warning)
        return warnings

    def predict(self, known: Sequence[Desired], desired: Desired, before: Desired | None) -> Prediction:
        """Return the errors of `desired`, which comes after `known`; without errors, return its warnings.

        `before` is the running snapshot. An error that it also has on this machine is ignored. For example, a missing
        interface of one virtual IP must not block an edit of another virtual IP.
        """
        validation = validate(known, desired, self.registry)
        if validation.errors:
            return Prediction(validation.errors)
        here, cannot_hold, sockets = self._predict_here(validation.resolved)
        errors = {problem.message: problem for problem in errors_of(here)}
        if errors and before is not None:
            running = validate(known, before, self.registry).resolved
            for problem in errors_of(self._predict_here(running).problems):
                errors.pop(problem.message, None)
        reviewed = (*find_certificate_problems(validation.resolved), *find_unused(desired, validation.resolved))
        warnings = (it for it in (*validation.problems, *here, *reviewed) if it.severity is Severity.WARNING)
        return Prediction(tuple(errors.values() or warnings), cannot_hold, sockets)

    def find_proxy_errors(self, known: Sequence[Desired], desired: Desired) -> tuple[Problem, ...]:
        """Return the errors that the proxies find in a valid file on any machine, even if the running file has them."""
        resolved = validate(known, desired, self.registry).resolved
        answers = _collect_descriptions(self.options, resolved, self.node, read_machine(), "elsewhere")
        return errors_of(_problems_of(it for it in answers if it.instance.kind is Kind.PROXY))

    def _predict_here(self, resolved: Resolved) -> Prediction:
        machine = read_machine()
        answers = _collect_descriptions(self.options, resolved, self.node, machine, "daemon")
        problems = in_file_order((*_problems_of(answers), *_find_unusable_addresses(resolved.vips, self.node, machine)))
        names = {name for it in answers for name in it.description.cannot_hold}
        names |= {vip.name for it in answers if it.description.holds_nothing for vip in it.outlook.vips}
        cannot_hold = tuple(str(vip.address) for vip in resolved.vips if vip.name in names)
        proxies = (it for it in answers if it.instance.kind is Kind.PROXY)
        sockets = tuple(socket for it in proxies for socket in list_sockets(it.outlook, it.description))
        return Prediction(tuple(problems), cannot_hold, sockets)


def _find_unusable_addresses(vips: Iterable[VirtualIP], node: str, machine: Machine) -> Iterator[Problem]:
    """Yield a problem for each virtual IP that is the machine's own address, or a subnet's broadcast address."""
    for vip in vips:
        broadcasts = machine.broadcast_on(vip.address)
        if broadcasts:
            yield vip.places.problem(
                f"{vip.address} is the broadcast address of the subnet of {broadcasts}: no machine can use it",
                "address",
            )
        if machine.is_own(vip.address):
            yield vip.places.problem(
                f"virtual IP {vip.name!r}: {vip.address} is an address of this machine ({node}), on "
                f"{machine.device_of(vip.address)}; choose one that no machine has",
                "address",
            )


def _make_outlook(
    options: Options, resolved: Resolved, node: str, machine: Machine, caller: Literal["daemon", "node", "elsewhere"]
) -> Outlook:
    """Return the facts that all providers get: the machine as it would be without the virtual IPs that it holds now."""
    machine = machine.without_held({vip.address for vip in resolved.vips})
    interfaces = {vip.name: machine.device_for(vip.address, vip.interface) for vip in resolved.vips}
    return Outlook(
        node_name=node,
        instance=options.instance,
        machine=machine,
        allow_insecure=options.insecure,
        state_dir=options.state_dir,
        asker=caller,
        groups_with_many_holders=frozenset(it.name for it in resolved.groups if it.has_many_holders),
        devices={name: interface for name, interface in interfaces.items() if interface},
    )


def _collect_descriptions(
    options: Options,
    resolved: Resolved,
    node: str,
    machine: Machine,
    caller: Literal["daemon", "node", "elsewhere"],
    awaited: Iterable[VirtualIP] = (),
) -> list[Answer]:
    """Ask every instance to describe its actions, and return the answers in the order of `kubevip plan`.

    First come sources and elections. Then come each group's proxies, health checks and announcers. Last come the
    proxies without a virtual IP, agents and observers.

    :param awaited: virtual IPs without an address. Load balancers may name them, and only agents get them.
    """
    base = _make_outlook(options, resolved, node, machine, caller)
    answers: list[Answer] = []

    def ask(kind: Kind, name: str, outlook: Outlook = base, group: str | None = None) -> None:
        instance = resolved.instance(kind, name)
        if instance is not None:
            description = _describe(instance, outlook)
            answers.append(Answer(instance=instance, outlook=outlook, description=description, group=group))

    def ask_proxies(balancers: Sequence[LoadBalancer], vips: Sequence[VirtualIP], group: str | None = None) -> None:
        for name in dict.fromkeys(it.proxy for it in balancers):
            own = tuple(it for it in balancers if it.proxy == name)
            ask(Kind.PROXY, name, evolve(base, vips=tuple(vips), load_balancers=own), group)

    vips_of = defaultdict[str, list["VirtualIP"]](list)
    bound_to = defaultdict[str, list["LoadBalancer"]](list)
    all_vips = (*resolved.vips, *awaited)
    group_of = {vip.name: vip.group for vip in all_vips}
    for vip in resolved.vips:
        vips_of[vip.group].append(vip)
    for balancer in resolved.load_balancers:
        for name in {group_of[name] for name in balancer.bind_to}:
            bound_to[name].append(balancer)

    for source in resolved.of_kind(Kind.SOURCE):
        ask(Kind.SOURCE, source.name)
    for election in resolved.of_kind(Kind.ELECTION):
        groups = {group.name for group in resolved.groups if group.election == election.name}
        ask(Kind.ELECTION, election.name, evolve(base, vips=tuple(it for it in resolved.vips if it.group in groups)))
    # In these elections this node only votes, so it runs nothing for their groups.
    vote_only_elections = {it.instance.name for it in answers if it.description.holds_nothing}
    for group in resolved.groups:
        if group.election in vote_only_elections:
            continue
        vips = tuple(vips_of[group.name])
        ask_proxies(bound_to[group.name], vips, group.name)
        for check in group.checks:
            ask(Kind.CHECK, check.check, evolve(base, vips=vips), group.name)
        for name in dict.fromkeys(name for vip in vips for name in vip.announcers):
            ask(Kind.ANNOUNCER, name, evolve(base, vips=tuple(it for it in vips if name in it.announcers)), group.name)
    asked = {answer.instance.name for answer in answers if answer.instance.kind is Kind.ANNOUNCER}
    for announcer in resolved.of_kind(Kind.ANNOUNCER):
        if announcer.provider.is_routed and announcer.name not in asked:  # a source may give it addresses later
            ask(Kind.ANNOUNCER, announcer.name)
    ask_proxies([it for it in resolved.load_balancers if not it.bind_to], resolved.vips)
    for agent in resolved.agents:
        ask(Kind.AGENT, agent.name, _widen_for_agent(evolve(base, vips=all_vips), resolved))
    for observer in resolved.of_kind(Kind.OBSERVER):
        ask(Kind.OBSERVER, observer.name)
    return answers


def _widen_for_agent(outlook: Outlook, resolved: Resolved) -> Outlook:
    """Add the parts of the configuration that only agents get."""
    elections = {it.name: (it.provider.name, it.config) for it in resolved.of_kind(Kind.ELECTION)}
    return evolve(
        outlook,
        load_balancers=resolved.load_balancers,
        elections={group.name: elections[group.election] for group in resolved.groups if group.election in elections},
        observers={it.provider.name: it.config for it in resolved.of_kind(Kind.OBSERVER)},
    )


def _describe(instance: ResolvedInstance, outlook: Outlook) -> Description:
    """Return a provider's description, with a caveat for an election that is not exclusive."""
    describe = instance.provider.describe
    try:
        description: Description = Description() if describe is None else describe(instance.config, outlook)
    except OSError as error:
        why = f"not checked, because this user lacks a permission: {error.filename}: {error.strerror}"
        description = Description(problems=(instance.places.problem(why, severity=Severity.WARNING),))
    else:
        description = evolve(description, problems=tuple(_locate_problem(it, instance) for it in description.problems))
    caveat = () if instance.provider.is_exclusive else (NOT_EXCLUSIVE,)
    return evolve(description, lines=(*description.lines, *caveat))


def _locate_problem(problem: Problem, instance: ResolvedInstance) -> Problem:
    """Place a provider's problem in the instance's section, to which its path is relative."""
    if problem.place.line or problem.place.file not in ("", "(built in)"):
        return problem  # of an item, which knows its place
    return evolve(problem, place=instance.places.at(*problem.place.path))


def _problems_of(answers: Iterable[Answer]) -> list[Problem]:
    return [problem for answer in answers for problem in answer.description.problems]
