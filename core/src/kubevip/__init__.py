"""kubevip: a virtual IP address that always has a holder, and a load balancer on it.

This module is what plugins import: the hook marker, the provider descriptors, the values that pass between core and
plugins. `kubevip.abc` holds the protocols with their duties, `kubevip.hookspecs` the hooks, `kubevip.errors` what is
raised, `kubevip.testing` the conformance kit. Everything else is private.

Each name is imported when it is first used, so that `kubevip status` does not pay for what only a daemon needs.
"""

from importlib import import_module
from typing import TYPE_CHECKING

if TYPE_CHECKING:
    from kubevip._config.structuring.structure import structure
    from kubevip._contract.backend_check import BackendCheck
    from kubevip._contract.calls import (
        CheckResult,
        Description,
        Event,
        Feed,
        Finding,
        Host,
        Listener,
        Outlook,
        Serving,
        Socket,
        Standby,
        Target,
        Will,
    )
    from kubevip._contract.desired import (
        AgentItem,
        Backend,
        Desired,
        Group,
        Instance,
        Kind,
        LoadBalancer,
        Member,
        NodeCheck,
        Placement,
        Section,
        VirtualIP,
    )
    from kubevip._contract.drained import DrainedBackends
    from kubevip._contract.election import Candidacy, Following, Leadership, Leading
    from kubevip._contract.handover import Handover
    from kubevip._contract.health import BackendHealth, Health, Level, ListenerHealth, RequestCounts
    from kubevip._contract.machine import Interface, Machine
    from kubevip._contract.places import Place, Places, Problem, Severity
    from kubevip._contract.scalars import Duration, IPAddress, Port
    from kubevip._contract.snapshot import Snapshot
    from kubevip._contract.tenure import Cause, Lease, Tenure
    from kubevip._contract.toolbox.background import in_background
    from kubevip._contract.toolbox.latencies import Latencies
    from kubevip._contract.toolbox.latest import Latest
    from kubevip._contract.toolbox.persistent_map import PersistentMap
    from kubevip._contract.toolbox.turns import in_turns
    from kubevip._contract.usable import why_unusable
    from kubevip._plugins.builtin import StaticSource
    from kubevip._version import __version__
    from kubevip.abc import (
        AgentProvider,
        AnnouncerProvider,
        CheckProvider,
        Command,
        ElectionProvider,
        ObserverProvider,
        Provider,
        ProxyProvider,
        SourceProvider,
    )
    from kubevip.hookspecs import hookimpl
    from kubevip_keeper._backoff import Backoff

__all__ = [
    "AgentItem",
    "AgentProvider",
    "AnnouncerProvider",
    "Backend",
    "BackendCheck",
    "BackendHealth",
    "Backoff",
    "Candidacy",
    "Cause",
    "CheckProvider",
    "CheckResult",
    "Command",
    "Description",
    "Desired",
    "DrainedBackends",
    "Duration",
    "ElectionProvider",
    "Event",
    "Feed",
    "Finding",
    "Following",
    "Group",
    "Handover",
    "Health",
    "Host",
    "IPAddress",
    "Instance",
    "Interface",
    "Kind",
    "Latencies",
    "Latest",
    "Leadership",
    "Leading",
    "Lease",
    "Level",
    "Listener",
    "ListenerHealth",
    "LoadBalancer",
    "Machine",
    "Member",
    "NodeCheck",
    "ObserverProvider",
    "Outlook",
    "PersistentMap",
    "Place",
    "Placement",
    "Places",
    "Port",
    "Problem",
    "Provider",
    "ProxyProvider",
    "RequestCounts",
    "Section",
    "Serving",
    "Severity",
    "Snapshot",
    "Socket",
    "SourceProvider",
    "Standby",
    "StaticSource",
    "Target",
    "Tenure",
    "VirtualIP",
    "Will",
    "__version__",
    "hookimpl",
    "in_background",
    "in_turns",
    "structure",
    "why_unusable",
]

#: Where the names above come from; a test compares it with the imports at the top.
_HOMES = {
    name: module
    for module, names in {
        "kubevip._config.structuring.structure": "structure",
        "kubevip._contract.calls": (
            "CheckResult Description Event Feed Finding Host Listener Outlook Serving Socket Standby Target Will"
        ),
        "kubevip._contract.backend_check": "BackendCheck",
        "kubevip._contract.scalars": "Duration IPAddress Port",
        "kubevip._contract.desired": (
            "AgentItem Backend Desired Group Instance Kind LoadBalancer Member NodeCheck Placement Section VirtualIP"
        ),
        "kubevip._contract.drained": "DrainedBackends",
        "kubevip._contract.election": "Candidacy Following Leadership Leading",
        "kubevip._contract.handover": "Handover",
        "kubevip._contract.health": "BackendHealth Health Level ListenerHealth RequestCounts",
        "kubevip._contract.toolbox.latencies": "Latencies",
        "kubevip._contract.toolbox.latest": "Latest",
        "kubevip._contract.machine": "Interface Machine",
        "kubevip._contract.toolbox.persistent_map": "PersistentMap",
        "kubevip._contract.places": "Place Places Problem Severity",
        "kubevip._contract.snapshot": "Snapshot",
        "kubevip._contract.tenure": "Cause Lease Tenure",
        "kubevip._contract.toolbox.background": "in_background",
        "kubevip._contract.toolbox.turns": "in_turns",
        "kubevip._contract.usable": "why_unusable",
        "kubevip._plugins.builtin": "StaticSource",
        "kubevip._version": "__version__",
        "kubevip.abc": (
            "AgentProvider AnnouncerProvider CheckProvider Command ElectionProvider ObserverProvider Provider"
            " ProxyProvider SourceProvider"
        ),
        "kubevip.hookspecs": "hookimpl",
        "kubevip_keeper._backoff": "Backoff",
    }.items()
    for name in names.split()
}
_MODULES = ("abc", "errors", "hookspecs")


def __getattr__(name: str) -> object:
    if name in _MODULES:
        return import_module(f"{__name__}.{name}")
    if name not in _HOMES:
        raise AttributeError(f"module {__name__!r} has no attribute {name!r}")
    value = globals()[name] = getattr(import_module(_HOMES[name]), name)
    return value


def __dir__() -> list[str]:
    return sorted({*globals(), *__all__, *_MODULES})
