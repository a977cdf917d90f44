"""Looks up the plugins that a configuration refers to by name, such as the election "raft" or the proxy "tcp".

A provider is a service that a plugin offers. An instance is a provider with a name and a section of settings. A name
that the configuration uses but does not configure stands for the provider of that name with its default settings.
`resolve.py` asks for each name; the result is cached, and a failure comes with a message for the user.
"""

from __future__ import annotations

from typing import TYPE_CHECKING, Any

from attrs import evolve, fields_dict, frozen, resolve_types

from kubevip._contract.desired import Instance, Kind, Section
from kubevip._contract.places import Places
from kubevip._contract.roles import Role
from kubevip._plugins.spelling import Guesses
from kubevip._runtime.resolved import ResolvedInstance
from kubevip._structuring.hints import TYPE_ADVICE
from kubevip._structuring.roles import roles_in
from kubevip._structuring.structure import structure
from kubevip.errors import ConfigError

if TYPE_CHECKING:
    from collections.abc import Iterable, Sequence

    from kubevip._contract.desired import AgentItem
    from kubevip._contract.places import Problem
    from kubevip._plugins.registry import PluginRegistry

InstanceKey = tuple[Kind, str]


@frozen(kw_only=True)
class Lookup:
    """The result of a look-up: the instance, or why there is none."""

    found: ResolvedInstance | None = None
    problems: tuple[Problem, ...] = ()


class Instances:
    """Looks instances up by kind and name. `configured` has the instances that the configuration lists, in order."""

    def __init__(self, configured: Iterable[Instance], registry: PluginRegistry, agents: Iterable[AgentItem]) -> None:
        self._groups = {(Kind.AGENT, agent.name): agent.group for agent in agents}
        self.configured = {(instance.kind, instance.name): instance for instance in configured}
        self.registry = registry
        self._known: dict[InstanceKey, Lookup] = {}
        self._positions: dict[InstanceKey, int] = {}
        self._claimed: dict[str, Instance] = {}  # the first user of each exclusive resource; see `Provider.claims`
        self._guesses = Guesses()

    @property
    def found(self) -> Sequence[ResolvedInstance]:
        """The valid instances among all that were looked up."""
        return [lookup.found for lookup in self._known.values() if lookup.found is not None]

    def position(self, key: InstanceKey) -> int:
        """Return the position of an instance in the order of the look-ups."""
        return self._positions[key]

    def look_up(self, kind: Kind, name: str, places: Places, *path: str | int) -> Lookup:
        """Return the instance that is called `name` at `path`; an unconfigured instance has an empty section.

        If such an instance has a fault, each place that names it gets a problem of its own.
        """
        key = kind, name
        lookup = self._known.get(key)
        if lookup is None:
            self._positions[key] = len(self._positions)
            instance = self.configured.get(key)
            if instance is not None:
                lookup = self._load(instance)
            else:
                section = Section(provider=name, places=Places(root=places.at(*path)))
                lookup = self._load(Instance(kind=kind, name=name, section=section))
            self._known[key] = lookup
        if lookup.problems and key not in self.configured:
            place = places.at(*path)
            return evolve(lookup, problems=tuple(evolve(problem, place=place) for problem in lookup.problems))
        return lookup

    def _load(self, instance: Instance) -> Lookup:
        """Find the provider of an instance, and convert the instance's section into the provider's settings."""
        kind = instance.kind
        section = instance.section
        provider = self.registry.provider(kind, section.provider)
        if provider is None:
            why = self._why_missing(kind, section.provider, is_type=section.places.root.path[-1:] == ("type",))
            return Lookup(problems=(section.places.problem(why),))
        group = self._groups.get((kind, instance.name))
        if group is not None and _asks_for_group(provider.config):
            section = evolve(section, data={**section.data, "group": group})
        try:
            config: object = structure(section, provider.config)
        except ConfigError as error:
            if (kind, instance.name) in self.configured:
                return Lookup(problems=error.problems)
            why = f"{kind.value} {instance.name!r} has to be configured: {error.problems[0].message}"
            return Lookup(problems=(section.places.problem(why),))
        # Two instances must not use the same resource, such as one Kubernetes Lease.
        claim: str = provider.claims(config) if provider.claims is not None else ""
        first = self._claimed.setdefault(claim, instance) if claim else instance
        if first is not instance:
            if instance.is_private and first.kind is kind:
                return self._known[kind, first.name]
            message = (
                f"{claim} is already used by {first.kind.value} {first.name!r} ({first.section.places.root}); name "
                f"another one here, or use {first.name!r}"
            )
            return Lookup(problems=(section.places.problem(message),))
        found = ResolvedInstance(kind=kind, name=instance.name, provider=provider, config=config, places=section.places)
        return Lookup(found=found)

    def _why_missing(self, kind: Kind, name: str, *, is_type: bool) -> str:
        """Return why there is no provider `name`, and which name was probably meant; `is_type`: of a load balancer."""
        why = self.registry.why_not_loaded(kind, name)
        if why:
            return why
        configured = (its_name for its_kind, its_name in self.configured if its_kind is kind and its_name != name)
        providers = self.registry.providers(kind)
        types = (protocol for provider in providers.values() for protocol in provider.protocols)
        known = dict.fromkeys(types if is_type else (*configured, *providers))
        advice = TYPE_ADVICE.get(name) if is_type else None
        meant = advice or self._guesses.did_you_mean(name, known)
        if meant:
            return f"there is no {'type' if is_type else kind.value} {name!r}{meant}"
        return self.registry.why_missing(kind, name)


def _asks_for_group(config: type) -> bool:
    """Return whether an agent's settings have `group: GroupName`. Otherwise only the core reads that key."""
    field: Any = fields_dict(resolve_types(config)).get("group")  # Any: its type is any type form
    return field is not None and Role.GROUP in roles_in(field.type)
