"""The objects that the core and plugins pass to each other through the protocols of `kubevip.abc`.

A plugin offers providers, such as the election "raft" or the proxy "tcp". An instance is a provider with one section of
the configuration. The objects here belong to these uses:
- every instance: `Host`, `Will`, `Handover`;
- proxies, which relay the traffic of load balancers: `Listener`, `Serving`, `Standby`;
- sources, which publish configuration: `Feed`;
- observers, which receive events: `Event`;
- health checks: `Target`, `CheckResult`;
- `kubevip check`, `plan` and `doctor`: `Outlook`, `Description`, `Finding`, `Socket`, `Opening`.

A tenure is one unbroken period in which this node holds a group of virtual IPs. The parameter lists of the protocols
can never change, so new parameters become fields with defaults here.
"""

from __future__ import annotations

from contextlib import asynccontextmanager
from typing import TYPE_CHECKING, Any, Literal, Protocol

from attrs import Factory, field, frozen

from kubevip._contract.drained import DrainedBackends
from kubevip._contract.machine import Machine
from kubevip._contract.notes import Notes
from kubevip._contract.places import Place, Problem, Severity
from kubevip.errors import KubevipError

if TYPE_CHECKING:
    from collections.abc import AsyncGenerator, Awaitable, Callable, Mapping, Sequence
    from contextlib import AbstractAsyncContextManager
    from pathlib import Path as FilePath
    from random import Random

    from kubevip._contract.backend_check import BackendCheck
    from kubevip._contract.desired import Backend, Desired, LoadBalancer, VirtualIP
    from kubevip._contract.scalars import IPAddress, Port
    from kubevip._contract.snapshot import Snapshot
    from kubevip._contract.tenure import Tenure
    from kubevip._contract.toolbox.latest import Latest
    from kubevip.status import HistoryRow


@frozen(kw_only=True, eq=False)
class Listener:
    """One socket to listen on and relay from.

    `address` None means every address of the machine, IPv4 and IPv6; 0.0.0.0 and :: mean every address of that family.
    `tenure` is set on a listener that is bound to a virtual IP: ask it before binding.
    `options` has the item's structured options for the provider, or None.
    `health_check` says how to check the backends; it is set only for a provider that `checks_backends`.
    After an upgrade the connections from before it may continue for `upgrade_drain_seconds`.
    """

    name: str
    protocol: str
    address: IPAddress | None
    port: int
    backends: tuple[Backend, ...] = ()
    drain_seconds: float = 10.0
    tenure: Tenure | None = None
    options: object | None = None
    health_check: BackendCheck | None = None
    upgrade_drain_seconds: float = 3600.0

    @property
    def is_bound(self) -> bool:
        """Whether the listener belongs to a virtual IP, and moves with the address."""
        return self.tenure is not None


class Serving(Protocol):
    """The handle by which the core controls a listener while it listens."""

    def set_backends(self, backends: Sequence[Backend]) -> None:
        """Use `backends` for new connections, except backends of weight 0; connections to removed backends drain.

        Returns at once.
        """

    def set_drain(self, seconds: float) -> None:
        """Set how long open connections may continue once the listener is left.

        0 means reset them at once, which is the default of bound listeners; unbound ones start with `drain_seconds`.
        """


class Standby(Serving, Protocol):
    """A listener on a virtual IP, ready to listen at once in each tenure; it has the duties of `Proxy.serve`.

    While it listens, `set_drain` and `set_backends` apply at once; before that, they apply when it listens.
    """

    def listen(self, tenure: Tenure) -> None:
        """Listen at once, while the address is not there yet; clients may wait until `relay`.

        :raises ProxyError: when that is refused, or `tenure` is over.
        """

    def relay(self) -> None:
        """Start serving clients, because the address is now assigned. Returns at once."""

    async def close(self) -> None:
        """Stop listening, reset the connections or let them drain; returns when that is done, even when cancelled."""


class Will(Protocol):
    """Registers a cleanup action, which the keeper (the parent process) runs if this process dies."""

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

    - `incarnation` never repeats on this machine and instance.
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


