"""The settings of the observer `cluster`."""

from __future__ import annotations

from pathlib import Path

from attrs import frozen

from kubevip import IPAddress, Port

PROVIDER = "cluster"
DEFAULT_PORT = Port(10010)
#: The default of the election `raft`, which is in another plugin.
DEFAULT_RAFT_PORT = Port(10000)
#: The file with the machine's role. `init` and `join` write it next to the configuration and the directory `pki`.
ROLE_NAME = "role"
#: The command that replaces the cluster's key on all members.
RENEW_COMMAND = "kubevip raft keys renew --ca"


@frozen(kw_only=True)
class MemberConfig:
    """A machine that this node may ask, and that may ask this node."""

    name: str
    """The node name of the machine, as in its certificate."""
    address: IPAddress
    """The machine's own IP address."""


@frozen(kw_only=True)
class ClusterConfig:
    """The observer `cluster` lets the members of a cluster ask each other, over mutual TLS.

    With this observer on every member, `kubevip status`, `kubevip history --all` and the status page show the whole
    cluster, and `kubevip drain NODE` works from any member. With VRRP, the observer also compares the members'
    configurations, and shares their drained and active backends. `kubevip init` and `kubevip join` configure it.
    """

    port: Port = DEFAULT_PORT
    """The TCP port on which every member listens, on up to 256 of its addresses, but on no IPv6 link-local address.
    `127.0.0.1:10010` stays free, because the containerd of k3s listens there.
    """
    pki: Path = Path("/etc/kubevip/pki")
    """The directory with this machine's `ca.crt`, `tls.crt` and `tls.key`, as for the election `raft`."""
    members: tuple[MemberConfig, ...] = ()
    """The members, if the election does not report them. The election `raft` reports its members, and a cluster that
    `kubevip init` has made needs no list either.
    """
    accept_apply: bool = False
    """If true, `kubevip edit` and `kubevip apply` on any member may replace this node's configuration and the files
    that it names. Root on any member can then run commands on this node, as hooks. The daemon needs permission to write
    to the directory of its configuration file. If you also set `caKey`, as `kubevip init` does, an edit of that file
    takes effect only by `kubevip apply`, `kubevip reload` or a restart.
    """
    ca_key: Path | None = None
    """The private key of the CA in `pki`. With this key, the node lets machines with a valid token join the cluster,
    and gives them the key. The node then also treats every certificate of that CA as a member's, unless
    `kubevip leave --lost` has removed its name.
    """
