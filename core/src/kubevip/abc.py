"""The protocols that plugins implement, with the duties of both sides.

They are structural: nothing has to be inherited. They cannot grow without breaking third parties, so new abilities
come as new optional protocols (`Supports...`), found with `isinstance`. There are two shapes: a service that reports is
`async def run(...)`; a service that holds a resource is `async with thing(...)`. The core owns every task, scope and
restart.
"""

from __future__ import annotations

from typing import TYPE_CHECKING, Any, Generic, Protocol, TypeVar, runtime_checkable

from attrs import field, frozen

if TYPE_CHECKING:
    import argparse
    from collections.abc import Awaitable, Callable, Collection, Iterable, Mapping, Sequence
    from contextlib import AbstractAsyncContextManager
    from pathlib import Path

    from kubevip._contract.calls import (
        CheckResult,
        Description,
        Event,
        Feed,
        Finding,
        Handover,
        Host,
        Listener,
        Outlook,
        Serving,
        Socket,
        Standby,
        Target,
    )
    from kubevip._contract.desired import Desired, LoadBalancer, Section, VirtualIP
    from kubevip._contract.election import Candidacy
    from kubevip._contract.health import Health, ListenerHealth
    from kubevip._contract.places import Problem
    from kubevip._contract.tenure import Tenure
    from kubevip._contract.toolbox.latest import Latest
    from kubevip.control import Client
    from kubevip.status import HistoryRow


class Election(Protocol):
    """Decides which node leads a group."""

    async def campaign(self, candidacy: Candidacy) -> None:
        """Stand for `candidacy.group` until cancelled.

        Not a proof of mutual exclusion by itself: the fence is the announcer's.

        The implementer
        1. reports each change and each renewal, from the event-loop thread;
        2. never repeats a term for a group within this process, also when its record was deleted and made again;
        3. gives `valid_until` in `anyio.current_time()`, measured from BEFORE the request that renewed it was sent,
           and before the moment at which another node may take over by at least the time that a withdrawal takes
           (or says by `Provider.is_exclusive` that it cannot know that moment);
        4. retries transient faults itself;
        5. releases only when cancelled, within `candidacy.grace_seconds` (the core cannot cut through its shield); on
           an error of its own it raises WITHOUT releasing, because the address is still up;
        6. never reports after returning;
        7. makes no promise to any node for one longest lease after a start.

        The core calls it once at a time for a group, with any number of groups side by side, and cancels it only when
        the work that was guarded by its reports has unwound.
        """


class Announcer(Protocol):
    """Makes an address reachable on this node."""

    def announce(
        self, vip: VirtualIP, tenure: Tenure, report: Callable[[Health], None]
    ) -> AbstractAsyncContextManager[None]:
        """Keep `vip` reachable here while the body runs.

        The implementer
        1. enters when the first announcement was sent, and leaves withdrawn, also when cancelled, within its own
           short grace;
        2. restores the address when another program removes it, and reports its health;
        3. asks `tenure.remaining_seconds > 0` right before every frame, every renewal of an address and of a fence;
        4. raises `AnnounceError` when the address cannot be raised, naming it and the remedy.

        The core opens the announcers of an address in the order the configuration lists them and leaves them in
        reverse.
        """
        ...


class Proxy(Protocol):
    """Listens and relays."""

    def serve(
        self, listener: Listener, report: Callable[[ListenerHealth], None]
    ) -> AbstractAsyncContextManager[Serving]:
        """Listen and relay while the body runs.

        The implementer
        1. enters when the socket listens, also when its address is not on the machine yet (IP_FREEBIND);
        2. leaves when nothing listens and nothing is relayed any more: open connections are reset, or drain for as
           long as `Serving.set_drain` said;
        3. raises `ProxyError` when the socket cannot be opened, naming address, port and, if known, the process that
           has it.
        """
        ...


class ConfigSource(Protocol):
    """Publishes the desired state."""

    async def run(self, feed: Feed) -> None:
        """Publish whole snapshots until cancelled; return when nothing will change again; raise to be restarted."""


class Agent(Protocol):
    """A task that runs for long."""

    async def run(self, report: Callable[[Health], None]) -> None:
        """Run until cancelled; raise to be restarted."""


class Observer(Protocol):
    """Receives the node's events."""

    def notify(self, event: Event) -> None:
        """Receive `event`. Must not block; the core logs and ignores its exceptions."""


class Check(Protocol):
    """Probes the health of a node or a backend."""

    async def probe(self, target: Target) -> CheckResult:
        """Probe once. Interval, timeout, rise and fall are the caller's.

        Return a result for any answer of the target, and for its silence; a bad result has a reason of one line. An
        exception counts as a failure, too, and the next probe comes after a growing pause. Ends at once when cancelled.
        """
        ...


