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

A bound listener is a load balancer's socket on a virtual IP. The glossary of the manual defines the other terms.

The protocols are structural (`typing.Protocol`), so a plugin's class needs the right methods but no base class. Adding
a method to a protocol would break third-party plugins. Each new capability is therefore a separate, optional protocol
named `Supports...`, which the core detects with `isinstance`.

A service has one of two shapes. A service that keeps reporting to the core has a method `async def run(...)`. A service
that holds a resource, such as an address or a socket, does so in an async context manager. In both cases the core
starts the task that runs the service, cancels the task to stop the service, and restarts a service that has failed.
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
    """Decides which node leads a group of virtual IPs. The node that leads a group holds its addresses."""

    async def campaign(self, candidacy: Candidacy) -> None:
        """Make this node a candidate for `candidacy.group`, until the core cancels the call.

        An election alone does not prevent split brain. The announcer's fence prevents it.

        The election has these duties:
        1. It calls `candidacy.report`, from the event-loop thread, for each change of leadership and for each renewal
           of the lease.
        2. Within one process, it never uses the same `Leading.term` twice for a group. That also applies if the
           election's stored record of the group was deleted and created again.
        3. It gives `Leading.valid_until` on the clock of `anyio.current_time()`, and counts the lease from BEFORE it
           sent the request that renewed the lease. Between `valid_until` and the moment at which another node may take
           over, it leaves at least the time that withdrawing the addresses takes. An election that cannot know that
           moment sets `Provider.is_exclusive` to False.
        4. It retries after transient faults itself.
        5. It releases the lease only when the core cancels the call, or as `Candidacy.withdrawn` describes. After a
           cancellation it finishes the release within `candidacy.grace_seconds`, because the core cannot interrupt code
           that is shielded from cancellation. After an internal error it raises WITHOUT releasing the lease, because
           the addresses are still up.
        6. It never calls `candidacy.report` after `campaign` has returned.
        7. After a start, it waits until the longest possible lease has passed before it promises any node to support
           that node as the holder. A lease from before the start may be valid until then.

        For each group, the core runs at most one call of `campaign` at a time. Calls for different groups run
        concurrently. Before the core cancels a call, it stops all work that depends on this node leading the group.
        """


class Announcer(Protocol):
    """Makes an address reachable on this node."""

    def announce(
        self, vip: VirtualIP, tenure: Tenure, report: Callable[[Health], None]
    ) -> AbstractAsyncContextManager[None]:
        """Return a context manager that keeps `vip` reachable on this node until the core leaves the context.

        The announcer has these duties:
        1. Entering the context returns when the announcer has sent the first announcement. Leaving the context
           withdraws the address, even if the task is cancelled. The announcer itself limits the withdrawal to a short
           time. An announcer with `Provider.is_routed` may withdraw nothing, because the fence silences the address.
        2. If another program removes the address, the announcer restores it. The announcer passes the health of the
           address to `report`.
        3. Right before the announcer sends a frame, or renews an address or a fence, it checks that
           `tenure.remaining_seconds > 0`.
        4. If the announcer cannot assign the address, it raises `AnnounceError`. The message names the address and the
           remedy.

        If an address has several announcers, the core enters their contexts in the order in which the configuration
        lists the announcers. It leaves the contexts in reverse order.
        """
        ...


class Proxy(Protocol):
    """Listens for clients and relays their traffic to backends."""

    def serve(
        self, listener: Listener, report: Callable[[ListenerHealth], None]
    ) -> AbstractAsyncContextManager[Serving]:
        """Return a context manager that listens for clients and relays them until the core leaves the context.

        The proxy has these duties:
        1. Entering the context returns when the socket listens. That has to work even if the listener's address is not
           on the machine yet (IP_FREEBIND).
        2. Leaving the context returns when the socket no longer listens and no connection is relayed any more. The
           proxy resets the open connections, or first lets them continue for the time that `Serving.set_drain` has set.
        3. If the proxy cannot open the socket, it raises `ProxyError`. The message names the address, the port and, if
           known, the process that uses the port.
        """
        ...


