"""The daemon's main program: `kubevip run` calls `run`, which starts a node and runs it until it is asked to stop.

The start loads the plugins and the configuration, finds this node's name, and starts the core (`wiring.py`) with the
control socket and the background tasks. It reports readiness when each service (one configured plugin) was tried once,
and the node may vote. Commands such as stop and reload come from the keeper, the parent process that gets the signals.

A stop has two phases. First the node transfers its groups of virtual IPs to other nodes, while it still serves them.
Then it cancels all tasks, which withdraws the remaining addresses and closes the services.
"""

from __future__ import annotations

import json
import logging
import math
import os
import resource
import secrets
import signal
import sys
from contextlib import suppress
from functools import partial
from importlib import import_module
from random import Random
from typing import TYPE_CHECKING

import anyio
from anyio import CapacityLimiter, Event, create_task_group, move_on_after

from kubevip._contract.calls.host import Host
from kubevip._contract.desired import Kind
from kubevip._contract.health import Health
from kubevip._contract.names import FILE_SOURCE
from kubevip._contract.places import Place, Problem
from kubevip._contract.toolbox.background import in_background
from kubevip._contract.toolbox.sizes import MANY
from kubevip._plugins.machine import read_machine
from kubevip._plugins.parts import find_parts_of_other_releases
from kubevip._runtime.leadership.fitness import TOTAL_LOSS
from kubevip._runtime.reports.listeners import SETTLE_SECONDS
from kubevip._runtime.supervise import causes, supervise
from kubevip._version import __version__
from kubevip.errors import ConfigError, KubevipError, NotPermittedError, UnknownNodeError
from kubevip.status import ElectionRow, read_row
from kubevip_daemon._config.last_good import LastGood
from kubevip_daemon._config.loading import load, load_plugins, node_name
from kubevip_daemon._config.survey import ChangeValidator
from kubevip_daemon._config.validation import validate
from kubevip_daemon._process import control_socket as control
from kubevip_daemon._process.backend_drain import BackendDrain
from kubevip_daemon._process.events.backends import watch_backends
from kubevip_daemon._process.events.certificates import CertificateWatch
from kubevip_daemon._process.events.commands import CommandLog
from kubevip_daemon._process.events.members import watch_members
from kubevip_daemon._process.events.pauses import watch_pauses
from kubevip_daemon._process.handover import FORMATS, read_handed_over
from kubevip_daemon._process.identity import Identification
from kubevip_daemon._process.keeper import Command, KeeperLink, NoKeeper
from kubevip_daemon._process.node_drain import NodeDrain
from kubevip_daemon._process.process import Process
from kubevip_daemon._process.requests import Requests
from kubevip_daemon._process.scheduling.garbage import GarbageCollection, without_garbage_collection
from kubevip_daemon._process.scheduling.large_start import relax_during_large_start
from kubevip_daemon._process.scheduling.realtime import RealTime
from kubevip_daemon._process.scheduling.threads import replace_hung_threads
from kubevip_daemon._process.state_dir import keep_last_good, watch_state_dir
from kubevip_daemon._process.status_line import update_status_line
from kubevip_daemon._process.upgrades import Upgrades
from kubevip_daemon._process.wiring import Core
from kubevip_keeper._exit_status import NOT_PERMITTED, REFUSED

if TYPE_CHECKING:
    from collections.abc import Callable, Mapping

    from kubevip._contract.snapshot import Snapshot
    from kubevip._plugins.registry import PluginRegistry
    from kubevip_daemon._config.loading import Loaded
    from kubevip_daemon._config.options import Options

logger = logging.getLogger("kubevip.app")

#: SIGALRM ends a stop that takes longer than this. Even if a task hangs, the leases in the kernel then expire and
#: silence the addresses, and the lock of the state directory is freed. The keeper's timeout is shorter, so this limit
#: applies only if the keeper is gone or did not request the stop.
HARD_STOP_SECONDS = 12

#: Services must have closed this long after the keeper's request to stop. The keeper kills this process after 10 s.
CLOSED_AFTER_SECONDS = 9.5

