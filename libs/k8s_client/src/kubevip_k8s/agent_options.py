"""Takes a Kubernetes agent's settings from the environment, and starts the agent, if there is no configuration file.

The daemon runs only the agents that a configuration source asks for. So a plugin whose agent should run with nothing
but KUBECONFIG also provides a source, which has the agent's name and settings.
"""

from __future__ import annotations

from contextlib import asynccontextmanager
from typing import TYPE_CHECKING, Any, TypeVar

from kubevip import Place, Places, Provider, Section, StaticSource
from kubevip_k8s.options import pools_from_environment

if TYPE_CHECKING:
    from collections.abc import AsyncGenerator, Callable, Mapping

    from kubevip import Desired, Host
    from kubevip.abc import ConfigSource

ConfigT = TypeVar("ConfigT")

#: Error messages name this as the origin of the settings, instead of a file and a line.
PLACES = Places(root=Place(file="environment"))


def read_environment(name: str, environment: Mapping[str, str]) -> Section | None:
    """Return the settings of the agent `name` from the environment, or None if KUBECONFIG is unset."""
    keys = pools_from_environment(environment)
    if keys is None:
        return None
    return Section(provider=name, data=keys, places=PLACES)


def make_agent_source(
    agent: Provider[ConfigT, Any],  # Any: the source never opens the agent
    *,
    summary: str,
    default: Callable[[Mapping[str, str]], Section | None],
    desired: Callable[[ConfigT], Desired],
) -> Provider[ConfigT, ConfigSource]:
    """Return the source that starts `agent`.

    :param default: returns the settings from the environment, or None if the agent should not run.
    :param desired: returns what the daemon should run for these settings: the agent, and whatever the agent needs.
    """

    @asynccontextmanager
    async def open_source(config: ConfigT, host: Host) -> AsyncGenerator[ConfigSource]:
        yield StaticSource(desired(config))

    return Provider(
        name=agent.name,
        summary=summary,
        config=agent.config,
        open=open_source,
        describe=agent.describe,
        default=default,
        foresee=desired,
        variables=agent.variables,
    )