class ConfigSource(Protocol):
    """Publishes the desired state: the virtual IPs, groups and load balancers that the node should run."""

    async def run(self, feed: Feed) -> None:
        """Pass the source's whole configuration to `feed.publish`, at the start and after each change.

        The method normally runs until the core cancels it. It may return if the configuration will never change again.
        If it raises an exception, the core restarts the source.
        """


class Agent(Protocol):
    """A long-running background task."""

    async def run(self, report: Callable[[Health], None]) -> None:
        """Do the agent's work until the core cancels the call. After an exception the core restarts the agent."""


class Observer(Protocol):
    """Receives the node's events."""

    def notify(self, event: Event) -> None:
        """Receive `event`. The method must not block. If it raises, the core logs the exception and continues."""


class Check(Protocol):
    """Probes the health of this node, for the `healthCheck` of a group."""

    async def probe(self, target: Target) -> CheckResult:
        """Probe `target` once. The caller handles the interval, the timeout, and the counts `rise` and `fall`.

        Return a `CheckResult` for any response of the target, and also if the target does not respond. Give a bad
        result a `reason` of one line. The probe must end at once when it is cancelled.

        If `probe` raises an exception, the core counts a failed probe, and pauses before the next probe. The pause
        grows with each further exception.
        """
        ...


@runtime_checkable
class SupportsPreparation(Protocol):
    """An announcer that gets ready for an address long before it has to announce it.

    The announcer opens its sockets, builds its frames and saves its records in advance, so that this work does not
    lengthen a failover.
    """

    def prepare(self, vip: VirtualIP) -> AbstractAsyncContextManager[Latest[Health] | None]:
        """Return a context manager that keeps the announcer ready to announce `vip`.

        The preparation must not draw the address's traffic to this node, or assign the address. It may ask others
        about the address.

        If the announcer could not announce the address on this node, raise `AnnounceError`. The election then prefers
        another node that is ready.

        To report a problem that comes and goes, such as a link without carrier, yield a `Latest[Health]` from the
        context manager and keep its value up to date. The core uses that value while this node does not hold the
        address.
        """
        ...


@runtime_checkable
class SupportsOutages(Protocol):
    """An announcer that watches the addresses of other nodes on the network, and so knows when an outage began.

    An election knows only when it last heard from a holder. The holder's addresses may have stopped answering long
    before that time, or after it. While an address is down, the announcer reports that in `Health.down_reason`.
    """

    def end_outage(self, vip: VirtualIP, presumed_start: float | None) -> float | None:
        """Return when `vip`, which has just come up on this node, had stopped answering; None if that is unknown.

        Return `presumed_start`, the election's estimate, unless your observations contradict it. Both times are on the
        clock of `anyio.current_time()`. The core calls this method each time the address comes up.
        """
        ...

    def has_answered(self, vip: VirtualIP, since: float) -> bool | None:
        """Return whether the node elected at the time `since` has answered for `vip`; None if you cannot find out.

        The core records a failover to another node only when this method no longer returns False for every address.
        """
        ...


@runtime_checkable
class SupportsOptions(Protocol):
    """An announcer that applies the edited options of an address without a restart, so that the address stays up."""

    def change_options(self, vip: VirtualIP) -> bool:
        """Apply the edited `vip.options` to an address that is prepared or announced.

        Return False if the announcer cannot apply the options while it runs. The core then restarts the address.
        """
        ...


