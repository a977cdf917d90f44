"""Registers the observer "webhook", which posts JSON when this node gains or loses a group of virtual IPs.

The `Provider` gives kubevip's core the configuration class, and the functions for the daemon (`open`) and for `kubevip
check` (`describe`).
"""

from __future__ import annotations

from contextlib import asynccontextmanager
from importlib import import_module
from typing import TYPE_CHECKING

from kubevip import Description, Provider, hookimpl, make_tls_context
from kubevip_webhook._config import WebhookConfig

if TYPE_CHECKING:
    from collections.abc import AsyncGenerator, Iterable

    from kubevip import Host, ObserverProvider, Outlook
    from kubevip.abc import Observer


@asynccontextmanager
async def open_webhook(config: WebhookConfig, host: Host) -> AsyncGenerator[Observer]:
    """Open the observer, which posts each state change of a group."""
    from anyio import to_thread

    await to_thread.run_sync(import_module, "kubevip_webhook._posting")  # in a thread, so heartbeats are not delayed
    from kubevip_observing.changes import GroupChanges
    from kubevip_webhook._posting import Webhook

    changes = GroupChanges(host, Webhook(config, host).deliver, name="webhook", groups=config.groups)
    async with changes.running():
        yield changes


def describe_webhook(config: WebhookConfig, outlook: Outlook) -> Description:
    """Describe which events are posted to which server, and validate the token and CA files."""
    from kubevip_webhook._posting import read_token

    problems = outlook.try_file("tokenFile", config.token_file, read_token)
    problems += outlook.try_file("caFile", config.ca_file, lambda path: make_tls_context(ca_file=path))
    return Description(lines=(f"posts {', '.join(config.events)} to {config.server}",), problems=problems)


WEBHOOK = Provider(
    name="webhook",
    summary="Post JSON to a URL when this node gains or loses a group, or becomes unfit",
    config=WebhookConfig,
    open=open_webhook,
    describe=describe_webhook,
)


@hookimpl
def kubevip_observers() -> Iterable[ObserverProvider]:
    """Provide the observer."""
    yield WEBHOOK
