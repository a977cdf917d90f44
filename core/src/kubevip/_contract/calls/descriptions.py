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