@runtime_checkable
class SupportsBatches(Protocol):
    """An announcer that assigns ("raises") and silences many addresses in one batch.

    The core puts all addresses that move at the same moment into one batch. The two batch methods do not replace
    `Announcer.announce`:
    - When this node takes addresses over, the core calls `raise_all`. Then it enters the context of `announce` for each
      address, to hold the address.
    - When this node gives addresses up, the core calls `silence_all`. Then it leaves the context of `announce` for each
      address, to remove the address.

    An address can have several announcers. If one of them lacks the batch methods, the core uses no batches for that
    address, and calls only `announce` on each of its announcers.
    """

    async def raise_all(self, led: Sequence[tuple[VirtualIP, Tenure]]) -> Collection[str]:
        """Make prepared addresses reachable, and return the names of the virtual IPs that were assigned.

        `led` has each virtual IP with its tenure.

        If an address cannot be assigned, or would take so long that it delays the other addresses, skip the address and
        leave its name out of the result. The core then tries that address again, in up to two steps:
        - When the other addresses are up, the core calls `raise_all` a second time, with the skipped address and the
          same tenure. This second call may take longer than the first.
        - If the second call skips the address too, the core calls `announce`, which assigns the address or reports why
          it cannot.

        The core may call `silence_all` while `raise_all` is still running.

        After `raise_all` has assigned an address, and before the core enters `announce` for that address, two things
        may happen: the tenure may end, or the core may leave the context of `SupportsPreparation.prepare`. In either
        case there is no `announce` context that would remove the address, so the announcer has to withdraw the address
        by itself.
        """
        ...

    async def silence_all(self, tenures: Collection[Tenure]) -> bool:
        """Stop all addresses of these tenures from answering; return False if the announcer cannot guarantee that.

        When `silence_all` has returned True, the election may give the groups to other nodes at once. It does not wait
        until the core has left the context of `announce` for each address.
        """
        ...


@runtime_checkable
class SupportsStandby(Protocol):
    """A proxy that gets a listener on a virtual IP ready long before the address is assigned to this node.

    The proxy opens the listener's resources in advance, so that opening them does not lengthen a failover.
    """

    def stand_by(
        self, listener: Listener, report: Callable[[ListenerHealth], None]
    ) -> AbstractAsyncContextManager[Standby]:
        """Return a context manager that keeps the proxy ready to serve `listener`.

        The proxy must not listen before the core calls `Standby.listen`. `listener.address` is a virtual IP.
        `listener.tenure` is None, because the core passes the tenure to `Standby.listen` later.

        If the proxy would be unable to serve the listener when this node becomes the holder, raise `ProxyError`. The
        core then lowers this node's fitness for the group that contains the listener's address.

        The core may leave the context at any time, even while the proxy listens. The proxy then has to stop listening,
        and to reset or drain the open connections. As with `Proxy.serve`, leaving the context returns only when no
        connection is relayed any more.
        """
        ...


@runtime_checkable
class SupportsEdits(Protocol):
    """A `Serving` or `Standby` that applies an edit of its load balancer's configuration while it runs.

    If a listener lacks this protocol, the core restarts the listener to apply such an edit.
    """

    def edit(self, listener: Listener) -> bool:
        """Apply the settings of `listener`; return False to make the core restart the listener instead.

        `listener` has the same protocol, address and port as before. The method must return at once. The edit must not
        end or refuse any connection, and must keep the results of the backends' health checks.
        """
        ...


@runtime_checkable
class SupportsQuickClose(Protocol):
    """A `Standby` that can listen again while it is still resetting its old connections.

    The old connections are those of the last tenure.
    """

    def stop_waiting(self) -> None:
        """Make `Standby.close` return at once, instead of waiting until the old connections are reset.

        A node may lose a group and lead it again moments later, while `close` is still resetting the old connections.
        New clients should not have to wait for those resets, so the core calls `stop_waiting` whenever this node begins
        to lead the group.

        `stop_waiting` affects only the call of `close` that ends the previous tenure. That call may be running already,
        or may be still to come. The proxy continues to reset the old connections in the background. If there is no such
        call, `stop_waiting` does nothing.
        """
        ...


@runtime_checkable
class SupportsStatus(Protocol):
    """A service that has a status of its own for `kubevip status`.

    In the mapping that `status()` returns, kubevip reads the keys that `kubevip.status.ServiceDetail` lists. If the
    service is an election, kubevip also reads the keys that `kubevip.status.ElectionRow` lists.
    """

    def status(self) -> Mapping[str, object]:
        """Return the service's status as JSON-compatible values. The event loop calls this, so it must be cheap."""
        ...


@runtime_checkable
class SupportsTakeover(Protocol):
    """An announcer whose addresses keep answering for a while if kubevip hangs, so that a failover has to wait."""

    @property
    def soonest_takeover_seconds(self) -> float:
        """How long other nodes must wait, after the last renewal of this node's lease, before they take over.

        The value is 0 if the kernel itself silences the addresses when the lease expires.
        """
        ...


