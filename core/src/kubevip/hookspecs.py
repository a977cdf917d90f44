"""The hooks that a plugin module may implement.

Most hooks yield providers. A `Provider` describes one service that the plugin offers, and `kubevip.abc` has the
protocol that each kind of service implements.

Every hook except `kubevip_machine` takes no arguments, is called once when kubevip starts, and yields providers of one
kind, or commands. Two providers of the same kind must have different names, and so must two commands. For a duplicate
name, kubevip reports an error that names the two Python distributions.

A plugin is a Python module that its package registers as an entry point, in the entry point group `kubevip`. At import
time, that module may import only kubevip, the standard library and the plugin's own configuration class.
"""

from __future__ import annotations

from typing import TYPE_CHECKING

import pluggy

if TYPE_CHECKING:
    from collections.abc import Iterable

    from kubevip._contract.machine import Machine
    from kubevip.abc import (
        AgentProvider,
        AnnouncerProvider,
        CheckProvider,
        Command,
        ElectionProvider,
        ObserverProvider,
        ProxyProvider,
        SourceProvider,
    )

hookspec = pluggy.HookspecMarker("kubevip")  #: The decorator that declares the hooks below. Plugins do not need it.
hookimpl = pluggy.HookimplMarker("kubevip")  #: The decorator that marks a function of a plugin as a hook.


@hookspec
def kubevip_elections() -> Iterable[ElectionProvider]:
    """Yield the plugin's providers of elections. Users name them under `elections:` and `groups:`.

    Example::

        CONSUL = Provider(name="consul", summary="Elect through Consul sessions", config=ConsulConfig, open=open_consul)

        @hookimpl
        def kubevip_elections():
            yield CONSUL
    """
    raise NotImplementedError


@hookspec
def kubevip_announcers() -> Iterable[AnnouncerProvider]:
    """Yield the plugin's providers of announcers, which make a virtual IP reachable.

    The announcers of a virtual IP start in the order in which the configuration lists them, and stop in reverse order.

    Example::

        BGP = Provider(name="bgp", summary="Advertise addresses to BGP peers", config=BgpConfig, open=open_bgp)

        @hookimpl
        def kubevip_announcers():
            yield BGP
    """
    raise NotImplementedError


@hookspec
def kubevip_proxies() -> Iterable[ProxyProvider]:
    """Yield the plugin's providers of proxies, which run load balancers.

    A proxy can run a load balancer if `Provider.protocols` contains the load balancer's `type`.

    Example::

        QUIC = Provider(name="quic", summary="Balance QUIC", config=QuicConfig, open=open_quic, protocols=("quic",))

        @hookimpl
        def kubevip_proxies():
            yield QUIC
    """
    raise NotImplementedError


@hookspec
def kubevip_config_sources() -> Iterable[SourceProvider]:
    """Yield the plugin's providers of configuration sources.

    All configured sources run at the same time. The core merges what they publish, in the order in which the
    configuration lists the sources.

    Example::

        VAULT = Provider(name="vault", summary="Read virtual IPs from Vault", config=VaultConfig, open=open_vault)

        @hookimpl
        def kubevip_config_sources():
            yield VAULT
    """
    raise NotImplementedError


@hookspec
def kubevip_agents() -> Iterable[AgentProvider]:
    """Yield the plugin's providers of agents.

    A configured agent runs either on every node, or only on the node that leads a given group.

    Example::

        DNS = Provider(name="dns", summary="Keep a DNS name on a virtual IP", config=DnsConfig, open=open_dns)

        @hookimpl
        def kubevip_agents():
            yield DNS
    """
    raise NotImplementedError


@hookspec
def kubevip_checks() -> Iterable[CheckProvider]:
    """Yield the plugin's providers of health checks. A group selects a provider with `healthCheck: {type: NAME}`.

    Example::

        PING = Provider(name="ping", summary="Check by ICMP", config=PingConfig, open=open_ping)

        @hookimpl
        def kubevip_checks():
            yield PING
    """
    raise NotImplementedError


@hookspec
def kubevip_observers() -> Iterable[ObserverProvider]:
    """Yield the plugin's providers of observers, which receive the node's events.

    Each observer receives every event. If one observer fails, the other observers and the core are not affected.

    Example::

        SLACK = Provider(name="slack", summary="Tell a channel", config=SlackConfig, open=open_slack)

        @hookimpl
        def kubevip_observers():
            yield SLACK
    """
    raise NotImplementedError


@hookspec
def kubevip_commands() -> Iterable[Command]:
    """Yield subcommands of `kubevip`.

    Example::

        @hookimpl
        def kubevip_commands():
            yield Command(name="hello", summary="Say hello", configure=add_arguments, run=say_hello)
    """
    raise NotImplementedError


@hookspec(firstresult=True)
def kubevip_machine() -> Machine | None:
    """Return this machine's current interfaces and addresses; None on a system that the plugin cannot read.

    The core calls this hook whenever it needs the interfaces or addresses, and may call it from any thread. It calls
    the hook only in the modules of the entry point group `kubevip.machine`, regardless of which plugins `--plugins`
    selects. On Linux, the package kubevip-netfilter implements the hook, and that package is always installed.

    Example::

        @hookimpl
        def kubevip_machine():
            return read_with_ifconfig() if sys.platform == "freebsd14" else None
    """
    raise NotImplementedError
