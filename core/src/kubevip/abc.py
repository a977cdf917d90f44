"""The protocols that plugins implement, with the duties of both sides.

A plugin offers each of its services as a `Provider`. The core opens one instance of the service for each section of the
configuration that names the provider. There are seven kinds of service:
- an `Election` decides which node holds a group of virtual IPs;
- an `Announcer` makes the network send a virtual IP's traffic to this node;
- a `Proxy` relays the traffic of a load balancer;
- a `ConfigSource` publishes configuration;
- an `Agent` runs in the background;
- a `Check` probes health;
- an `Observer` receives events.

A tenure is one unbroken period in which this node holds a group. Fitness is a number from 0 to 100 that says how much
of a group a node could serve. A bound listener is a load balancer's socket on a virtual IP.

The protocols are structural, so a plugin inherits nothing. Adding a method would break third-party plugins, so each new
capability is a separate optional protocol (`Supports...`), which the core detects with `isinstance`. Services have two
shapes: a service that reports has `async def run(...)`, and a service that holds a resource is an async context
manager. The core owns all tasks and cancel scopes, and restarts failed services.
"""

from __future__ import annotations

from typing import TYPE_CHECKING, Any, Generic, Protocol, TypeVar, runtime_checkable

from attrs import field, frozen

if TYPE_CHECKING:
    import argparse
    from collections.abc import Awaitable, Callable, Collection, Iterable, Mapping, Sequence
    from contextlib import AbstractAsyncContextManager
    from pathlib import Path

    from kubevip._contract.calls.descriptions import Description, Finding, Outlook, Socket
    from kubevip._contract.calls.events import Event
    from kubevip._contract.calls.feed import Feed
    from kubevip._contract.calls.host import Handover, Host
    from kubevip._contract.calls.listeners import Listener, Serving, Standby
    from kubevip._contract.calls.probes import CheckResult, Target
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
        """Make this node a candidate for `candidacy.group` until cancelled.

        The election alone does not prevent split brain. The announcer's fence does: it makes the kernel silence an
        address when the lease has expired.

        The implementer
        1. reports each change and each renewal, from the event-loop thread;
        2. never repeats a term for a group within this process, even if its record was deleted and created again;
        3. gives `valid_until` in `anyio.current_time()`, measured from BEFORE the request that renewed it was sent,
           and before the moment at which another node may take over by at least the time that a withdrawal takes
           (or says by `Provider.is_exclusive` that it cannot know that moment);
        4. retries transient faults itself;
        5. releases the lease only when cancelled, within `candidacy.grace_seconds` (the core cannot interrupt a
           shielded release); after an internal error it raises WITHOUT releasing, because the address is still up;
        6. never reports after returning;
        7. promises nothing to any node after a start, until the longest possible lease has passed.

        The core makes at most one call at a time for each group, and calls for different groups run concurrently. It
        cancels the call only after all work that depends on the reported leadership has stopped.
        """


class Announcer(Protocol):
    """Makes an address reachable on this node."""

    def announce(
        self, vip: VirtualIP, tenure: Tenure, report: Callable[[Health], None]
    ) -> AbstractAsyncContextManager[None]:
        """Keep `vip` reachable here while the body runs.

        The implementer
        1. enters when it has sent the first announcement, and withdraws the address on exit, even when cancelled,
           within a short grace period of its own;
        2. restores the address when another program removes it, and reports its health;
        3. checks `tenure.remaining_seconds > 0` right before it sends a frame, or renews an address or a fence;
        4. raises `AnnounceError` when it cannot assign the address; the message names the address and the remedy.

        The core opens the announcers of an address in the order the configuration lists them and leaves them in
        reverse.
        """
        ...


class Proxy(Protocol):
    """Listens for clients and relays their traffic to backends."""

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
    """A long-running background task."""

    async def run(self, report: Callable[[Health], None]) -> None:
        """Run until cancelled; raise to be restarted."""


class Observer(Protocol):
    """Receives the node's events."""

    def notify(self, event: Event) -> None:
        """Receive `event`. Must not block; the core logs and ignores its exceptions."""


class Check(Protocol):
    """Probes the health of a node or a backend."""

    async def probe(self, target: Target) -> CheckResult:
        """Probe once. The caller handles interval, timeout, rise and fall.

        Return a result for any response of the target, and also if the target does not respond. A bad result has a
        reason of one line. An exception counts as a failure, too, and the next probe follows after a growing pause. The
        probe must end at once when it is cancelled.
        """
        ...


@runtime_checkable
class SupportsPreparation(Protocol):
    """An announcer that gets ready for an address long before it has to announce it.

    The announcer opens its sockets, builds its frames and saves its records in advance, so that this work does not
    lengthen a failover.
    """

    def prepare(self, vip: VirtualIP) -> AbstractAsyncContextManager[Latest[Health] | None]:
        """Be ready to announce `vip` while the body runs; touches neither the wire nor the kernel for the address.

        Raise `AnnounceError` when it could not be announced here: another node that is ready is then preferred.
        To report a problem that comes and goes, such as a link without carrier, yield a cell and keep it up to date. It
        counts while this node does not hold the address.
        """
        ...


@runtime_checkable
class SupportsOptions(Protocol):
    """An announcer that applies the edited options of an address without a restart, so that the address stays up."""

    def change_options(self, vip: VirtualIP) -> bool:
        """Apply `vip.options` to an address that is prepared or announced; return False to request a restart."""
        ...