@runtime_checkable
class SupportsSlowStart(Protocol):
    """An announcer or a proxy that may need seconds to start an address or a listener, and limits that time itself.

    Normally the core waits a few seconds for an address or its listener to either start or fail. If neither happens,
    the core marks this node as unfit to hold the address's group. With this protocol, the core waits longer.
    """

    @property
    def max_start_seconds(self) -> float:
        """The longest time that a start may take. The core adds this time to its usual wait."""
        ...


@runtime_checkable
class SupportsRequests(Protocol):
    """A service that answers requests from the control socket, such as those of `kubevip raft add ...`.

    Two requests come from the core itself. After `kubevip move`, the core wants to know whether the new holder answers
    for the group's addresses. It therefore sends the verb "look", with the arguments `{"group": NAME, "since": TIME}`,
    to each announcer that has this protocol. `since` is when the move began, on the clock of `anyio.current_time()`,
    or None if the node had the group already. If your announcer can see this on the network, return a mapping from the
    name of each virtual IP to True (another node answers for the address) or False.

    If a move fails, the core sends "retry" with `{"group": NAME}` to the announcers of the target node. An announcer
    that reports a fault which only a holder can test may then overlook it for a while, and return True.

    The core logs each request of a client, with the client's user and the arguments. It does not log the verbs "list",
    "look" and "report", because they change nothing, or "retry". Nor does it log "exchange", by which the agents of the
    members copy their state, which may be secret (see `SupportsPeers`).
    """

    async def request(self, verb: str, args: Mapping[str, object]) -> object:
        """Carry out `verb` and return JSON-compatible values; raise a KubevipError to refuse."""
        ...


@runtime_checkable
class SupportsPlacement(Protocol):
    """An election that can move a group to a node."""

    async def move(self, group: str, to: str) -> None:
        """Move `group` to the node `to`, and return when that node holds the group.

        To refuse the move, raise an `ElectionError`. Refuse it if the node `to` is known to be unfit for the group,
        because an unfit node would give the group away again.
        """


@runtime_checkable
class SupportsRelief(Protocol):
    """An election that can transfer this node's groups to other nodes before this node withdraws its addresses.

    With this protocol, a graceful stop of kubevip causes almost no outage. By the time this node withdraws an address,
    the election has chosen the next holder, and that holder is waiting to take the address over.

    An announcer may also implement this protocol. For an announcer, a call of `relieve` is only a notice that this node
    is about to stop. The core calls `relieve` on the announcers first, and then on the elections.
    """

    async def relieve(self) -> None:
        """Transfer all groups of this node to other nodes, and stop competing for groups that another node can hold.

        Return when this node holds no group, or when no reachable node can take the remaining groups. The core waits at
        most 4 s for `relieve` to return. With more than 4,000 groups, the limit is one millisecond for each group
        instead. An election that needs longer says so in the optional attribute `relief_seconds`. The whole stop has to
        end within 10 s.

        The calls of `Election.campaign` keep running after `relieve` has returned, until the core cancels them. If this
        node still holds a group when the core ends the group's `campaign`, the core withdraws the group's addresses,
        and the election releases the lease.
        """


@runtime_checkable
class SupportsHandover(Protocol):
    """A service that can pass its state to the next version of kubevip, so that an upgrade causes no downtime.

    In such an upgrade, kubevip's control process replaces itself with the next version by execve(2). No address is
    withdrawn, no lease is released, and no task runs its cleanup code. The next version opens the service again, and
    passes it the saved state in `Host.handed_over`.

    If a node runs an election, an announcer or a proxy that lacks this protocol, kubevip cannot upgrade that node
    without downtime.
    """

    def hand_over(self, seconds: float) -> AbstractAsyncContextManager[Callable[[], Handover]]:
        """Return a context manager that prepares the service for an upgrade. To refuse, raise a `KubevipError`.

        Inside the context, the service's leases, addresses or sockets must be able to last for `seconds` without any
        help from this process.

        The context manager yields a function that returns the service's state as a `Handover`. The core calls that
        function right before execve(2). If the service is busy, the function may raise `BlockingIOError`, and the core
        then retries for at most a second.

        If the upgrade fails, the core leaves the context, and the service has to continue as before.
        """
        ...


