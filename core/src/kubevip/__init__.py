"""kubevip: a virtual IP address that fails over between machines, and a load balancer on it.

This module is the main API for plugins. It exports the hook marker `hookimpl`, the `Provider` by which a plugin
describes a service that it offers, and the values that pass between the core and plugins. `kubevip.abc` has the
protocols that plugins implement, `kubevip.hookspecs` the hooks, `kubevip.errors` the errors, and `kubevip.testing` the
test kit. Modules whose names begin with an underscore are private.

Each name is imported when it is first used, so that `kubevip status` does not load the modules of a daemon.
"""

from importlib import import_module
from typing import TYPE_CHECKING

if TYPE_CHECKING:
    from kubevip._contract.backend_check import BackendCheck as BackendCheck
    from kubevip._contract.backend_check import CheckStep as CheckStep
    from kubevip._contract.calls.descriptions import Description as Description
    from kubevip._contract.calls.descriptions import Finding as Finding
    from kubevip._contract.calls.descriptions import Opening as Opening
    from kubevip._contract.calls.descriptions import Outlook as Outlook
    from kubevip._contract.calls.descriptions import Socket as Socket
    from kubevip._contract.calls.events import Event as Event
    from kubevip._contract.calls.feed import Feed as Feed
    from kubevip._contract.calls.host import Handover as Handover
    from kubevip._contract.calls.host import Host as Host
    from kubevip._contract.calls.host import Will as Will
    from kubevip._contract.calls.listeners import Listener as Listener
    from kubevip._contract.calls.listeners import Serving as Serving
    from kubevip._contract.calls.listeners import Standby as Standby
    from kubevip._contract.calls.probes import CheckResult as CheckResult
    from kubevip._contract.calls.probes import Target as Target
    from kubevip._contract.desired import AgentItem as AgentItem
    from kubevip._contract.desired import Backend as Backend
    from kubevip._contract.desired import Desired as Desired
    from kubevip._contract.desired import Group as Group
    from kubevip._contract.desired import Instance as Instance
    from kubevip._contract.desired import Kind as Kind
    from kubevip._contract.desired import LoadBalancer as LoadBalancer
    from kubevip._contract.desired import Member as Member
    from kubevip._contract.desired import NodeCheck as NodeCheck
    from kubevip._contract.desired import Placement as Placement
    from kubevip._contract.desired import Section as Section
    from kubevip._contract.desired import VirtualIP as VirtualIP
    from kubevip._contract.drained import DrainedBackends as DrainedBackends
    from kubevip._contract.election import Candidacy as Candidacy
    from kubevip._contract.election import Following as Following
    from kubevip._contract.election import Leadership as Leadership
    from kubevip._contract.election import Leading as Leading
    from kubevip._contract.fitness import FitnessScale as FitnessScale
    from kubevip._contract.health import BackendHealth as BackendHealth
    from kubevip._contract.health import Health as Health
    from kubevip._contract.health import Level as Level
    from kubevip._contract.health import ListenerHealth as ListenerHealth
    from kubevip._contract.health import RequestCounts as RequestCounts
    from kubevip._contract.health import RouteHealth as RouteHealth
    from kubevip._contract.machine import Interface as Interface
    from kubevip._contract.machine import Machine as Machine
    from kubevip._contract.notes import Notes as Notes
    from kubevip._contract.places import Place as Place
    from kubevip._contract.places import Places as Places
    from kubevip._contract.places import Problem as Problem
    from kubevip._contract.places import Severity as Severity
    from kubevip._contract.roles import CaFile as CaFile
    from kubevip._contract.roles import CertificateSource as CertificateSource
    from kubevip._contract.roles import CertifiedName as CertifiedName
    from kubevip._contract.roles import ClientCertificateFile as ClientCertificateFile
    from kubevip._contract.roles import CommandLine as CommandLine
    from kubevip._contract.roles import GroupName as GroupName
    from kubevip._contract.roles import MemberName as MemberName
    from kubevip._contract.roles import NodeName as NodeName
    from kubevip._contract.roles import OutputFile as OutputFile
    from kubevip._contract.roles import Secret as Secret
    from kubevip._contract.roles import ServedName as ServedName
    from kubevip._contract.roles import ServerCertificateFile as ServerCertificateFile
    from kubevip._contract.roles import UsesAutomaticCertificates as UsesAutomaticCertificates
    from kubevip._contract.roles import VirtualAddress as VirtualAddress
    from kubevip._contract.scalars import Duration as Duration
    from kubevip._contract.scalars import IPAddress as IPAddress
    from kubevip._contract.scalars import Port as Port
    from kubevip._contract.snapshot import Snapshot as Snapshot
    from kubevip._contract.tenure import Cause as Cause
    from kubevip._contract.tenure import Lease as Lease
    from kubevip._contract.tenure import Tenure as Tenure
    from kubevip._contract.toolbox.background import in_background as in_background
    from kubevip._contract.toolbox.latencies import Latencies as Latencies
    from kubevip._contract.toolbox.latest import Latest as Latest
    from kubevip._contract.toolbox.persistent_map import PersistentMap as PersistentMap
    from kubevip._contract.toolbox.turns import in_turns as in_turns
    from kubevip._contract.usable import why_unusable as why_unusable
    from kubevip._plugins.builtin import StaticSource as StaticSource
    from kubevip._structuring.structure import structure as structure
    from kubevip._version import IMAGE_REGISTRY as IMAGE_REGISTRY
    from kubevip._version import __version__ as __version__
    from kubevip.abc import AgentProvider as AgentProvider
    from kubevip.abc import AnnouncerProvider as AnnouncerProvider
    from kubevip.abc import CheckProvider as CheckProvider
    from kubevip.abc import Command as Command
    from kubevip.abc import ElectionProvider as ElectionProvider
    from kubevip.abc import ObserverProvider as ObserverProvider
    from kubevip.abc import Provider as Provider
    from kubevip.abc import ProxyProvider as ProxyProvider
    from kubevip.abc import SourceProvider as SourceProvider
    from kubevip.hookspecs import hookimpl as hookimpl
    from kubevip_keeper._backoff import Backoff as Backoff
    from kubevip_keeper._state.files import save_file as save_file
    from kubevip_keeper.tls import make_tls_context as make_tls_context

