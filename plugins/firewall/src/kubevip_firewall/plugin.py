"""Registers the agents "egress" and "port-filter".

"egress" gives outgoing connections a virtual IP as their source address. "port-filter" closes the ports of a virtual IP
that are not listed. An *instance* is one named kubevip daemon; each instance has its own tables.
"""

from __future__ import annotations

from functools import partial
from typing import TYPE_CHECKING

from kubevip import Provider, hookimpl
from kubevip_firewall._config import EgressConfig, PortFilterConfig

if TYPE_CHECKING:
    from collections.abc import Iterable, Sequence
    from contextlib import AbstractAsyncContextManager
    from pathlib import Path

    from kubevip import AgentProvider, Host
    from kubevip.abc import Agent


def open_egress(config: EgressConfig, host: Host) -> AbstractAsyncContextManager[Agent]:
    """Open the agent; its table exists while it runs."""
    from kubevip_firewall._agent import open_agent
    from kubevip_firewall._rules import egress_table

    return open_agent("egress", egress_table, config, host)


def open_port_filter(config: PortFilterConfig, host: Host) -> AbstractAsyncContextManager[Agent]:
    """Open the agent; its table exists while it runs."""
    from kubevip_firewall._agent import open_agent
    from kubevip_firewall._rules import port_filter_table

    return open_agent("port-filter", port_filter_table, config, host)


def cleanup(agent: str, instance: str, state_dir: Path) -> Sequence[str]:
    """Remove the table that an agent of an instance left behind."""
    from kubevip_netfilter.kept_table import remove_table, table_name

    table = table_name(agent, instance)
    return [f"table inet {table}"] if remove_table(table) else []


EGRESS = Provider(
    name="egress",
    summary="Let the connections of Pods leave from a virtual IP",
    config=EgressConfig,
    open=open_egress,
    cleanup=partial(cleanup, "egress"),
)

PORT_FILTER = Provider(
    name="port-filter",
    summary="Drop traffic to the ports of a virtual IP that are not listed",
    config=PortFilterConfig,
    open=open_port_filter,
    cleanup=partial(cleanup, "port-filter"),
)


@hookimpl
def kubevip_agents() -> Iterable[AgentProvider]:
    """Provide both agents."""
    yield EGRESS
    yield PORT_FILTER