@runtime_checkable
class SupportsFitness(Protocol):
    """An election that compares the `Candidacy.fitness` of all nodes, and moves a group to the fittest node by itself.

    The election moves a group only to a node whose `min(fitness, FitnessScale.SERVES_ALL)` is higher than that of the
    current holder.

    If an election lacks this protocol, the core handles an unfit leader itself. It makes the node release the lease and
    stay out of the election for a while.
    """

    @property
    def follows_fitness(self) -> bool:
        """Always true. The property exists so that the core can detect this protocol."""
        ...


@runtime_checkable
class SupportsMarks(Protocol):
    """An election that distinguishes its nodes from the nodes of any other cluster, even one configured alike.

    A mark is an identifier that announcers put into their frames. With marks, a node does not mistake another cluster's
    announcement for that of a peer.
    """

    def marks(self, group: str) -> Sequence[str]:
        """Return the marks (identifiers) of the nodes that elect a holder for `group`, this node's mark first.

        The election may give each node its own mark, or use one mark for all its nodes. In both cases the marks must
        differ from those of every other cluster, because announcers use the marks to recognize the frames of their own
        cluster. If the election does not know the marks yet, return an empty sequence.

        The event loop calls `marks` for every announcement of an address, so the method must be cheap.
        """
        ...


@runtime_checkable
class SupportsMembers(Protocol):
    """An election that knows its members, so that announcers can skip checks whose only purpose is a failover."""

    def is_alone(self, group: str) -> bool:
        """Return whether this node is the only member that could ever hold `group`.

        A member that is down still counts. Return False while the members are not known. The method must be cheap.
        """
        ...


@runtime_checkable
class SupportsReasons(Protocol):
    """An election that can explain why this node knows of no holder for a group."""

    def why_nobody_leads(self, group: str) -> str:
        """Return why `group` has no known holder, such as "only 1 of 3 members is reachable, and a quorum needs 2".

        Give the reason in a few words, with numbers. If this node knows of nothing that is wrong, return "". The core
        may also ask about a group for which this node is not a candidate.
        """
        ...


@runtime_checkable
class SupportsHistory(Protocol):
    """An observer that keeps the node's history. Other plugins read it by `Host.history`."""

    def history(self) -> Sequence[HistoryRow]:
        """Return the history's records, the newest last. The event loop calls this, so it must be cheap."""
        ...


@runtime_checkable
class SupportsPeers(Protocol):
    """An observer that can ask the cluster's other members, so that a command on any member covers all of them."""

    async def ask_peers(self, verb: str, args: Mapping[str, object], node: str | None) -> Mapping[str, object]:
        """Send a request to the member `node`, or with None to all other members. Return the answers by node name.

        An answer is JSON-compatible, or a `KubevipError` that says why the member gave none. With None, return within
        five seconds. These are the verbs:
        - "status": the result of `Host.status`.
        - "history": the records of `Host.history`, as JSON.
        - "report": the answer of the observer `args["observer"]` to that verb.
        - "exchange": the answer of the agent `args["agent"]` to that verb and to `args`, which hold at most 64 KiB.
          It is None if that agent does not run on the member.
        - "drain": the answer of the member's control socket to that verb.

        :raises KubevipError: when `node` is not a member.
        """
        ...


@runtime_checkable
class SupportsLoad(Protocol):
    """A source whose configuration can be read once, before anything runs.

    kubevip reads such a source when it starts, and for `kubevip check` and `kubevip plan`.
    """

    def load(self) -> tuple[Desired, tuple[Problem, ...]]:
        """Return the first configuration that `ConfigSource.run` would publish, and the warnings about it.

        :raises ConfigError: if the input is so faulty that `run` would publish nothing. The error has all problems.
        """
        ...


ConfigT = TypeVar("ConfigT")  #: The configuration class of a provider.
ServiceT_co = TypeVar("ServiceT_co", covariant=True)  #: The service that a provider opens.