@runtime_checkable
class SupportsPreparation(Protocol):
    """An announcer that gets ready for an address long before it has to announce it.

    It opens, builds and records in advance, so that this work costs nothing during a takeover.
    """

    def prepare(self, vip: VirtualIP) -> AbstractAsyncContextManager[Latest[Health] | None]:
        """Be ready to announce `vip` while the body runs; touches neither the wire nor the kernel for the address.

        Raise `AnnounceError` when it could not be announced here: another node that is ready is then preferred.
        To report trouble that comes and goes, such as a link without carrier, yield a cell and keep it up to date. It
        counts while this node does not hold the address.
        """
        ...


@runtime_checkable
class SupportsOptions(Protocol):
    """An announcer that applies the edited options of an address in place, so that the address stays up."""

    def change_options(self, vip: VirtualIP) -> bool:
        """Go on with `vip.options` for an address that is prepared or announced; return False to have it restarted."""
        ...


@runtime_checkable
class SupportsBatches(Protocol):
    """An announcer that raises and silences many addresses in one go.

    The core raises and silences every address in a batch with all that move at the same moment. Afterwards it enters
    `announce` to hold each address, and leaves it to take the address off. If an announcer of an address lacks these
    methods, an adapter stands for all of them, and leaves the raising and withdrawing to their `announce`.
    """

    async def raise_all(self, led: Sequence[tuple[VirtualIP, Tenure]]) -> Collection[str]:
        """Make prepared addresses reachable, each in its tenure; return the names of the raised addresses.

        An address that needs longer, or cannot be raised, is left out. It is passed once more in the same tenure, when
        the others are up, and may take its time then. `announce` deals with any address that is still left out, and
        says why. `silence_all` may be called meanwhile. If `announce` is not entered for an address by the end of its
        tenure, or of its preparation, the implementer withdraws it.
        """
        ...

    async def silence_all(self, tenures: Collection[Tenure]) -> bool:
        """Let no address of these tenures answer any more; return False if that cannot be promised.

        The election gives the groups to others then, before `announce` is left for each address.
        """
        ...


@runtime_checkable
class SupportsStandby(Protocol):
    """A proxy that gets a bound listener ready long before its address is raised here.

    It opens its resources in advance, so that they cost nothing during a takeover.
    """

    def stand_by(
        self, listener: Listener, report: Callable[[ListenerHealth], None]
    ) -> AbstractAsyncContextManager[Standby]:
        """Be ready to serve `listener` while the body runs; nothing listens before `Standby.listen`.

        `listener.tenure` is None, as there is none yet; its address is a virtual IP's. Raise `ProxyError` when it could
        not be served here: the node is then less fit for its group. Left like `Proxy.serve`, also while it listens.
        """
        ...


@runtime_checkable
class SupportsEdits(Protocol):
    """A `Serving` or `Standby` that takes changed keys while it runs. Any other listener is restarted for them."""

    def edit(self, listener: Listener) -> bool:
        """Go on as `listener`, which has the same protocol, address and port; return False to be restarted instead.

        Returns at once. No connection ends, none is refused, and the results of checks stay.
        """
        ...


@runtime_checkable
class SupportsQuickClose(Protocol):
    """A `Standby` that can listen again while it still resets the connections of its last tenure."""

    def stop_waiting(self) -> None:
        """Let the `close` for the last tenure return at once, whether it has begun or not. The resets go on.

        Without such a `close` this does nothing. The core calls it whenever the node begins to lead the group.
        """
        ...


@runtime_checkable
class SupportsStatus(Protocol):
    """A service that has a status of its own for `kubevip status`.

    kubevip reads the keys of `kubevip.status.ServiceDetail`, and from an election those of `ElectionRow`, too.
    """

    def status(self) -> Mapping[str, object]:
        """Return JSON-compatible values; called from the event loop, must be cheap."""
        ...


@runtime_checkable
class SupportsTakeover(Protocol):
    """An announcer that cannot fall silent at once when its process hangs: its addresses only expire in time."""

    @property
    def soonest_takeover_seconds(self) -> float:
        """How long after the last renewal no other node may take over; 0 where the kernel ends a tenure itself."""
        ...


@runtime_checkable
class SupportsSlowStart(Protocol):
    """An announcer or a proxy that may need seconds to start an address or a listener, and bounds that time itself.

    A holder is unfit for a group when an address or its listener has neither started nor failed after a few seconds.
    """

    @property
    def max_start_seconds(self) -> float:
        """How long a start may take; the core waits so much longer."""
        ...