@runtime_checkable
class SupportsBatches(Protocol):
    """An announcer that assigns ("raises") and silences many addresses in one batch.

    The core puts all addresses that move at the same moment into one batch. After `raise_all` it enters `announce` to
    hold each address, and after `silence_all` it leaves `announce` to remove the address. If any announcer of an
    address lacks these methods, the core uses only `announce` of all announcers for that address.
    """

    async def raise_all(self, led: Sequence[tuple[VirtualIP, Tenure]]) -> Collection[str]:
        """Make prepared addresses reachable, each in its tenure; return the names of the assigned addresses.

        Leave out an address that needs longer, or cannot be assigned. The core passes that address once more in the
        same tenure, when the other addresses are up, and the second call may take longer. If the address is left out
        again, `announce` handles it and reports the reason. `silence_all` may be called while this method runs. If the
        core has not entered `announce` for an address when its tenure or its preparation ends, the implementer
        withdraws the address.
        """
        ...

    async def silence_all(self, tenures: Collection[Tenure]) -> bool:
        """Stop all addresses of these tenures from answering; return False if that cannot be guaranteed.

        After this call the election gives the groups to other nodes, before the core leaves `announce` for each
        address.
        """
        ...


@runtime_checkable
class SupportsStandby(Protocol):
    """A proxy that gets a bound listener ready long before its address is assigned here.

    It opens its resources in advance, so that they cost nothing during a failover.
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
    """A `Serving` or `Standby` that applies configuration changes while it runs. Other listeners are restarted."""

    def edit(self, listener: Listener) -> bool:
        """Apply `listener`, which has the same protocol, address and port; return False to request a restart.

        Returns at once. No connection ends, none is refused, and the results of checks stay.
        """
        ...


@runtime_checkable
class SupportsQuickClose(Protocol):
    """A `Standby` that can listen again while it still resets the connections of its last tenure."""

    def stop_waiting(self) -> None:
        """Let the `close` for the last tenure return at once, whether it has begun or not. The resets continue.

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
    """An announcer whose addresses keep answering for a while when its process hangs, until they expire."""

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
    """A service that answers requests from the control socket (`kubevip raft add ...`).

    After `kubevip move` the core sends the request "look" with {"group": NAME} to each announcer with this protocol. An
    announcer that can see other nodes' addresses returns {NAME OF A VIRTUAL IP: whether another node answers for it}.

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
    """An election that can transfer this node's groups to other nodes before this node withdraws its addresses.

    A graceful stop then causes almost no outage, because the next holder is chosen and waiting before the address is
    withdrawn here. An announcer may have the method, too: the core calls it before it calls any election.
    """

    async def relieve(self) -> None:
        """Transfer all groups of this node, and stop competing for groups that another node can hold.

        Return when this node holds no group, or when no reachable node can take the remaining groups. The limit is 4 s,
        or one millisecond for each group if that is more. The candidacies continue until they are cancelled, and the
        remaining groups are withdrawn and released then.
        """


@runtime_checkable
class SupportsHandover(Protocol):
    """A service that can pass its state to the next version of kubevip, so that an upgrade causes no downtime.

    The control process becomes the next version by execve(2): nothing is withdrawn or released, and no task unwinds.
    The next version opens the service with `Host.handed_over`. An election, an announcer or a proxy that lacks this
    protocol prevents such an upgrade of its node.
    """

    def hand_over(self, seconds: float) -> AbstractAsyncContextManager[Callable[[], Handover]]:
        """Keep this service's leases, addresses or sockets for `seconds` without this process, while the body runs.

        Yields a function that returns the handover; the core calls it right before execve(2). If the upgrade fails, the
        body is left, and the service continues as before. Raise a KubevipError to refuse the upgrade. The function may
        raise BlockingIOError while the service is busy; the core then retries for at most a second.
        """
        ...


@runtime_checkable
class SupportsFitness(Protocol):
    """An election that learns every node's `Candidacy.fitness` and moves a group to the fittest by itself.

    A fitness of 0 means that the node is unfit, or can hold no address of the group. A value from 1 to 49 says how many
    clients the node can serve, where 1 means none. From 50 on the node serves all clients. A group moves only to a node
    whose `min(fitness, 50)` is higher than the holder's. Without this protocol the core makes an unfit leader release
    the lease and stay out of the election for a while.
    """

    @property
    def follows_fitness(self) -> bool:
        """Always true."""
        ...


@runtime_checkable
class SupportsMarks(Protocol):
    """An election that distinguishes its nodes from the nodes of any other cluster, even one configured alike.

    A mark is an identifier that announcers put into their frames. With marks, a node does not mistake another cluster's
    announcement for that of a peer.
    """

    def marks(self, group: str) -> Sequence[str]:
        """Return the marks of the nodes that elect a holder for `group`, this node first.

        Either each node has its own mark, or all nodes share one. No node of another cluster has any of these marks.
        Return an empty sequence while they are unknown. The event loop calls this for every announcement, so it must be
        cheap.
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
    """Describes one service that a plugin offers: its name, its configuration class, and how to open an instance.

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
    """Proxies: whether a load balancer binds no port, so that the nodes can be its backends on the same port."""
    describe: Callable[[ConfigT, Outlook], Description] | None = None
    """Describes an instance's actions on this machine, for `kubevip check` and `kubevip plan`; touches nothing."""
    examine: Callable[[ConfigT, Outlook], Awaitable[Sequence[Finding]]] | None = None
    """Examines this machine and everything that an instance needs to reach, for `kubevip doctor`.

    It may use the network and take measurements. It must leave nothing behind, must not disturb a running daemon, and
    has 15 s.
    """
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
    """Sources: builds a section from environment variables if there is no file; returns None if it cannot.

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
    """Sources: predicts the items that the source publishes for any input, for `kubevip check` and `plan`.

    These are the source's own elections and groups, and one example item of each kind. A problem of such an item is
    reported at the source's section if it has no line number. A virtual IP that is `incomplete` is shown as waiting for
    its address.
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
