"""Configuration of the raft election."""

from __future__ import annotations

import enum
from pathlib import Path
from typing import TYPE_CHECKING

from attrs import evolve, field, frozen

from kubevip import CertificateSource, Duration, IPAddress, MemberName, Port
from kubevip_election_raft._consensus.values.timing import DEFAULT, FAST, RELAXED, Timing

if TYPE_CHECKING:
    from kubevip_election_raft._consensus.values.entries import MemberRecord

#: The default port on which members listen.
DEFAULT_PORT = Port(10000)

#: The default directory of a member's certificates.
DEFAULT_PKI = Path("/etc/kubevip/pki")


def _check_name(_: object, __: object, value: str) -> None:
    if not value or len(value) > 253 or not value.isprintable() or " " in value:
        raise ValueError(f"expected a name without spaces, 1 to 253 characters, got {value!r}")


#: Each decision waits for a majority, so more voters make it slower and hardly safer.
MAX_VOTERS = 9


def _check_cluster(_: object, __: object, value: str) -> None:
    if not value or len(value) > 253 or not value.isprintable():
        raise ValueError(f"expected 1 to 253 characters that print, got {value[:80]!r}")


def _check_path(_: object, __: object, value: Path | None) -> None:
    if value is not None and not value.is_absolute():
        raise ValueError(f"expected an absolute path, got {value}")


def _check_max_voters(_: object, __: object, value: int) -> None:
    if value % 2 == 0 or not 1 <= value <= MAX_VOTERS:
        raise ValueError(f"expected an odd number from 1 to {MAX_VOTERS}, got {value}")


@frozen(kw_only=True)
class MemberConfig:
    """A machine that votes."""

    name: MemberName = field(validator=_check_name)
    """The value of `host.node_name` on that machine; unique."""
    address: IPAddress
    """Where it listens for the others and where its own connections come from; an address of its own, never a VIP."""
    port: Port | None = None
    """TCP port; default: the election's `port`."""
    witness: bool = False
    """Votes, so that two machines and a witness survive the loss of one; holds nothing, and leads only
    when nobody else does."""


class Profile(enum.Enum):
    """A tested pair of heartbeat and promise."""

    DEFAULT = "default"
    FAST = "fast"
    RELAXED = "relaxed"


@frozen(kw_only=True)
class TimingConfig:
    """A heartbeat and a promise that the operator chose."""

    heartbeat: Duration
    """The interval between the leader's heartbeats; at least 5 ms."""
    promise: Duration
    """The length of a voter's promise; at least 3 heartbeats, at most 60 s. A lost node is replaced after this time."""

    def __attrs_post_init__(self) -> None:
        self.timing  # noqa: B018  raises if the two values do not fit

    @property
    def timing(self) -> Timing:
        """The timing values that follow from the two."""
        return Timing(heartbeat_seconds=self.heartbeat, promise_seconds=self.promise)


_TIMINGS = {Profile.DEFAULT: DEFAULT, Profile.FAST: FAST, Profile.RELAXED: RELAXED}