@runtime_checkable
class SupportsRequests(Protocol):
    """A service that answers requests of the control socket (`kubevip raft add ...`).

    After `kubevip move` the core asks each such announcer "look" with {"group": NAME}. One that can see other nodes'
    addresses returns {NAME OF A VIRTUAL IP: whether another node answers for it}.

    The core logs each request of a client with its user and arguments, except "list" and "look", which change nothing.
    """

    async def request(self, verb: str, args: Mapping[str, object]) -> object:
        """Carry out `verb` and return JSON-compatible values; raise a KubevipError to refuse."""
        ...


@runtime_checkable
class SupportsPlacement(Protocol):
    """An election that can move a group to a node."""

    async def move(self, group: str, to: str) -> None:
        """Move `group` to node `to` and return when it is held there; raise an ElectionError to refuse.

        A node that is known to be unfit for the group is refused: it would give the group away again.
        """


@runtime_checkable
class SupportsRelief(Protocol):
    """An election that can place this node's groups elsewhere while they are still held here.

    So a graceful stop costs a client next to nothing: the next holder has decided, and asks, before the address goes
    here. An announcer may have the method, too: it learns of the stop before any election does.
    """

    async def relieve(self) -> None:
        """Place every group of this node elsewhere, and stand for no group that another node can hold.

        Return when this node holds no group any more, or no other node can take the rest or be asked to; within 4 s,
        or a millisecond for each group if that is more. Candidacies go on until they are cancelled: the remaining
        groups are withdrawn and released then.
        """


@runtime_checkable
class SupportsHandover(Protocol):
    """A service that the next version of kubevip goes on with, so that an upgrade is not noticed from outside.

    The control process becomes the next version by execve(2): nothing is withdrawn or released, and no task unwinds.
    The next version opens the service with `Host.handed_over`. An election, an announcer or a proxy that lacks this
    protocol prevents such an upgrade of its node.
    """

    def hand_over(self, seconds: float) -> AbstractAsyncContextManager[Callable[[], Handover]]:
        """Keep this service's leases, addresses or sockets for `seconds` without this process, while the body runs.

        Yields a function that returns the handover; the core calls it in the last moment before this process becomes
        another. If the upgrade fails, the body is left, and the service goes on as before. Raise a KubevipError to
        refuse. The function may raise BlockingIOError while the service is busy: it is called again, for a second at
        most.
        """
        ...


@runtime_checkable
class SupportsFitness(Protocol):
    """An election that learns every node's `Candidacy.fitness` and moves a group to the fittest by itself.

    A fitness of 0 means that the node is unfit, or can hold nothing of the group. From 1 to 49 it says how much the
    node serves, where 1 is no client; from 50 on it serves all. A group moves only to a node whose `min(fitness, 50)`
    is higher than the holder's. Without this protocol the core lets an unfit leader release and stand aside.
    """

    @property
    def follows_fitness(self) -> bool:
        """Always true."""
        ...


@runtime_checkable
class SupportsMarks(Protocol):
    """An election that distinguishes its nodes from the nodes of any other cluster, even one configured alike.

    Announcers put its marks into their frames, so that no node takes another cluster's address for one of its own
    group.
    """

    def marks(self, group: str) -> Sequence[str]:
        """Return the marks of the nodes that elect a holder for `group`, this node first.

        Each has a mark of its own, or all share one. No node of another cluster has any of them. Empty while they are
        not known. Called from the event loop for every announcement, must be cheap.
        """
        ...


@runtime_checkable
class SupportsReasons(Protocol):
    """An election that can say why it knows of no holder."""

    def why_nobody_leads(self, group: str) -> str:
        """Give the reason in a few words with numbers: "only 1 of 3 members is heard, 2 are needed".

        Empty when nothing is wrong as far as this node knows. This node may be no candidate for `group`.
        """
        ...


@runtime_checkable
class SupportsHistory(Protocol):
    """An observer that keeps the node's history. Other plugins read it by `Host.history`."""

    def history(self) -> Sequence[HistoryRow]:
        """Return the records, the newest last; called from the event loop, must be cheap."""
        ...


@runtime_checkable
class SupportsLoad(Protocol):
    """A source that can be read once, before anything runs: for start-up, `kubevip check` and `kubevip plan`."""

    def load(self) -> tuple[Desired, tuple[Problem, ...]]:
        """Return the first snapshot that `run` would publish, and warnings.

        :raises ConfigError: with all problems, when nothing would be published.
        """
        ...


ConfigT = TypeVar("ConfigT")  #: The configuration class of a provider.
ServiceT_co = TypeVar("ServiceT_co", covariant=True)  #: The service that a provider opens.