#: After an upgrade the sources have this long to publish again, before this node's groups move away.
UPGRADE_READ_SECONDS = 30.0

#: How long a thread may hold the GIL while another thread waits. Python's default of 5 ms would lengthen a failover
#: each time the busy event loop passes work to a thread, such as renewing the kernel's lease or syncing a vote.
SWITCH_SECONDS = 0.0005

#: The niceness of a stopping process that holds no address any more.
STOPPING_NICENESS = 10


def run(options: Options) -> int:
    """Run a node until it is asked to stop; return the exit status.

    0 after a stop; 78 when a service is refused permanently, 77 when the machine denies it a permission.

    :raises KubevipError: when the node cannot start; the message is for people.
    """
    with without_garbage_collection():
        registry = load_plugins(options)
        loaded = LastGood(options, registry).choose()
    others = ", ".join(find_parts_of_other_releases())
    if others:
        logger.warning("kubevip %s runs with parts of another release: %s; upgrade them too", __version__, others)
    sys.setswitchinterval(SWITCH_SECONDS)
    _raise_descriptor_limit()
    link = KeeperLink.from_environment() or NoKeeper()
    try:
        return anyio.run(_run, options, registry, loaded, link)
    except ExceptionGroup as group:  # the task groups wrap every error
        found = causes(group)
        if len(found) == 1 and isinstance(found[0], KubevipError):
            raise found[0] from None
        raise


def _raise_descriptor_limit() -> None:
    """Allow as many descriptors as the machine does: every listener needs one, and many systems begin with 1,024."""
    with suppress(OSError, ValueError):
        _, hard = resource.getrlimit(resource.RLIMIT_NOFILE)
        resource.setrlimit(resource.RLIMIT_NOFILE, (hard, hard))


def rehearse(options: Options) -> int:
    """Do the trial start before an upgrade: read the configuration and the plugins, and start nothing.

    Prints a report for the running version, and returns the exit status.

    :raises KubevipError: when the node could not start; the message is for people.
    """
    import_module("kubevip_keeper._keeper")  # the keeper is upgraded too, so its code must import
    registry = load_plugins(options)
    _Node(options, registry, load(options, registry), NoKeeper())
    print(json.dumps({"version": __version__, "formats": FORMATS}))
    return 0


async def _run(options: Options, registry: PluginRegistry, loaded: Loaded, link: KeeperLink | NoKeeper) -> int:
    """Run a node as soon as this machine has the address of a member; return the exit status."""
    current: _Node | Identification  # obeys the keeper; set before the first checkpoint
    async with link.serve(lambda command: current.obey(command)):
        try:
            current = _Node(options, registry, loaded, link)
        except UnknownNodeError:
            current = Identification(options, registry, loaded)
        if isinstance(current, Identification):
            found = await current.wait()
            if found is None:
                return 0
            options, loaded = found
            current = _Node(options, registry, loaded, link)
        return await current.run()


