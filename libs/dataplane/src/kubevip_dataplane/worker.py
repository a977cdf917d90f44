"""The API for a proxy's worker process, which relays traffic for the control process. Standard library only.

`run` is the worker's main function. The proxy supplies a *relay*, which makes a listener for each listening socket,
usually from the classes that this module exports.

A worker is started as `python -P -m <module> <descriptor> <parent>`. The descriptor is the worker's end of a socket
pair, and the module calls `run`. The worker exits when the control process closes the other end. It ignores termination
signals, because the terminal and systemd send those to the whole process group.
"""

from __future__ import annotations

import contextlib
import gc
import os
import resource
import signal
import socket
import sys
from typing import TYPE_CHECKING

from kubevip_dataplane._backends.backends import BUSY, NOBODY, RETRY_SECONDS, Backends
from kubevip_dataplane._backends.choice import Rendezvous, RoundRobin
from kubevip_dataplane._backends.response_counts import Tally
from kubevip_dataplane._backends.target import Target
from kubevip_dataplane._messages import Message
from kubevip_dataplane._worker.admission.proxy_protocol import Origin, encode_header
from kubevip_dataplane._worker.admission.source_ranges import SourceRanges
from kubevip_dataplane._worker.end import WATCH, WATCH_ALL, End, Pair
from kubevip_dataplane._worker.listener import BalancedListener
from kubevip_dataplane._worker.loop import Loop, Source
from kubevip_dataplane._worker.probe import Probe, ProbeSettings
from kubevip_dataplane._worker.relayed import Settings
from kubevip_dataplane._worker.resources import BUFFER_BYTES, PIPE_BYTES, SPLICE_FLAGS, Pipe, WorkerResources
from kubevip_dataplane._worker.session import Notices, Relay, RelayListener, Session
from kubevip_dataplane._worker.sockets import LINGER_ZERO, Socket, Stream, own_place, reset_on_close

if TYPE_CHECKING:
    from collections.abc import Callable

__all__ = [
    "BUFFER_BYTES",
    "BUSY",
    "IGNORED_SIGNALS",
    "LINGER_ZERO",
    "NOBODY",
    "PIPE_BYTES",
    "RETRY_SECONDS",
    "SPLICE_FLAGS",
    "WATCH",
    "WATCH_ALL",
    "Backends",
    "BalancedListener",
    "End",
    "Loop",
    "Message",
    "Notices",
    "Origin",
    "Pair",
    "Pipe",
    "Probe",
    "ProbeSettings",
    "Relay",
    "RelayListener",
    "Rendezvous",
    "RoundRobin",
    "Settings",
    "Socket",
    "Source",
    "SourceRanges",
    "Stream",
    "Tally",
    "Target",
    "WorkerResources",
    "Workshop",
    "encode_header",
    "own_place",
    "reset_on_close",
    "run",
    "settle",
]

#: The released name of `WorkerResources`.
Workshop = WorkerResources

#: Signals that are meant for the control process when a whole group gets them.
IGNORED_SIGNALS = (
    signal.SIGINT,
    signal.SIGTERM,
    signal.SIGHUP,
    signal.SIGQUIT,
    signal.SIGUSR1,
    signal.SIGUSR2,
    signal.SIGPIPE,
)

#: Allocations between two runs of the garbage collector. Connections leave no cycles, so it has little to find.
_COLLECT_AFTER = 100_000

_PR_SET_PDEATHSIG = 1


def run(make_relay: Callable[[Loop], Relay]) -> None:
    """Run the worker until the control process ends the connection.

    Arguments of the command line: the descriptor of the connection, the process id of the control process.
    """
    for number in IGNORED_SIGNALS:
        signal.signal(number, signal.SIG_IGN)
    signal.pthread_sigmask(signal.SIG_UNBLOCK, IGNORED_SIGNALS)  # blocked until here by `WorkerProcess`
    channel = socket.socket(fileno=int(sys.argv[1]))
    os.set_inheritable(channel.fileno(), False)
    settle(int(sys.argv[2]))
    loop = Loop()
    Session(loop, channel, make_relay(loop))
    gc.freeze()
    gc.set_threshold(_COLLECT_AFTER, 50, 100)
    loop.run()


def settle(parent: int) -> None:
    """Prepare this process for relaying: it ends with its parent, may open many files, and has normal priority."""
    _die_with(parent)
    _raise_descriptor_limit()
    _drop_priority()


def _die_with(parent: int) -> None:
    """Ask the kernel to kill this process when its parent ends, in case the connection stays open."""
    with contextlib.suppress(ImportError, OSError, AttributeError):
        import ctypes

        ctypes.CDLL(None).prctl(_PR_SET_PDEATHSIG, signal.SIGKILL, 0, 0, 0)
    if os.getppid() != parent:  # the parent ended before the request
        sys.exit(0)


def _raise_descriptor_limit() -> None:
    _soft, hard = resource.getrlimit(resource.RLIMIT_NOFILE)
    with contextlib.suppress(ValueError, OSError):
        resource.setrlimit(resource.RLIMIT_NOFILE, (hard, hard))


def _drop_priority() -> None:
    """Give up a priority that the control process has for its heartbeats and that was inherited."""
    with contextlib.suppress(OSError):
        if os.sched_getscheduler(0) != os.SCHED_OTHER:
            os.sched_setscheduler(0, os.SCHED_OTHER, os.sched_param(0))
        if os.getpriority(os.PRIO_PROCESS, 0) < 0:
            os.setpriority(os.PRIO_PROCESS, 0, 0)