@frozen(kw_only=True)
class Provider(Generic[ConfigT, ServiceT_co]):
    """One offer of a plugin: a name, a configuration class, and how to open an instance.

    Make it a module-level constant: only then do type checkers compare `config` with `open`.
    """

    name: str
    """The name that users write: "raft", "arp", "tcp"; lower case letters, digits and dashes."""
    summary: str
    """One line for `kubevip plugins`."""
    config: type[ConfigT]
    """An attrs class; the section of an instance is structured into it. Field names are camelCase in files."""
    open: Callable[[ConfigT, Host], AbstractAsyncContextManager[ServiceT_co]]
    """Opens an instance for its lifetime: its transport, client, tables. Heavy libraries are imported inside."""
    options: type | None = None
    """The attrs class of its section within an item (`announce: [{bgp: {...}}]`), if it has one."""
    protocols: tuple[str, ...] = ()
    """Proxies: the load-balancer types that it serves ("tcp", "http")."""
    checks_backends: bool = False
    """Proxies: whether it runs `Listener.health_check` on backends; else a load balancer with one is refused."""
    passes_on: Callable[[LoadBalancer], bool] | None = None
    """Proxies: whether a load balancer takes no port, so that its own nodes can be its backends on the same port."""
    describe: Callable[[ConfigT, Outlook], Description] | None = None
    """Describes an instance's actions on this machine, for `kubevip check` and `kubevip plan`; touches nothing."""
    examine: Callable[[ConfigT, Outlook], Awaitable[Sequence[Finding]]] | None = None
    """Examines this machine and everything that an instance needs to reach, for `kubevip doctor`.

    It may ask the network, and measure; it leaves nothing behind, disturbs no daemon that runs, and has 15 s."""
    sockets: Callable[[ConfigT], Iterable[Socket]] | None = None
    """Returns the sockets of an instance, on any node; the core refuses a load balancer that needs one of them."""
    stays_open: Callable[[ConfigT], bool] | None = None
    """Elections, announcers: whether a configured instance is open even while unused, because its peers count on it."""
    is_on_by_default: bool = False
    """Observers: whether an instance with the default settings is open when the configuration has none."""
    is_exclusive: bool = True
    """Elections: False if a partition can leave two nodes leading one group; `plan` and `status` then say so."""
    has_many_holders: bool = False
    """Elections: whether every fit node leads a group at the same time, and knows nothing of the others (anycast)."""
    needs_one_holder: bool = False
    """Announcers: whether two holders would disturb each other; it is then refused in a group with many holders."""
    default: Callable[[Mapping[str, str]], Section | None] | None = None
    """Sources: makes a section of the environment, in place of a configuration file; returns None if it cannot.

    Called only when no file was named, the usual one is not there, and `--plugins` names the plugin. `KUBEVIP_PLUGINS`
    has the names of all loaded plugins.
    """
    variables: Mapping[str, str] = field(factory=dict[str, str])
    """Options of `kubevip run` that set a variable of the environment: {"--kubeconfig": "KUBECONFIG"}.

    Providers that share an option have to name the same variable.
    """
    claims: Callable[[ConfigT], str] | None = None
    """Names an instance's exclusive resource ("Lease kube-system/x"), "" for none; a second claim of it is refused."""
    foresee: Callable[[ConfigT], Desired] | None = None
    """Sources: returns the items that the source names for any input, for `kubevip check` and `plan`.

    These are its own elections and groups, and an item that stands for all of its kind. Their problems are placed in
    the source's section if they have no line. A virtual IP that is `incomplete` is shown as one whose address comes
    later.
    """
    problem_kinds: Mapping[str, str] = field(factory=dict[str, str])
    """The kinds of problem that an instance reports in `problem_details` of its status, and what each means."""
    cleanup: Callable[[str, Path], Sequence[str]] | None = None
    """`cleanup(instance, state_dir)` removes the leftovers of a dead process of that instance.

    Returns one line per thing removed ("address 192.0.2.1 from eth0"); raises a KubevipError when it may not.
    """


@frozen(kw_only=True)
class Command:
    """A subcommand of `kubevip`.

    `run` gets the parsed arguments and a client of the running daemon, and returns the exit status. `kubevip.cli` has
    the tools for a command that reads a configuration.
    """

    name: str
    summary: str
    configure: Callable[[argparse.ArgumentParser], None]
    run: Callable[[argparse.Namespace, Client], int]


# Any, because the configuration class is the plugin's own.
ElectionProvider = Provider[Any, Election]  #: A provider that opens an `Election`.
AnnouncerProvider = Provider[Any, Announcer]  #: A provider that opens an `Announcer`.
ProxyProvider = Provider[Any, Proxy]  #: A provider that opens a `Proxy`.
SourceProvider = Provider[Any, ConfigSource]  #: A provider that opens a `ConfigSource`.
AgentProvider = Provider[Any, Agent]  #: A provider that opens an `Agent`.
CheckProvider = Provider[Any, Check]  #: A provider that opens a `Check`.
ObserverProvider = Provider[Any, Observer]  #: A provider that opens an `Observer`.
AnyProvider = Provider[Any, Any]  #: A provider of any kind.