#: The module of each name above; a test compares it with the imports at the top.
_HOMES = {
    name: module
    for module, names in {
        "kubevip._structuring.structure": "structure",
        "kubevip._contract.calls.descriptions": "Description Finding Opening Outlook Socket",
        "kubevip._contract.calls.events": "Event",
        "kubevip._contract.calls.feed": "Feed",
        "kubevip._contract.calls.host": "Handover Host Will",
        "kubevip._contract.calls.listeners": "Listener Serving Standby",
        "kubevip._contract.calls.probes": "CheckResult Target",
        "kubevip._contract.backend_check": "BackendCheck CheckStep",
        "kubevip._contract.roles": (
            "CaFile CertificateSource ClientCertificateFile CommandLine GroupName MemberName NodeName OutputFile"
            " CertifiedName Secret ServedName ServerCertificateFile UsesAutomaticCertificates VirtualAddress"
        ),
        "kubevip._contract.scalars": "Duration IPAddress Port",
        "kubevip._contract.desired": (
            "AgentItem Backend Desired Group Instance Kind LoadBalancer Member NodeCheck Placement Section VirtualIP"
        ),
        "kubevip._contract.drained": "DrainedBackends",
        "kubevip._contract.notes": "Notes",
        "kubevip._contract.election": "Candidacy Following Leadership Leading",
        "kubevip._contract.fitness": "FitnessScale",
        "kubevip._contract.health": "BackendHealth Health Level ListenerHealth RequestCounts RouteHealth",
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
        "kubevip._version": "IMAGE_REGISTRY __version__",
        "kubevip.abc": (
            "AgentProvider AnnouncerProvider CheckProvider Command ElectionProvider ObserverProvider Provider"
            " ProxyProvider SourceProvider"
        ),
        "kubevip.hookspecs": "hookimpl",
        "kubevip_keeper._backoff": "Backoff",
        "kubevip_keeper._state.files": "save_file",
        "kubevip_keeper.tls": "make_tls_context",
    }.items()
    for name in names.split()
}
if not TYPE_CHECKING:
    __all__ = sorted(_HOMES)
_MODULES = ("abc", "errors", "hookspecs")


def __getattr__(name: str) -> object:
    """Import a public name or submodule on its first use (PEP 562)."""
    if name in _MODULES:
        return import_module(f"{__name__}.{name}")
    if name not in _HOMES:
        raise AttributeError(f"module {__name__!r} has no attribute {name!r}")
    value = globals()[name] = getattr(import_module(_HOMES[name]), name)
    return value


def __dir__() -> list[str]:
    return sorted({*globals(), *_HOMES, *_MODULES})