@frozen(kw_only=True, eq=False)
class Feed:
    """A source's link to the core.

    - `publish(desired)` passes a whole snapshot; the newest wins.
    - `reject(problems)` reports that the input could not be read; the last good snapshot stays.
    - `status` has the holder of each address, for sources that write it back.
    - `reload` grows when the user asks to read again (SIGHUP).
    - `known` is the `text_digest` of the source's snapshot in effect, from `SupportsLoad` or from before a restart of
      the source; "" if there is none, and after a reload. A source that begins with the same text need not publish it.
    - `judge(desired)` validates a snapshot, and returns the errors for which `kubevip check` would refuse it; call it
      in any thread. Use it for input that is accepted or refused as a whole, such as a file that a person edits, so
      that one mistake does not remove running items.
    """

    publish: Callable[[Desired], None]
    reject: Callable[[Sequence[Problem]], None]
    status: Latest[Snapshot]
    reload: Latest[int]
    known: str = ""
    judge: Callable[[Desired], tuple[Problem, ...]] = lambda desired: ()


@frozen(kw_only=True)
class Event:
    """An event for people and metrics, never for control.

    `name` is a stable word; `message` one line; `fields` has its objects and its numbers:

    leading     group, term, why ("n3 is silent", "" where the election does not say), kind (as in `Cause`)
    following   group, leader
    announced   vip, group, outage_ms (the parts of `Outage`; empty where no failover ended)
    withdrawn   vip
    health      vip, level ("good", "degraded", "failed")
    fit, unfit  group (one of its health checks begins to pass, or to fail)
    fitness     group, fitness (0 to 100, for any cause), reason, is_drained

    The events failover, move (a planned one), unheld, member, configuration, command and daemon are for the history.
    Their fields are those of `kubevip.status.HistoryRow`. Groups that move together share one event.
    """

    name: str
    message: str
    fields: Mapping[str, object] = field(factory=dict[str, object])


def ignore_event(name: str, message: str, **fields: object) -> None:
    """Do nothing with an event: the default where a part of the core has no observers."""


@frozen(kw_only=True)
class Target:
    """The address at which a check aims one probe.

    A check of the node itself gets 127.0.0.1 and port 0: its own configuration names the real target.
    """

    address: str
    port: int
    url: str | None = None


@frozen(kw_only=True)
class CheckResult:
    """The result of one probe.

    A result that `is_certain` counts at once, whatever `rise` and `fall` say. `wait_until_stale()` returns when the
    result may no longer be true, as when a process ends; the core then probes again without waiting for the interval.
    """

    is_good: bool
    reason: str = ""
    is_certain: bool = False
    wait_until_stale: Callable[[], Awaitable[None]] | None = field(default=None, eq=False)


@frozen(kw_only=True, eq=False)
class Outlook:
    """The facts about this machine and its configuration from which a provider describes its actions.

    `kubevip check`, `plan` and `doctor` pass it to `Provider.describe` and `Provider.examine`.

    `vips` and `load_balancers` are the items to describe. `devices` maps the name of each virtual IP to the interface
    that it would use here, if there is one. `state_dir` is the state directory of the daemon, which may be running; the
    directory may be missing or unreadable. `status` is the running daemon's status, for `Provider.examine`, or None if
    no daemon runs. `asker` says who is calling: the daemon itself, a command on this node, or a command on a machine
    that is not a node.
    """

    node_name: str
    instance: str
    machine: Machine
    allow_insecure: bool = False
    vips: tuple[VirtualIP, ...] = ()
    load_balancers: tuple[LoadBalancer, ...] = ()
    devices: Mapping[str, str] = field(factory=dict[str, str])
    state_dir: FilePath | None = None
    status: Mapping[str, object] | None = None
    groups_with_many_holders: frozenset[str] = frozenset()
    asker: Literal["daemon", "node", "elsewhere"] = "node"

    def severity_of(self, error: Exception) -> Severity:
        """Return the severity of an error with a file that the configuration names.

        It is only a warning if the daemon might still read the file: a command may lack the daemon's permissions, or
        run on a machine that is not a node.
        """
        is_forbidden = isinstance(error, PermissionError) and self.asker != "daemon"
        return Severity.WARNING if is_forbidden or self.asker == "elsewhere" else Severity.ERROR

    def try_file(self, key: str, path: FilePath | None, read: Callable[[FilePath], object]) -> tuple[Problem, ...]:
        """Call `read` for the file that `key` of a provider's section names, if any; return its error as a problem."""
        try:
            if path is not None:
                read(path)
        except (OSError, ValueError, KubevipError) as error:
            cause = next((it for it in (error.__context__, error) if isinstance(it, OSError)), error)
            reason = getattr(cause, "reason", None) or getattr(cause, "strerror", None) or cause
            message = f"{getattr(cause, 'filename', None) or path} cannot be used ({reason}): fix the file, or its path"
            return (Problem(place=Place(file="", path=(key,)), message=message, severity=self.severity_of(cause)),)
        return ()


