"""Assembles the core of a node, for the daemon and for `kubevip.testing.running_app`.

Data flows in one direction. Sources publish snapshots, and `Sources` merges them. The `Reconciler` starts and stops
tasks to match the result. Those tasks write their state to the `StatusStore`, and send events to the observers.
"""

from __future__ import annotations

from functools import partial
from typing import TYPE_CHECKING, Any

from anyio import create_task_group
from attrs import evolve

from kubevip._contract.desired import Kind
from kubevip._runtime.context import Context, Observers
from kubevip._runtime.reconciler import Reconciler
from kubevip._runtime.status_store import StatusStore
from kubevip._runtime.supervise import supervise
from kubevip_daemon._config.backends.drained import DrainedWeights
from kubevip_daemon._config.backends.given import GivenBackends
from kubevip_daemon._config.sources import Sources
from kubevip_daemon._process.events.move_logs import logging_moves
from kubevip_daemon._process.status import status_of

if TYPE_CHECKING:
    from collections.abc import Awaitable, Callable, Mapping, Sequence
    from pathlib import Path

    from kubevip._contract.calls.host import Handover, Host
    from kubevip._contract.desired import Desired
    from kubevip._contract.snapshot import Snapshot
    from kubevip._plugins.registry import PluginRegistry
    from kubevip._runtime.resolved import Resolved
    from kubevip.status import CertificateRow
    from kubevip_daemon._config.sources import TextValidator


class Core:
    """Owns the objects that turn the configuration into running addresses, listeners and plugin services.

    `base`, `validate_text`, `loaded` and `resolved` are parameters of `Sources`.

    :param host: the process as plugins see it. The core adds the functions that it can answer itself.
    :param backends_file: stores the backends that sources provide.
    :param handed_over: the state of the previous version's services, after an upgrade.
    :param released: called during a stop, when the node has no addresses and no candidacies left.
    """

    def __init__(
        self,
        base: Desired,
        registry: PluginRegistry,
        host: Host,
        *,
        validate_text: TextValidator | None = None,
        loaded: Mapping[str, Desired] | None = None,
        resolved: Resolved | None = None,
        backends_file: Path | None = None,
        handed_over: Mapping[tuple[str, str], Handover] | None = None,
        released: Callable[[], None] = lambda: None,
    ) -> None:
        self.store = StatusStore(node=host.node_name, instance=host.instance)
        self.observers = Observers()
        self._given_backends = GivenBackends(backends_file)
        self._drained_backends = host.drained_backends
        self.sources = Sources(
            base,
            registry,
            status=self.store.published,
            report=self.store.report_configuration,
            validate_text=validate_text,
            loaded=loaded,
            resolved=resolved,
            editors=(self._given_backends, DrainedWeights(host.drained_backends)),
            notify=self.observers.notify,
        )

        # The reconciler needs the host, and the host needs the reconciler, so these two look it up when called.
        def marks(group: str) -> Sequence[str]:
            return self.reconciler.marks(group)

        def is_alone(group: str) -> bool:
            return self.reconciler.is_alone(group)

        def why_nobody_leads(election: str, group: str) -> str:
            return self.reconciler.why_nobody_leads(election, group)

        host = evolve(
            host,
            config_digest=lambda: self.store.config_digest,
            marks=marks,
            is_alone=is_alone,
            why_nobody_leads=why_nobody_leads,
            history=self.observers.history,
            record=self.observers.record,
        )
        self.context = Context(
            store=self.store, observers=self.observers, rng=host.rng, handed_over=dict(handed_over or {})
        )
        self.reconciler: Reconciler = Reconciler(host, self.context, inside=self._while_open, released=released)

    async def run(self) -> None:
        """Run until cancelled; afterwards all addresses are withdrawn, groups released and services closed."""
        async with create_task_group() as tg:
            tg.start_soon(self.store.run)
            tg.start_soon(self._merge_snapshots)
            tg.start_soon(self._given_backends.run)
            async with logging_moves(self.context):
                await self.reconciler.run(self.sources.wanted)

    async def wait_until_applied(self) -> None:
        """Return when the reconciler has started all tasks of the merged configuration."""
        await self.reconciler.applied.wait_until(lambda applied: applied is self.sources.wanted.value)

    def prepare_status(
        self, snapshot: Snapshot, certificates: Sequence[CertificateRow] = (), failed_upgrade: str = ""
    ) -> Callable[[], Mapping[str, object]]:
        """Collect the services' statuses now; return a function that makes the JSON status, in any thread."""
        services = {(kind.value, name): task.status() for kind, name, task in self.reconciler.services()}
        return partial(
            status_of,
            snapshot,
            services,
            since=self.sources.since,
            refused=self.sources.refused,
            text_digest=self.sources.file.text_digest,
            drained=self._drained_backends.names,
            is_drained=self.reconciler.is_drained,
            certificates=certificates,
            failed_upgrade=failed_upgrade,
        )

    async def _merge_snapshots(self) -> None:
        """Merge the sources' snapshots; after a failure, keep the last good result and retry at the next snapshot."""
        await supervise("merging of configurations", self.sources.run, failed=lambda error: None, rng=self.context.rng)

    def _while_open(self, kind: Kind, name: str) -> Callable[[Any], Awaitable[None]] | None:
        """Return the function that uses a service while it is open; only sources and observers have one."""
        if kind is Kind.SOURCE:
            return partial(self.sources.follow, name)
        if kind is Kind.OBSERVER:
            return partial(self.observers.follow, name)
        return None
