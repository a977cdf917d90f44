"""The `Host` object, through which a plugin uses the daemon that runs it.

A plugin offers providers, such as the election "raft" or the proxy "tcp". An instance is a provider with one section of
the configuration. The core passes a `Host` to each instance that it opens. With it, the instance can also register
cleanup actions for a crash (`Will`), and read the state that it saved before an upgrade (`Handover`).
"""

from __future__ import annotations

from contextlib import asynccontextmanager
from typing import TYPE_CHECKING, Any, Protocol

from attrs import field, frozen

from kubevip._contract.drained import DrainedBackends
from kubevip._contract.machine import Machine
from kubevip._contract.notes import Notes

if TYPE_CHECKING:
    from collections.abc import AsyncGenerator, Awaitable, Callable, Mapping, Sequence
    from contextlib import AbstractAsyncContextManager
    from pathlib import Path as FilePath
    from random import Random

    from kubevip.status import HistoryRow


class Will(Protocol):
    """Registers a cleanup action, which the keeper (the parent process) runs if this process dies.

    For example, a plugin that has added a route calls `host.will(50, "my_plugin.cleanup:delete_route", b"192.0.2.1")`.
    After a crash, the keeper calls `delete_route(b"192.0.2.1")`. When the plugin has deleted the route itself, it calls
    `host.will(50, "my_plugin.cleanup:delete_route", None)`.
    """

    def __call__(self, order: int, function: str, payload: bytes | None) -> None:
        """Register `function(payload)` as a cleanup action; actions with a lower `order` run first.

        Orders below 100 clean up this machine. Orders from 100 on notify the peers that the cleanup is done, so the
        keeper skips them if a cleanup raised. `function` is "package.module:function" and may use only the standard
        library. The keeper imports its module now, so that the later call needs no import. The function may be a
        generator: the peers are notified when all cleanups have reached their first `yield`, and the remaining code
        runs afterwards. A later call with the same order and function replaces the payload, and None removes the
        action. This call is cheap and never blocks.
        """


async def _no_status() -> Mapping[str, object]:
    return {}


@asynccontextmanager
async def _never_urgent(priority: int) -> AsyncGenerator[bool]:
    yield False


@frozen(kw_only=True, eq=False)
class Host:
    """A provider instance's view of the process that it runs in.

    - `instance` is the name of this daemon, which tells several daemons on one machine apart.
    - `incarnation` is a number that grows each time a new process of this daemon is started, so that peers can detect a
      restart. An upgrade without downtime keeps the process, and so the number.
    - `rng` is the process's source of randomness (seeded in tests).
    - `state_dir` exists, mode 0700; an instance keeps its files in a directory of its own below it.
    - `config_digest()` names this node's running configuration in at most eight characters, "" while there is none. The
      members of an election can compare it.
    - `urgent(priority)` returns a context in which this process runs in real time (SCHED_FIFO, 1 to 99); it yields
      whether that is permitted. It is for elections that count in milliseconds. Child processes do not inherit it, and
      500 ms of work without a pause suspend it.
    - `keep_open(descriptor)` makes the keeper hold a copy of a descriptor until it has run the cleanup actions. It
      returns a function that releases the copy; call that before closing the descriptor. Use it for descriptors that
      the kernel is slow to release, such as raw sockets, because the keeper notifies no peer until the dead process is
      reaped.
    - `marks(group)` returns the identifiers ("marks") of the nodes in a group's election, this node first; see
      `kubevip.abc.SupportsMarks`. It is empty for an election without marks.
    - `why_nobody_leads(election, group)` asks the election of that name, also about a group for which this node is no
      candidate; see `kubevip.abc.SupportsReasons`. It is empty for an election that gives no reasons.
    - `machine()` reads the current interfaces and addresses.
    - `await status()` returns the output of `kubevip status --json`. A thread computes it, so that thousands of
      addresses delay no heartbeat.
    """

    node_name: str
    instance: str
    state_dir: FilePath
    rng: Random
    will: Will
    incarnation: int = 0
    allow_insecure: bool = False
    config_digest: Callable[[], str] = lambda: ""
    urgent: Callable[[int], AbstractAsyncContextManager[bool]] = _never_urgent
    keep_open: Callable[[int], Callable[[], None]] = lambda descriptor: lambda: None
    marks: Callable[[str], Sequence[str]] = lambda group: ()
    why_nobody_leads: Callable[[str, str], str] = lambda election, group: ""
    machine: Callable[[], Machine] = Machine
    status: Callable[[], Awaitable[Mapping[str, object]]] = _no_status
    handed_over: Handover | None = None
    """The state that this instance had in the previous version, after an upgrade without downtime."""
    drained_backends: DrainedBackends = field(factory=DrainedBackends)
    """The backends that an operator has drained. Elections replicate them to their other nodes."""
    notes: Notes = field(factory=Notes)
    """Records that plugins write for the next holder, and that elections replicate."""
    on_reconfigure: Callable[[Callable[[Any], bool]], None] = lambda apply: None  # Any: the provider's own class
    """`on_reconfigure(apply)` lets an open instance take a changed section: the core calls `apply(config)`.

    `apply` returns at once, with True if the instance has applied the configuration. Otherwise the core closes the
    instance and opens it again, as it does for every instance that has not called `on_reconfigure`.
    """
    note_interruption: Callable[[Sequence[str], str], None] = lambda keys, effect: None
    """`note_interruption(keys, effect)` makes `kubevip reload` report that applying these keys affected clients."""
    history: Callable[[], Sequence[HistoryRow]] = tuple
    """`history()` returns the records of `kubevip history`, the newest last; none while no observer keeps them."""


@frozen(kw_only=True)
class Handover:
    """The state that the next version of a service needs to continue after an upgrade.

    `state` is JSON-compatible. It may name open files by their numbers; the files in `descriptors` stay open. The next
    version closes them, or uses them.
    """

    state: Mapping[str, object] = field(factory=dict[str, object])
    descriptors: tuple[int, ...] = ()