class _Node:
    """One running node."""

    def __init__(self, options: Options, registry: PluginRegistry, loaded: Loaded, link: KeeperLink | NoKeeper) -> None:
        self._options = options
        self._link = link
        self._last_good = LastGood(options, registry)
        validation = validate((loaded.base,), loaded.file, registry)
        if validation.errors:
            raise ConfigError(validation.errors)
        first = validation.resolved
        name = node_name(options, node_name=first.node_name, members=first.members, machine=read_machine())
        for warning in loaded.file.problems:
            logger.warning("%s", warning)
        self._real_time = RealTime()
        self._backend_drain = BackendDrain(options.state_dir)
        self._stop_deadline = math.inf
        host = Host(
            node_name=name,
            instance=options.instance,
            state_dir=options.state_dir,
            rng=Random(secrets.randbits(64)),
            will=link.will,
            incarnation=link.incarnation,
            allow_insecure=options.insecure,
            urgent=self._real_time.held,
            keep_open=link.keep_open,
            machine=read_machine,
            status=self._status_from_thread,
            drained_backends=self._backend_drain.drained,
            stop_deadline=lambda: self._stop_deadline,
        )
        handed_over = read_handed_over(os.environ)
        self._is_upgraded = bool(handed_over)
        validator = ChangeValidator(options=options, registry=registry, node=name)
        validator.log_reviews(loaded.file)
        self._process = Process(validator, link)
        core = Core(
            loaded.base,
            registry,
            host,
            validate_text=validator,
            loaded={it.name: loaded.file for it in loaded.base.instances if it.name == FILE_SOURCE},
            resolved=first,
            backends_file=options.state_dir / "given-backends.json",
            handed_over=handed_over,
            released=self._lower_priority,
        )
        self._core = core
        self._certificates = CertificateWatch(core.sources.wanted, options.state_dir)
        self._started = Event()
        self._stopping = Event()
        self._upgrades = Upgrades(
            core.reconciler, core.context, link, self._stopping, self._real_time.pause, options.state_dir
        )
        self._exit_status = 0
        self._is_large = len(first.vips) > MANY
        self._garbage = GarbageCollection(items=core.store.count_items)
        self._status_thread = CapacityLimiter(1)

    async def run(self) -> int:
        """Run until asked to stop; afterwards all addresses are withdrawn, groups released and services closed."""
        core = self._core
        self._garbage.collect_all()  # now, when this node holds nothing that has to be renewed
        node_drain = NodeDrain(self._options.state_dir, core.reconciler, core.store, core.observers)
        node_drain.restore()
        requests = Requests(
            core.reconciler,
            core.sources,
            core.store,
            self._status_from_thread,
            self._upgrades,
            self._backend_drain,
            node_drain,
            core.observers,
            self._process,
        )
        commands = CommandLog(requests.answer, core.observers)
        async with (
            control.serve(self._options.state_dir / "control.sock", commands.answer),
            create_task_group() as tg,
        ):
            if self._is_large:
                tg.start_soon(relax_during_large_start, self._real_time, self._started)
            tg.start_soon(watch_state_dir, self._options.state_dir, core.reconciler)
            tg.start_soon(core.run)
            tg.start_soon(self._backend_drain.run)
            tg.start_soon(self._watch_start)
            tg.start_soon(commands.log_offline_commands, self._options.state_dir, self._started)
            tg.start_soon(self._watch_certificates)
            tg.start_soon(watch_pauses, core.context.pauses, core.observers)
            tg.start_soon(watch_backends, core.store.listeners, core.observers.notify)
            tg.start_soon(watch_members, core.reconciler, core.observers)
            tg.start_soon(self._report_unread_sources)
            tg.start_soon(self._garbage.collect_periodically)
            tg.start_soon(replace_hung_threads)
            tg.start_soon(keep_last_good, self._last_good, core.sources, core.reconciler)
            if "INVOCATION_ID" in os.environ:  # systemd sets it (systemd.exec(5)); elsewhere nobody reads the line
                tg.start_soon(update_status_line, core.store.published, self._status_from_thread, self._link.show)
            logger.info("started node=%s instance=%s", core.store.node, self._options.instance)
            await self._upgrades.finish_upgrade()  # a stop waits: only the holder of an address can give it away
            tg.start_soon(self._upgrades.failure.run)  # not earlier: it deletes the record of a running handover
            await self._stopping.wait()
            signal.alarm(HARD_STOP_SECONDS)  # its default action ends the process, also when the loop is stuck
            await core.reconciler.transfer_groups()
            if not core.reconciler.leads:  # to stop thousands of tasks in real time would starve others for seconds
                self._real_time.end()
            tg.cancel_scope.cancel()
        signal.alarm(0)
        logger.info("stopped node=%s", core.store.node)
        return self._exit_status

    async def _watch_certificates(self) -> None:
        """Examine the certificates after the start; a failure of a plugin's code there does not end the node."""
        await self._started.wait()
        await supervise(
            "check of certificates", self._certificates.run, failed=lambda error: None, rng=self._core.context.rng
        )

    async def _report_unread_sources(self) -> None:
        """Make elections prefer other nodes while a source has not published, because listeners may be missing here."""
        unread = self._core.sources.unread
        seen = None
        with move_on_after(UPGRADE_READ_SECONDS if self._is_upgraded else 0):
            await unread.wait_until(lambda names: not names)
        while True:
            seen = await unread.wait_for_change(seen)
            reason = f"{', '.join(sorted(seen))} has published nothing yet"
            health = Health(reason=reason, shortfall=TOTAL_LOSS, settle_seconds=SETTLE_SECONDS)
            self._core.reconciler.report_for_all("sources", health if seen else Health())

    async def _watch_start(self) -> None:
        """Report readiness when each service was tried once; stop the node when a service is refused permanently."""
        await self._core.sources.has_published.wait()
        while (refusal := await self._wait_for_services()) is not None:
            what, error = refusal
            if not await self._fall_back(f"{what}: {error}"):
                logger.error("%s is refused, for the reason above: exiting", what)
                self._exit_status = NOT_PERMITTED if isinstance(error, NotPermittedError) else REFUSED
                self._stopping.set()
                return
        self._garbage.settle()
        self._started.set()
        self._link.end_start()
        # The node serves meanwhile. But `systemctl restart` must not return, and let a script stop the next voter.
        with move_on_after(self._find_silent_seconds()):
            await self._stopping.wait()
            return
        self._link.ready()

    def _find_silent_seconds(self) -> float:
        """Return for how much longer this node cannot vote in one of its elections, because it has just started."""
        statuses = [task.status() for kind, _, task in self._core.reconciler.services() if kind is Kind.ELECTION]
        return max((read_row(ElectionRow, it).silent_seconds_left or 0.0 for it in statuses), default=0.0)

    async def _wait_for_services(self) -> tuple[str, BaseException] | None:
        """Wait until each service was tried once; return the first that is refused permanently, and why."""
        await self._core.wait_until_applied()
        for kind, name, task in tuple(self._core.reconciler.services()):
            await task.settled.wait()
            if task.refused is not None:
                return f"{kind.value} {name}", task.refused
        return None

    async def _fall_back(self, why: str) -> bool:
        """Replace the file by its last good version; return False if there is no other one."""
        text = self._core.sources.file.text
        kept = await in_background(partial(self._last_good.load, unless=text)) if text else None
        if kept is None:
            return False
        before = self._core.sources.wanted.value
        self._core.sources.replace_file(kept.file, Problem(place=Place(file=str(self._options.config)), message=why))
        await self._core.sources.wanted.wait_for_change(before)
        return True

    def obey(self, command: Command) -> None:
        """Carry out a command of the keeper."""
        match command:
            case Command.STOP:
                self._stop_deadline = min(self._stop_deadline, anyio.current_time() + CLOSED_AFTER_SECONDS)
                self._stopping.set()
            case Command.RELOAD:
                self._core.sources.read_again()
            case Command.DUMP_STATUS:
                logger.info("status %s", self._status())
            case Command.DUMP_TASKS:
                for task in anyio.get_running_tasks():
                    logger.info("task id=%d parent=%s name=%s", task.id, task.parent_id, task.name)

    def _status(self) -> Mapping[str, object]:
        return self._prepare_status(self._core.store.snapshot())()

    async def _status_from_thread(self) -> Mapping[str, object]:
        return await in_background(self._prepare_status(await self._core.store.take_snapshot()), self._status_thread)

    def _prepare_status(self, snapshot: Snapshot) -> Callable[[], Mapping[str, object]]:
        return self._core.prepare_status(snapshot, self._certificates.rows, self._upgrades.failure.reason)

    def _lower_priority(self) -> None:
        """Lower this process's priority for the rest of the stop, because the next holder may run on this machine."""
        self._real_time.end()
        with suppress(OSError, AttributeError):  # refused by the machine, or not Unix
            os.nice(STOPPING_NICENESS)
