"""Configuration of the raft election."""

from __future__ import annotations

import enum
from pathlib import Path
from typing import TYPE_CHECKING

from attrs import evolve, field, frozen

from kubevip import CertificateSource, Duration, IPAddress, MemberName, Port
from kubevip_election_raft._consensus.values.timing import FAST, QUICK, RELAXED, STEADY, Timing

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
        raise ValueError(f"expected 1 to 253 printable characters, got {value[:80]!r}")


def _check_path(_: object, __: object, value: Path | None) -> None:
    if value is not None and not value.is_absolute():
        raise ValueError(f"expected an absolute path, got {value}")


def _check_max_voters(_: object, __: object, value: int) -> None:
    if value % 2 == 0 or not 1 <= value <= MAX_VOTERS:
        raise ValueError(f"expected an odd number from 1 to {MAX_VOTERS}, got {value}")


@frozen(kw_only=True)
class MemberConfig:
    """A member is a machine that votes in the raft cluster."""

    name: MemberName = field(validator=_check_name)
    """The node name of the machine, which is normally its host name. The name must be unique."""
    address: IPAddress
    """The machine's own IP address, on which it listens for the other members and from which it connects to them. Never
    use a virtual IP. The addresses of the members must be all IPv4 or all IPv6.
    """
    port: Port | None = None
    """The TCP port on which this member listens. The default is the election's `port`."""
    witness: bool = False
    """If true, the member votes but never holds a virtual IP. Two machines and a witness keep their quorum when any one
    of the three fails. A witness becomes the raft leader only if no other member does.
    """


class Profile(enum.Enum):
    """A tested pair of heartbeat and promise."""

    STEADY = "steady"
    RELAXED = "relaxed"
    QUICK = "quick"
    FAST = "fast"
    DEFAULT = "default"  # another name of `quick`, and the only one that 0.7.0 reads


@frozen(kw_only=True)
class TimingConfig:
    """A heartbeat interval and a promise time of your own, instead of one of the presets."""

    heartbeat: Duration
    """The time between two heartbeats of the raft leader, at least `5ms`."""
    promise: Duration
    """How long the members wait before they replace a holder that has stopped responding. This time must be at least
    three times `heartbeat`, and at most `60s`. A shorter time gives faster failovers, but tolerates less delay on the
    network and on the nodes.
    """

    def __attrs_post_init__(self) -> None:
        self.timing  # noqa: B018  raises if the two values do not fit

    @property
    def timing(self) -> Timing:
        """The timing values that follow from the two."""
        # Generated files have the numbers of `steady`, because 0.5.0 refuses that name.
        if (round(self.heartbeat, 6), round(self.promise, 6)) == (STEADY.heartbeat_seconds, STEADY.promise_seconds):
            return STEADY
        return Timing(heartbeat_seconds=self.heartbeat, promise_seconds=self.promise)


_TIMINGS = {Profile.QUICK: QUICK, Profile.FAST: FAST, Profile.RELAXED: RELAXED, Profile.STEADY: STEADY}