@frozen(kw_only=True)
class Provider(Generic[ConfigT, ServiceT_co]):
    """Describes one service that a plugin offers: its name, its configuration class, and how to open an instance.

    A *service* is the object that does the plugin's work, such as an election or a proxy. For each section of the
    configuration that names this provider, the core calls `open` and gets one such object, which is called an
    *instance* of the provider. For example, a configuration with two raft clusters has two instances of "raft".

    Define each `Provider` as a module-level constant. Only then do type checkers verify that the first parameter of
    `open` has the type that `config` names.
    """

    name: str
    """The provider's name in the configuration, such as "raft" or "tcp": lower case letters, digits and dashes."""
    summary: str
    """One line that describes the provider in the output of `kubevip plugins`."""
    config: type[ConfigT]
    """The attrs class for the provider's settings.

    The core converts an instance's section of the configuration into an object of this class. Users write the field
    names in camelCase.
    """
    open: Callable[[ConfigT, Host], AbstractAsyncContextManager[ServiceT_co]]
    """`open(config, host)` returns a context manager that yields the service.

    The core stays in the context for as long as the instance is open, so the context manager is the place to set up and
    close the instance's connections, clients or tables. Import heavy libraries inside `open`, not at the top of the
    plugin's module.
    """
    options: type | None = None
    """The attrs class for the settings that a single virtual IP or load balancer can give this provider, if any.

    For example, a virtual IP gives such settings to the announcer "bgp" with `announce: [{bgp: {...}}]`.
    """
    protocols: tuple[str, ...] = ()
    """For a proxy: the values of a load balancer's `type` that the proxy serves, such as "tcp" or "http"."""
    checks_backends: bool = False
    """For a proxy: whether the proxy runs the health check `Listener.health_check` on the backends.

    If this is false, the core refuses a load balancer that uses this proxy and has a health check.
    """
    passes_on: Callable[[LoadBalancer], bool] | None = None
    """For a proxy: returns whether the proxy serves the given load balancer without binding its port.

    For example, a proxy that uses direct server return (DSR) only forwards packets, and does not bind the load
    balancer's port. Because that port stays free, a server on the nodes themselves can listen on it and be a backend of
    the load balancer.
    """
    describe: Callable[[ConfigT, Outlook], Description] | None = None
    """Returns what an instance would do on this machine, for `kubevip check` and `plan`. It must change nothing."""
    examine: Callable[[ConfigT, Outlook], Awaitable[Sequence[Finding]]] | None = None
    """Examines this machine and everything that an instance needs to reach, for `kubevip doctor`.

    The function may use the network and take measurements. It must leave nothing behind, must not disturb a running
    daemon, and must finish within 15 s.
    """
    sockets: Callable[[ConfigT], Iterable[Socket]] | None = None
    """Returns the sockets on which an instance listens, on any of the nodes.

    The core refuses a load balancer that needs one of these sockets.
    """
    stays_open: Callable[[ConfigT], bool] | None = None
    """For an election or announcer: returns whether a configured instance stays open even while nothing uses it.

    Return True if the instance's peers depend on it, as the other members of a raft cluster do.
    """
    review: Callable[[bytes, Path], Iterable[str]] | None = None
    """Returns warnings about a configuration file, even if the file does not configure this provider.

    `review` gets the file's content and the state directory, and may block. `kubevip check` prints the warnings, and
    the daemon logs them. Use it if the provider has state on this machine that a file must not ignore.
    """
    is_on_by_default: bool = False
    """For an observer: whether the core opens an instance with the default settings if the configuration has none."""
    is_exclusive: bool = True
    """For an election: False if a network partition can leave two nodes leading the same group.

    `kubevip plan` and `kubevip status` then point out that risk.
    """
    has_many_holders: bool = False
    """For an election: whether all fit nodes lead a group at the same time, unaware of each other (anycast)."""
    needs_one_holder: bool = False
    """For an announcer: whether two nodes that announce the same address would disturb each other.

    If this is true, the core refuses the announcer in a group whose election has `has_many_holders`.
    """
    is_routed: bool = False
    """For an announcer: whether it steers packets in a network where ARP moves no address, as a cloud's API does.

    The core sets `VirtualIP.is_routed` for the addresses of such an announcer. A failover counts as complete when
    `announce` has been entered, even if `raise_all` has returned earlier.
    """
    default: Callable[[Mapping[str, str]], Section | None] | None = None
    """For a source: builds the source's settings from environment variables, for a node without a configuration file.

    `default` gets the environment variables as a mapping, and returns None if they do not configure the source. In the
    mapping, `KUBEVIP_PLUGINS` has the names of the plugins that the user selected, separated by commas.

    The core calls `default` only if all three conditions are met:
    - The user named no configuration file.
    - The default configuration file does not exist.
    - `--plugins` names the source's plugin.
    """
    variables: Mapping[str, str] = field(factory=dict[str, str])
    """Options that the provider adds to `kubevip run`, each with the environment variable that the option sets.

    An example is `{"--kubeconfig": "KUBECONFIG"}`. If several providers add the same option, they have to name the same
    variable.
    """
    claims: Callable[[ConfigT], str] | None = None
    """Returns the name of a resource that an instance cannot share, such as "Lease kube-system/x"; "" for none.

    If two instances claim the same resource, the core refuses the second instance.
    """
    foresee: Callable[[ConfigT], Desired] | None = None
    """For a source: returns a forecast of the configuration that the source will publish, without reading its input.

    `kubevip check` and `kubevip plan` use the forecast to validate the source's settings. The forecast should have the
    elections and groups that the source always creates. If the source's virtual IPs and load balancers depend on its
    input, the forecast should also have one example virtual IP and one example load balancer.

    The core may find a problem in the `Desired` that `foresee` returns. If the problem has no line number of its own,
    the core reports it at the section of the configuration that configures the source.

    A source may know the name of a virtual IP but learn its address only later, as with DHCP. In the `Desired` that
    `foresee` returns, list such a virtual IP in the field `incomplete`. kubevip then shows that the virtual IP is
    waiting for its address.
    """
    problem_kinds: Mapping[str, str] = field(factory=dict[str, str])
    """Maps each kind of problem that an instance can report to an explanation of that kind.

    An instance reports its problems under the key `problem_details` of its status.
    """
    cleanup: Callable[[str, Path], Sequence[str]] | None = None
    """`cleanup(instance, state_dir)` removes what a dead kubevip daemon has left on this machine.

    `kubevip cleanup` calls the function with the daemon's name as `instance`, and with the daemon's state directory.
    Return one line for each thing that was removed, such as "address 192.0.2.1 from eth0". If the function is not
    permitted to remove something, raise a `KubevipError`.
    """


