"""The `Host` object, through which a plugin uses the daemon that runs it.

A plugin offers providers, such as the election "raft" or the proxy "tcp". An instance is a provider with one section of
the configuration. The core passes a `Host` to each instance that it opens. With it, the instance can also register
cleanup actions for a crash (`Will`), and read the state that it saved before an upgrade (`Handover`).
"""

from __future__ import annotations

import math
from contextlib import asynccontextmanager
from functools import cache
from typing import TYPE_CHECKING, Any, Protocol

from attrs import field, frozen

from kubevip._contract.drained import DrainedBackends
from kubevip._contract.machine import Machine
from kubevip._contract.notes import Notes
from kubevip._contract.toolbox.latest import Latest

if TYPE_CHECKING:
    from collections.abc import AsyncGenerator, Awaitable, Callable, Mapping, Sequence
    from contextlib import AbstractAsyncContextManager
    from pathlib import Path as FilePath
    from random import Random

    from kubevip.status import HistoryRow


class Will(Protocol):
    """Registers a cleanup action, which the keeper runs if this process dies.

    For example, a plugin that has added a route calls `host.will(50, "my_plugin.cleanup:delete_route", b"192.0.2.1")`.
    After a crash, the keeper calls `delete_route(b"192.0.2.1")`. When the plugin has deleted the route itself, it calls
    `host.will(50, "my_plugin.cleanup:delete_route", None)`.
    """

    def __call__(self, order: int, function: str, payload: bytes | None) -> None:
        """Register `function(payload)` as a cleanup action; actions with a lower `order` run first.

        Use an `order` below 100 for an action that cleans up this machine. Use 100 or more for an action that tells the
        peers that the cleanup is done. If a cleanup of the machine raises an exception, the keeper skips the actions
        that would tell the peers.

        `function` has the form "package.module:function", and its code may use only the standard library. The keeper
        imports the module at registration, so that the call after a crash needs no import.

        The function may be a generator. The keeper then tells the peers as soon as all cleanups have reached their
        first `yield`, and runs the code after the `yield` afterwards.

        A later call with the same `order` and `function` replaces the payload, and the payload None removes the action.
        Registering an action is cheap and never blocks.
        """


def _make_shared_value(name: str) -> Latest[Mapping[str, object]]:
    return Latest({})


async def _no_status() -> Mapping[str, object]:
    return {}


@asynccontextmanager
async def _never_urgent(priority: int) -> AsyncGenerator[bool]:
    yield False