@frozen(kw_only=True)
class RaftConfig:
    """With the election `raft`, the nodes elect the holders among themselves, and need no external service.

    A node holds a virtual IP only while a quorum, a majority of the voting members, supports it. This prevents a split
    brain.

    Set one of three keys to define which machines belong to the cluster. `members` lists the machines. `join` names a
    virtual IP at which new machines ask to be admitted. `groupFile` names a file in which another program lists the
    machines. Use the same settings on all machines, except for `first`, `address` and `standFirst`.
    """

    members: tuple[MemberConfig, ...] = ()
    """The machines that vote, with the same list on all of them. A machine finds its own entry by its node name. List
    one member, or three or more; an odd number is best. Two members are refused, because neither has a quorum without
    the other. For two machines, add a `witness` or use the election `vrrp`. This key is required unless you set `join`
    or `groupFile`.
    """
    join: IPAddress | None = None
    """A virtual IP of the cluster, instead of a list of `members`. This machine asks the holder of that address for
    admission as a member, and waits until the holder answers. This machine never starts a new cluster unless you set
    `first`. `join` cannot be combined with `insecure`.
    """
    first: bool = False
    """If true, this machine starts a new cluster when it has no saved raft state and no member answers at the `join`
    address. Set this key on one machine only. This key needs `join`.
    """
    address: IPAddress | None = None
    """The address on which this machine listens for the other members. The default is the machine's own address in the
    subnet of the `join` address. A machine without a subnet, as in some clouds, uses the source address of its route to
    `join`. This key needs `join`.
    """
    ca_key: Path | None = field(default=None, validator=_check_path)
    """The absolute path of a private key (PEM) that all machines of the cluster share, and that nobody else has. Each
    machine derives its own certificate from that private key, so the machine needs no files in `pki`. On a Kubernetes
    control plane you can use `/etc/kubernetes/pki/ca.key`. `caKey` needs `join`, and the extra `keys`.
    """
    role_file: Path | None = field(default=None, validator=_check_path)
    """The absolute path of a file with this machine's role, so that all machines can have the same configuration. The
    file has one word. `first` has the effect of the key `first`, `witness` makes a new member vote but never hold a
    virtual IP, and `member` does neither. A missing file counts as `member`. In a cloud, `kubevip init` writes `new`,
    which counts as `first`. This key needs `join`.
    """
    manifest: Path | None = field(default=None, validator=_check_path)
    """The absolute path of the static Pod's own manifest. If this file exists when kubevip starts and is gone when
    kubevip stops, the machine gives up its vote and leaves the cluster. If at least half of the other manifests in that
    directory are gone too, it keeps its vote, as after any other stop. `manifest` needs `join`.
    """
    group_file: Path | None = field(default=None, validator=_check_path)
    """The absolute path of a file in which another program lists the nodes, and names the private key with which the
    nodes authenticate each other. Use `groupFile` instead of `members` and `join`. In a Kubernetes cluster, the agent
    `k8s-group` writes this file. `groupFile` cannot be combined with `insecure` or `pki`.
    """
    max_voters: int = field(default=5, validator=_check_max_voters, metadata={"old_key": "mostVoters"})
    """The maximum number of voting members, an odd number from 1 to 9. Further machines become non-voting members,
    which can hold virtual IPs too. Three voters tolerate the loss of one, and five tolerate the loss of two. If the
    machines have different values, the raft leader's value applies. This key applies only with `join` or `groupFile`.
    """
    cluster: str = field(default="default", validator=_check_cluster)
    """The name of the raft cluster. A member refuses messages and saved state that carry another name. If the election
    lists `members` and the file has a top-level `cluster`, that name is the default instead.
    """
    port: Port = DEFAULT_PORT
    """The TCP port on which the members listen, unless a member has its own `port`."""
    timing: Profile | TimingConfig | None = None
    """How quickly a holder that stops responding is replaced. `steady` sends a heartbeat every 200 ms and replaces a
    holder after 2,900 ms, which suits virtual machines, small boards and busy networks. `relaxed` uses 250 ms and 1,200
    ms. `quick` uses 50 ms and 180 ms, for physical machines on a quiet wired network; `default` is another name for
    it. `fast` uses 10 ms and 45 ms, and is refused unless kubevip may use real-time scheduling and the kernel tick is 4
    ms or less. You can also give both times yourself: `{heartbeat: 200ms, promise: 2900ms}` is the same as `steady`.
    Without this key, the timing is `steady`, or `quick` if you set `groupFile` or `manifest`.
    """
    pki: Path | None = field(default=None, validator=_check_path)
    """The absolute path of the directory with this machine's `ca.crt`, `tls.crt` and `tls.key`. The default is
    `/etc/kubevip/pki`. Members connect with TLS 1.3, and accept only certificates that a CA in `ca.crt` has signed.
    `kubevip raft keys` creates the files.
    """
    insecure: bool = False
    """If true, the members use plain TCP and need no certificates. Anybody who can connect to the raft port from a
    member's IP address can then vote. The option `--insecure` has the same effect. This key cannot be combined with
    `pki`.
    """
    stand_first: bool = False
    """If true, this member runs for leader before the other members when the cluster starts. The member does not
    replace an existing leader. In the original format this key is called `startAsLeader`.
    """

    def __attrs_post_init__(self) -> None:
        if self.insecure and self.pki is not None:
            raise ValueError("insecure: excludes pki; leave one of them out")
        if self.join is not None:
            self._check_join(self.join)
            return
        if self.group_file is not None:
            if self.members or self.insecure or self.pki or self.first or self.address or self.ca_key:
                raise ValueError("groupFile: excludes members, insecure, pki, first, address and caKey")
            if self.role_file:
                raise ValueError("groupFile: excludes roleFile, because that file names the first machine")
            if self.manifest:
                raise ValueError("groupFile: excludes manifest, because the Nodes say which machines have left")
            return
        for key, value in (
            ("first", self.first),
            ("address", self.address),
            ("caKey", self.ca_key),
            ("roleFile", self.role_file),
            ("manifest", self.manifest),
        ):
            if value:
                raise ValueError(f"{key}: belongs to a cluster that finds its members itself: also set join")
        self._check_members()

    def _check_join(self, join: IPAddress) -> None:
        if self.members or self.group_file:
            raise ValueError("join: excludes members and groupFile; leave one of them out")
        if self.insecure:
            raise ValueError("join: excludes insecure, because whoever reaches the port could become a member")
        if self.ca_key is not None and self.pki is not None:
            raise ValueError("caKey: excludes pki; leave one of them out")
        if self.address is not None and (self.address == join or self.address.version != join.version):
            raise ValueError(f"address: expected an address of this machine, of the family of {join}")

    def _check_members(self) -> None:
        names = [member.name for member in self.members]
        if not names:
            raise ValueError(
                "members: at least one is needed, or join for a cluster that finds its members itself; for one "
                "machine, use the election `single`"
            )
        if len(names) == 2:
            raise ValueError(
                "members: two cannot fail over, because neither has a quorum alone: add a third member on any "
                "machine that the others reach; in the native format it may be a `witness: true`, which votes and "
                "holds nothing. The election `vrrp` needs only two, but a network partition can cause split brain"
            )
        if all(member.witness for member in self.members):
            raise ValueError("members: all are witnesses, which hold nothing: at least one has to hold")
        twice = sorted({name for name in names if names.count(name) > 1})
        if twice:
            raise ValueError(f"members: {', '.join(twice)} is listed more than once; names must be unique")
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
    def is_from_init(self) -> bool:
        """Whether `kubevip init` has written this section, so that remedies name the commands of such a cluster."""
        return self.role_file is not None and self.pki is not None

    @property
    def pki_directory(self) -> Path:
        """The directory with the keys of this machine."""
        return self.pki or DEFAULT_PKI

    @property
    def chosen_timing(self) -> Profile | TimingConfig:
        """The timing that applies, whether `timing` names it or not. It is never `Profile.DEFAULT`."""
        if self.timing is None:
            # With `steady`, a Kubernetes cluster of two nodes would need much longer to recover from a crash.
            return Profile.QUICK if self.group_file or self.manifest else Profile.STEADY
        return Profile.QUICK if self.timing is Profile.DEFAULT else self.timing

    @property
    def time_spans(self) -> Timing:
        """The timing values that `timing` stands for."""
        chosen = self.chosen_timing
        return _TIMINGS[chosen] if isinstance(chosen, Profile) else chosen.timing


def is_live_change(old: RaftConfig, new: RaftConfig, node_name: str) -> bool:
    """Return whether a running member can apply `new`, because only the timing or other members' entries differ."""
    old_own, new_own = ([it for it in config.records if it.name == node_name] for config in (old, new))
    if old_own != new_own or bool(old.members) != bool(new.members):
        return False
    return evolve(old, members=new.members, timing=new.timing, stand_first=new.stand_first) == new
