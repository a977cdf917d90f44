"""The objects by which a plugin tells `kubevip check`, `plan` and `doctor` what it would do, without doing it.

A provider is one thing that a plugin offers, such as the election "raft". The command passes it the facts about this
machine (`Outlook`). The provider answers with a `Description`, for example that it needs a port open in the firewall
(`Opening`). For `kubevip doctor` it also examines the machine, and returns a `Finding` for each fact.
"""

from __future__ import annotations

from typing import TYPE_CHECKING, Literal

from attrs import Factory, field, frozen

from kubevip._contract.machine import Machine
from kubevip._contract.places import Place, Problem, Severity
from kubevip.errors import KubevipError

if TYPE_CHECKING:
    from collections.abc import Callable, Mapping
    from pathlib import Path as FilePath

    from kubevip._contract.desired import LoadBalancer, VirtualIP
    from kubevip._contract.scalars import IPAddress, Port


@frozen(kw_only=True, eq=False)
class Outlook:
    """The facts about this machine and its configuration that a provider needs to describe what it would do.

    `kubevip check`, `plan` and `doctor` pass an `Outlook` to `Provider.describe` and `Provider.examine`.
    """

    node_name: str
    instance: str
    machine: Machine
    allow_insecure: bool = False
    vips: tuple[VirtualIP, ...] = ()
    """The virtual IPs for which the provider should describe its actions. An agent gets all of them."""
    load_balancers: tuple[LoadBalancer, ...] = ()
    """The load balancers for which the provider should describe its actions. An agent gets all of them."""
    devices: Mapping[str, str] = field(factory=dict[str, str])
    """Maps the name of each virtual IP to the interface that the address would use on this machine, if there is one."""
    state_dir: FilePath | None = None
    """The daemon's state directory. It may be missing or unreadable, and a running daemon may be using it."""
    status: Mapping[str, object] | None = None
    """The status of the running daemon, for `Provider.examine`; None if no daemon runs."""
    groups_with_many_holders: frozenset[str] = frozenset()
    elections: Mapping[str, tuple[str, object]] = field(factory=dict[str, tuple[str, object]])
    """Maps the name of each group to the provider's name and the configuration of its election. Only agents get it."""
    observers: Mapping[str, object] = field(factory=dict[str, object])
    """Maps the provider's name of each configured observer to its configuration. Only agents get it."""
    asker: Literal["daemon", "node", "elsewhere"] = "node"
    """The kind of process that calls the provider.

    - "daemon": the daemon itself.
    - "node": a command that runs on this node.
    - "elsewhere": a command that runs on a machine that is not a node.
    """

    def severity_of(self, error: Exception) -> Severity:
        """Return the severity to report if reading a file that the configuration names has failed with `error`.

        For a file that cannot be read, the result is normally `Severity.ERROR`. It is `Severity.WARNING` in the
        following two cases, because the daemon might still be able to read the file:
        - A command was denied permission to read the file. The daemon may have more permissions.
        - A command runs on a machine that is not a node.
        """
        is_forbidden = isinstance(error, PermissionError) and self.asker != "daemon"
        return Severity.WARNING if is_forbidden or self.asker == "elsewhere" else Severity.ERROR

    def try_file(self, key: str, path: FilePath | None, read: Callable[[FilePath], object]) -> tuple[Problem, ...]:
        """Test whether a file can be read, by calling `read(path)`; return a `Problem` if that call fails.

        `key` is the configuration key, in the provider's own section, whose value is `path`. The returned `Problem`
        points to that key. If `path` is None or `read(path)` succeeds, the result is an empty tuple.
        """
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

    `fact` names the examined object and its state, such as "a sync of /var/lib/kubevip takes 2 ms". If that state is
    bad, `consequence` says what effect it has, and `remedy` says how to fix it. If the state is good, leave
    `consequence` and `remedy` empty.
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
    """Incoming packets that this machine's firewall has to allow. `kubevip doctor` and `plan` check that it does."""

    purpose: str
    """The part of kubevip that receives the packets, such as "load balancer 'web'"."""
    protocol: str = "tcp"
    """The protocol of the packets: "tcp", "udp" or "vrrp". VRRP has no port."""
    port: int = 0
    sources: tuple[IPAddress, ...] = ()
    """The addresses that send the packets. Empty means any sender."""
    destinations: tuple[IPAddress, ...] = ()
    """The addresses to which the packets are sent. Empty means any address of this machine."""
    device: str = ""
    """The interface on which the packets arrive. Empty means the interface of the destination address."""
    is_translated: bool = False
    """Whether a NAT rule has changed the destination of the packets (DNAT)."""
    senders: str = ""
    """The name of the senders, such as "Prometheus". If the name is empty, `kubevip plan` shows the `sources`."""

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
    """Describes what a provider would do with its configuration. `Provider.describe` returns a `Description`."""

    lines: tuple[str, ...] = ()
    """The lines that `kubevip plan` shows for the provider."""
    problems: tuple[Problem, ...] = ()
    """The problems that the provider has found. Give each `Place.path` relative to the provider's own section."""
    holds_nothing: bool = False
    """For an election: whether this node only votes, and never holds a group."""
    cannot_hold: tuple[str, ...] = ()
    """For an announcer: the names of the virtual IPs that it cannot announce on this machine at present."""
    openings: tuple[Opening, ...] = ()
    """The incoming packets that the firewall has to allow."""
    firewall: tuple[str, ...] = Factory(_describe_openings, takes_self=True)
    """The lines about ports that `kubevip plan` shows.

    By default there is one line for each of the `openings`. Set `firewall` to say more, for example about outgoing
    connections.
    """