@frozen(kw_only=True)
class RaftConfig:
    """A raft cluster: the machines that elect the holders. It is the same on all of them, except for `standFirst`."""

    members: tuple[MemberConfig, ...] = ()
    """The voters, 1 or at least 3; an odd number is best. This machine is the entry with its node name."""
    join: IPAddress | None = None
    """Instead of `members`: a virtual IP of the cluster. This machine asks there to be a member, and waits until its
    holder answers. It never bootstraps a cluster, unless it is the `first`."""
    first: bool = False
    """With `join`: bootstrap the cluster if this machine has no state and no member answers. Set on one machine."""
    address: IPAddress | None = None
    """With `join`: where this machine listens for the others; default: its address in the subnet of `join`."""
    ca_key: Path | None = field(default=None, validator=_check_path)
    """With `join`: a secret private key that all machines of the cluster have; on a Kubernetes control plane,
    /etc/kubernetes/pki/ca.key. Each machine derives its certificate from this key, so `pki` is not needed."""
    group_file: Path | None = field(default=None, validator=_check_path)
    """Instead of `members` and `join`: a file in which another program lists the nodes and names the shared key.
    In a Kubernetes cluster the agent `k8s-group` writes it."""
    max_voters: int = field(default=5, validator=_check_max_voters, metadata={"old_key": "mostVoters"})
    """With `join` or `groupFile`: the maximum number of voters, an odd number. Non-voters hold addresses, too.

    Three voters tolerate the loss of one, and five the loss of two. The leader's value applies.
    """
    cluster: str = field(default="default", validator=_check_cluster)
    """Name of the cluster; frames and state of a cluster of another name are refused."""
    port: Port = DEFAULT_PORT
    """TCP port of members that name none."""
    timing: Profile | TimingConfig = Profile.DEFAULT
    """default: heartbeat 50 ms, promise 180 ms. fast: 10, 45 ms; needs SCHED_FIFO. relaxed: 250, 1,200 ms, for Wi-Fi
    and SD cards. Or {heartbeat: 50ms, promise: 180ms}."""
    pki: Path | None = field(default=None, validator=_check_path)
    """The directory with this machine's ca.crt, tls.crt and tls.key; default: /etc/kubevip/pki. Members use TLS 1.3,
    and accept only certificates that a CA in ca.crt has signed. `kubevip raft keys` creates the files."""
    insecure: bool = False
    """Use plain TCP, without TLS: anybody who reaches the port from a member's address can vote."""
    stand_first: bool = False
    """Run for leader before the other members when the cluster starts. An existing leader is not affected."""

    def __attrs_post_init__(self) -> None:
        if self.insecure and self.pki is not None:
            raise ValueError("insecure: excludes pki; leave one of them out")
        if self.join is not None:
            self._check_join(self.join)
            return
        if self.group_file is not None:
            if self.members or self.insecure or self.pki or self.first or self.address or self.ca_key:
                raise ValueError("groupFile: excludes members, insecure, pki, first, address and caKey")
            return
        for key, value in (("first", self.first), ("address", self.address), ("caKey", self.ca_key)):
            if value:
                raise ValueError(f"{key}: belongs to a group that finds its members itself: also set join")
        self._check_members()

    def _check_join(self, join: IPAddress) -> None:
        if self.members or self.group_file:
            raise ValueError("join: excludes members and groupFile; leave one of them out")
        if self.insecure:
            raise ValueError("join: excludes insecure, because whoever reaches the port could become a member")
        if self.ca_key is not None and self.pki is not None:
            raise ValueError("caKey: excludes pki; leave one of them out")
        if self.address is not None and (self.address == join or self.address.version != join.version):
            raise ValueError(f"address: expected an own address of this machine, of the family of {join}")

    def _check_members(self) -> None:
        names = [member.name for member in self.members]
        if not names:
            raise ValueError(
                "members: at least one is needed, or join for a group that finds its members itself; without peers the "
                "election `single` does"
            )
        if len(names) == 2:
            raise ValueError(
                "members: two cannot fail over, because either alone is no majority: add a third member on any machine "
                "that the others reach; in the native format it may be a `witness: true`, which votes and holds "
                "nothing. The election `vrrp` needs only two, but a partition can leave it with two holders"
            )
        if all(member.witness for member in self.members):
            raise ValueError("members: all are witnesses, which hold nothing: at least one has to hold")
        twice = sorted({name for name in names if names.count(name) > 1})
        if twice:
            raise ValueError(f"members: {', '.join(twice)} is there more than once; names are unique")
        endpoints = [(member.address, self.port_of(member)) for member in self.members]
        twice = sorted({str(address) for address, port in endpoints if endpoints.count((address, port)) > 1})
        if twice:
            raise ValueError(f"members: {', '.join(twice)} is the address of more than one member")
        if len({member.address.version for member in self.members}) > 1:
            raise ValueError("members: addresses of all members are of one family, IPv4 or IPv6")

    def port_of(self, member: MemberConfig) -> Port:
        """Return the port that `member` listens on."""
        return self.port if member.port is None else member.port

    @property
    def records(self) -> tuple[MemberRecord, ...]:
        """The members as records of the log."""
        from kubevip_election_raft._consensus.values.entries import (
            MemberRecord,  # most commands read a configuration only
        )

        return tuple(
            MemberRecord(
                name=member.name, address=str(member.address), port=self.port_of(member), is_witness=member.witness
            )
            for member in self.members
        )

    def find_certificates(self) -> list[CertificateSource]:
        """Return the certificates that an operator has supplied. Those that a member makes itself never expire."""
        if self.insecure or self.ca_key or self.group_file or len(self.members) == 1:
            return []
        return [
            CertificateSource(file=self.pki_directory / "ca.crt", use="ca"),
            CertificateSource(file=self.pki_directory / "tls.crt", use="server"),
        ]

    @property
    def pki_directory(self) -> Path:
        """The directory with the keys of this machine."""
        return self.pki or DEFAULT_PKI

    @property
    def time_spans(self) -> Timing:
        """The timing values that `timing` stands for."""
        return _TIMINGS[self.timing] if isinstance(self.timing, Profile) else self.timing.timing


def is_live_change(old: RaftConfig, new: RaftConfig, node_name: str) -> bool:
    """Return whether a running member can apply `new`, because only the timing or other members' entries differ."""
    old_own, new_own = ([it for it in config.records if it.name == node_name] for config in (old, new))
    if old_own != new_own or bool(old.members) != bool(new.members):
        return False
    return evolve(old, members=new.members, timing=new.timing, stand_first=new.stand_first) == new