@frozen(kw_only=True, eq=False)
class Host:
    """The object through which a plugin's service uses the daemon that runs it. `Provider.open` receives a `Host`."""

    node_name: str
    instance: str
    """The name of this daemon, which tells several kubevip daemons on one machine apart."""
    state_dir: FilePath
    """The daemon's state directory, which exists and has mode 0700. Keep a service's files in its own subdirectory."""
    rng: Random
    """The process's source of random numbers. Tests give it a fixed seed."""
    will: Will
    incarnation: int = 0
    """A number that grows each time a new process of this daemon starts, so that peers can detect a restart.

    An upgrade without downtime keeps the same process, so it does not change the number.
    """
    allow_insecure: bool = False
    config_digest: Callable[[], str] = lambda: ""
    """`config_digest()` returns a hash of this node's running configuration, of at most 16 characters.

    The result is "" while the node has no configuration. The members of an election can compare their hashes to detect
    that their configurations differ. Compare the characters that both have, because an older release has fewer.
    """
    urgent: Callable[[int], AbstractAsyncContextManager[bool]] = _never_urgent
    """`urgent(priority)` returns a context manager inside which this process has real-time priority.

    Real-time priority is meant for elections whose timeouts are measured in milliseconds. `priority` is a SCHED_FIFO
    priority from 1 to 99. The context manager yields True if the machine permits real-time scheduling, and False
    otherwise. Child processes do not inherit the priority. If this process works for 500 ms without a pause, it returns
    to normal scheduling for up to 2 s, so that it does not starve other programs.
    """
    keep_open: Callable[[int], Callable[[], None]] = lambda descriptor: lambda: None
    """`keep_open(descriptor)` makes the keeper hold a copy of a file descriptor.

    Use `keep_open` for a descriptor that the kernel is slow to release, such as a raw socket. If this process crashes,
    releasing such a descriptor delays the exit of the process. That delays the failover too, because the keeper tells
    the peers to take over only when the exit is complete. If the keeper holds a copy of the descriptor, the kernel does
    not have to release it during the exit. The keeper closes its copy after it has run the cleanup actions (see
    `Will`).

    `keep_open` returns a function that releases the keeper's copy. Call that function before you close the descriptor.
    """
    marks: Callable[[str], Sequence[str]] = lambda group: ()
    """`marks(group)` returns the identifiers ("marks") of the nodes in a group's election, this node's mark first.

    The result is empty if the election lacks the protocol `kubevip.abc.SupportsMarks`.
    """
    is_alone: Callable[[str], bool] = lambda group: False
    """`is_alone(group)` returns whether a group's election has no other member, so that the group cannot move.

    The result is False if the election lacks the protocol `kubevip.abc.SupportsMembers`.
    """
    why_nobody_leads: Callable[[str, str], str] = lambda election, group: ""
    """`why_nobody_leads(election, group)` asks the election of that name why the group has no known holder.

    This node need not be a candidate for the group. The result is "" if the election lacks the protocol
    `kubevip.abc.SupportsReasons`.
    """
    machine: Callable[[], Machine] = Machine
    """`machine()` reads this machine's current interfaces and addresses."""
    status: Callable[[], Awaitable[Mapping[str, object]]] = _no_status
    """`await status()` returns the data that `kubevip status --json` prints.

    The core computes the status in a thread, so that a status with thousands of addresses does not delay an election's
    heartbeats.
    """
    handed_over: Handover | None = None
    """After an upgrade without downtime: the state that this service saved in the previous version of kubevip."""
    drained_backends: DrainedBackends = field(factory=DrainedBackends)
    """The backends that an operator has drained. The election or an observer copies them to the other nodes."""
    notes: Notes = field(factory=Notes)
    """Records that plugins write for the next holder of an address. Elections copy the records to the other nodes."""
    on_reconfigure: Callable[[Callable[[Any], bool]], None] = lambda apply: None  # Any: the provider's own class
    """`on_reconfigure(apply)` registers a function by which an open service accepts edits of its settings.

    When the user edits the service's section, the core calls `apply(config)` with the new settings. `apply` must return
    at once, with True if the service has applied the settings. If `apply` returns False, or if the service has
    registered no function, the core closes the service and opens it again with the new settings.
    """
    note_interruption: Callable[[Sequence[str], str], None] = lambda keys, effect: None
    """`note_interruption(keys, effect)` makes `kubevip reload` report that an edit has affected clients.

    `keys` are the edited configuration keys. `effect` says what happened, such as "the BGP session with r1 is
    restarted".
    """
    history: Callable[[], Sequence[HistoryRow]] = tuple
    """`history()` returns the records of `kubevip history`, the newest last; empty if no observer keeps a history."""
    record: Callable[[HistoryRow], None] = lambda row: None
    """`record(row)` adds a record to `kubevip history`, and sends it to all observers as an event.

    The record's `kind` must be "member", "split-brain" or "command". The core sets its `time`.
    """
    shared: Callable[[str], Latest[Mapping[str, object]]] = field(factory=lambda: cache(_make_shared_value))
    """`shared(name)` returns a value through which the plugins of one process pass each other JSON-compatible data.

    All plugins get the same `Latest` for one name. Its value is empty until a plugin sets it.
    """
    stop_deadline: Callable[[], float] = lambda: math.inf
    """`stop_deadline()` returns the `anyio.current_time()` by which all services must have closed.

    The keeper kills the process soon afterwards. The result is infinite until the node begins to stop.
    """


@frozen(kw_only=True)
class Handover:
    """The state that the next version of a service needs to continue after an upgrade.

    `state` must be JSON-compatible. To pass open files or sockets to the next version, list their descriptor numbers in
    `descriptors`, which keeps them open during the upgrade. `state` may refer to the files by these numbers. The next
    version of the service has to use or close each descriptor.
    """

    state: Mapping[str, object] = field(factory=dict[str, object])
    descriptors: tuple[int, ...] = ()