@frozen(kw_only=True)
class Finding:
    """One finding of `kubevip doctor` about this machine, or about a machine that it reaches.

    `fact` names the examined object and its state: "a sync of /var/lib/kubevip takes 2 ms". For a bad state,
    `consequence` gives its effect and `remedy` the way to fix it; both are empty for a good state.
    """

    fact: str
    consequence: str = ""
    remedy: str = ""

    @property
    def is_good(self) -> bool:
        """Whether the finding needs no action."""
        return not self.consequence


@frozen(kw_only=True)
class Socket:
    """A listening socket: `transport` is "tcp" or "udp"; `address` None stands for every address of the machine."""

    port: Port
    address: IPAddress | None = None
    transport: str = "tcp"


@frozen(kw_only=True)
class Opening:
    """Packets that this machine's firewall has to allow; `kubevip doctor` and `plan` check that it does.

    `purpose` names the receiver: "load balancer 'web'". `protocol` is "tcp", "udp", or "vrrp", which has no port. Empty
    `sources` means any sender, empty `destinations` any address of the machine, and an empty `device` the interface of
    those addresses. `is_translated` is true if a rule has changed the packets' destination (DNAT). `senders`
    tells the reader of `kubevip plan` who sends the packets, such as "Prometheus"; the default is the `sources`.
    """

    purpose: str
    protocol: str = "tcp"
    port: int = 0
    sources: tuple[IPAddress, ...] = ()
    destinations: tuple[IPAddress, ...] = ()
    device: str = ""
    is_translated: bool = False
    senders: str = ""

    def describe(self) -> str:
        """Return the text that `kubevip plan` shows, such as "in 10000/tcp from 192.168.0.70"."""
        packets = f"{self.port}/{self.protocol}" if self.port else self.protocol
        senders = self.senders or " ".join(map(str, self.sources))
        if senders:
            return f"in {packets} from {senders}"
        destinations = " ".join(map(str, self.destinations))
        return f"in {packets} to {destinations or 'every address'}"


def _describe_openings(description: Description) -> tuple[str, ...]:
    return tuple(it.describe() for it in description.openings)


@frozen(kw_only=True)
class Description:
    """Describes what a provider would do with its configuration.

    `lines` are for `kubevip plan`. `openings` lists the incoming packets that the firewall has to allow. `firewall` is
    the text about ports that `kubevip plan` shows. By default it describes the `openings`; set it to say more, for
    example about outgoing connections. The path of a problem's place is relative to the provider's section.
    `holds_nothing` is set by an election in which this node only votes.
    """

    lines: tuple[str, ...] = ()
    problems: tuple[Problem, ...] = ()
    holds_nothing: bool = False
    openings: tuple[Opening, ...] = ()
    firewall: tuple[str, ...] = Factory(_describe_openings, takes_self=True)


@frozen(kw_only=True)
class Handover:
    """The state that the next version of a service needs to continue after an upgrade.

    `state` is JSON-compatible. It may name open files by their numbers; the files in `descriptors` stay open. The next
    version closes them, or uses them.
    """

    state: Mapping[str, object] = field(factory=dict[str, object])
    descriptors: tuple[int, ...] = ()
