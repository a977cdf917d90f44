"""The result of resolving a configuration: all sources are merged, and every name is looked up and valid.

`resolve.py` makes these values, and the runtime starts a task for each item in them. An instance is one plugin service
(a provider) with its settings. A part is an independent piece of a large configuration, such as one Kubernetes Service.
The values compare without regard to their places in a file, so that an added comment changes nothing.
"""

from __future__ import annotations

from typing import TYPE_CHECKING

from attrs import field, frozen

from kubevip._contract.desired import Kind
from kubevip._contract.places import Places, Severity
from kubevip._contract.toolbox.persistent_map import PersistentMap

if TYPE_CHECKING:
    from kubevip._contract.desired import AgentItem, Group, LoadBalancer, Member, VirtualIP
    from kubevip._contract.places import Problem
    from kubevip.abc import AnyProvider

#: The source of a part, and the name that it has there.
PartName = tuple[str, str]


@frozen(kw_only=True)
class ResolvedInstance:
    """One configured service, such as an election or an announcer, with the provider that opens the service.

    `config` holds the service's parsed settings, as an object of the class `provider.config`. No other service of the
    same `kind` has the same `name`.
    """

    kind: Kind
    name: str
    provider: AnyProvider
    config: object
    places: Places = field(factory=Places, eq=False)


@frozen(kw_only=True)
class Resolved:
    """The valid items, with all references resolved.

    `instances` lists the instances that its items use, and all sources and observers. A group's `election`, a virtual
    IP's `group` and `announcers`, a load balancer's `proxy` and `bind_to` name objects that are listed here; the
    `options` of items are structured, by name of the instance that they are for. `problems` has the reason for each
    item that was left out, and warnings.

    `parts` has the further items, by source and name of the part. Each part lists every instance and group that it
    names, so several parts may list the same one. `problems` includes the problems of all parts.
    """

    instances: tuple[ResolvedInstance, ...] = ()
    groups: tuple[Group, ...] = ()
    vips: tuple[VirtualIP, ...] = ()
    load_balancers: tuple[LoadBalancer, ...] = ()
    agents: tuple[AgentItem, ...] = ()
    members: tuple[Member, ...] = ()
    parts: PersistentMap[PartName, Resolved] = field(factory=PersistentMap[PartName, "Resolved"])
    cluster: str = ""
    node_name: str | None = None
    digest: str = ""
    """The file's `Desired.digest`, followed by a hash of the plugins' settings on which all nodes have to agree."""
    problems: tuple[Problem, ...] = field(default=(), eq=False)
    causes: tuple[Problem, ...] = field(default=(), eq=False)
    """The root causes: the problems that the user has to fix, each once, without their consequences."""

    def of_kind(self, kind: Kind) -> tuple[ResolvedInstance, ...]:
        """Return the instances of one kind, in configured order."""
        return tuple(instance for instance in self.instances if instance.kind is kind)

    def instance(self, kind: Kind, name: str) -> ResolvedInstance | None:
        """Return the instance of `kind` that is called `name`, if there is one."""
        return next((it for it in self.instances if it.kind is kind and it.name == name), None)

    @property
    def errors(self) -> tuple[Problem, ...]:
        """The problems that left an item out."""
        return tuple(problem for problem in self.problems if problem.severity is Severity.ERROR)