@frozen(kw_only=True)
class Command:
    """A subcommand that a plugin adds to `kubevip`.

    The function `run` gets the parsed arguments and a client for the running daemon, and returns the exit status. If
    your command has to read a configuration, use the helpers in `kubevip.cli`.
    """

    name: str
    summary: str
    configure: Callable[[argparse.ArgumentParser], None]
    run: Callable[[argparse.Namespace, Client], int]
    category: str = ""
    """The heading under which `kubevip --help` lists the command.

    The headings "get started", "configure", "troubleshoot" and "maintain a cluster" come first. Any other text makes a
    further heading. Commands without a category come last.
    """


# Any, because the configuration class is the plugin's own.
ElectionProvider = Provider[Any, Election]  #: A provider that opens an `Election`.
AnnouncerProvider = Provider[Any, Announcer]  #: A provider that opens an `Announcer`.
ProxyProvider = Provider[Any, Proxy]  #: A provider that opens a `Proxy`.
SourceProvider = Provider[Any, ConfigSource]  #: A provider that opens a `ConfigSource`.
AgentProvider = Provider[Any, Agent]  #: A provider that opens an `Agent`.
CheckProvider = Provider[Any, Check]  #: A provider that opens a `Check`.
ObserverProvider = Provider[Any, Observer]  #: A provider that opens an `Observer`.
AnyProvider = Provider[Any, Any]  #: A provider of any kind.
