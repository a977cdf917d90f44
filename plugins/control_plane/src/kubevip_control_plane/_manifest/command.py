"""`kubevip manifest KIND` prints YAML that runs kubevip in Kubernetes, for kubectl or for the static Pod directory.

`configure` defines the options of each kind, `read_options` validates them, and `run` prints the objects. The command
contacts no server. Installers that were written for kube-vip, the program that kubevip replaces, call this command with
kube-vip's flags; such a call is passed on to `kubevip manager --manifest`.
"""

from __future__ import annotations

import argparse
import os
import sys
from collections.abc import Callable, Mapping
from ipaddress import ip_address, ip_interface, ip_network
from typing import TYPE_CHECKING, Any, NoReturn

from kubevip_control_plane._installers import INSTALLERS, TALOS
from kubevip_control_plane._manifest.cloud import add_cloud_options, read_cloud
from kubevip_control_plane._manifest.parts import INSTANCES, NAMESPACE_LEASE
from kubevip_control_plane._manifest.pools import Network, read_pool
from kubevip_control_plane._manifest.routing import add_options, read_routing
from kubevip_control_plane._manifest.wanted import (
    API_PORT,
    BALANCES,
    DEFAULT_IMAGE,
    METRICS,
    SERVICES_METRICS,
    TIMINGS,
    ElectionKind,
    ManifestOptions,
)

if TYPE_CHECKING:
    from collections.abc import Iterable, Sequence

    from kubevip import IPAddress
    from kubevip.control import Client

USAGE_STATUS = 2
_KUBE_VIP_HELP = (
    "With a flag of kube-vip, such as --controlplane or --arp, this command takes kube-vip's flags instead of these "
    "options: see `kubevip manager --help`."
)

_PURPOSES: Mapping[str, str] = {
    "pod": "print a static Pod for a control plane node; the Pod starts without an API server",
    "daemonset": "print a DaemonSet for the control plane nodes, or with --services for Services on all nodes",
    "deployment": "print a Deployment that serves the addresses listed in the ConfigMap of one namespace",
    "per-namespace": "print the cloud provider, the DaemonSet starboard, and a Deployment for each pool's namespace",
    "rbac": "print a service account with the permissions for a kubevip that runs outside the cluster",
}

#: The default election of each kind of manifest.
_DEFAULT_ELECTIONS: Mapping[str, ElectionKind] = {
    "pod": ElectionKind.RAFT,
    "daemonset": ElectionKind.RAFT,
    "deployment": ElectionKind.K8S,
    "per-namespace": ElectionKind.K8S,
    "rbac": ElectionKind.K8S,
}
#: Every kube-vip manifest needs one of these flags and this command has none of them, so they identify kube-vip's
#: syntax.
_KUBE_VIP_FLAGS = ("--controlplane", "--arp", "--bgp", "--table", "--wireguard", "--inCluster", "--leaderElection")


def configure(parser: argparse.ArgumentParser) -> None:
    """Add the kinds of manifest and their options."""
    kinds = parser.add_subparsers(dest="kind", required=True, metavar="KIND", parser_class=KindParser)
    for kind, purpose in _PURPOSES.items():
        kind_parser = kinds.add_parser(kind, help=purpose, description=f"{purpose[0].upper()}{purpose[1:]}.")
        _add_common(kind_parser, kind)
        if kind == "rbac":
            _add_policy(kind_parser)
        elif kind == "deployment":
            _add_deployment(kind_parser)
        elif kind == "per-namespace":
            _add_pools(kind_parser)
            _add_replicas(kind_parser, default=2)
            _add_interface(kind_parser)
        else:
            _add_metrics(kind_parser)
            _add_cluster(kind_parser)
            add_options(kind_parser, is_static=kind == "pod")
            add_cloud_options(kind_parser, is_static=kind == "pod")
            kind_parser.epilog = _KUBE_VIP_HELP
        if kind == "pod":
            _add_static_pod(kind_parser)
        if kind == "daemonset":
            _add_daemonset(kind_parser)
        if kind in ("deployment", "per-namespace"):
            _add_port_filter(kind_parser)


def _add_port_filter(parser: argparse.ArgumentParser, condition: str = "") -> None:
    parser.add_argument(
        "--only-service-ports",
        action=argparse.BooleanOptionalAction,
        help=(
            f"{condition}accept only a Service's own ports at its address, so that the node's servers, such as sshd, "
            "do not answer there (default: on)"
        ),
    )


def _add_deployment(parser: argparse.ArgumentParser) -> None:
    parser.add_argument(
        "--configmap",
        metavar="NAME",
        default="plndr",
        help="the ConfigMap that lists the addresses to serve (default: plndr)",
    )
    _add_replicas(parser, default=3)
    _add_interface(parser)


def _add_replicas(parser: argparse.ArgumentParser, *, default: int) -> None:
    parser.add_argument(
        "--replicas",
        metavar="N",
        type=int,
        default=default,
        help=(
            "the number of Pods of a Deployment; at most the number of nodes, because each Pod needs its own node "
            f"and a pending Pod blocks upgrades (default: {default})"
        ),
    )


def _add_static_pod(parser: argparse.ArgumentParser) -> None:
    _add_vip(parser)
    _add_interface(parser)
    purpose = (
        "use this on the first control plane node only; that node holds the virtual IP alone until other nodes join"
    )
    parser.add_argument("--first", action="store_true", help=purpose)
    purpose = (
        "the private key from which the nodes derive their raft certificates; all control plane nodes must "
        "have this file, and no other machine (default: the key of the cluster's CA)"
    )
    parser.add_argument("--shared-key", metavar="FILE", help=purpose)


def _add_common(parser: argparse.ArgumentParser, kind: str) -> None:
    namespace = "default" if kind == "deployment" else "kube-system"
    printed = "the cloud provider, starboard and the pools" if kind == "per-namespace" else "the printed objects"
    parser.add_argument(
        "--namespace",
        metavar="NAME",
        default=namespace,
        help=f"the namespace of {printed} (default: {namespace})",
    )
    if kind != "per-namespace":
        _add_election(parser, kind)
    no_effect = "has no effect, because RBAC objects name no image"
    parser.add_argument(
        "--image",
        metavar="REFERENCE",
        default=DEFAULT_IMAGE,
        help=no_effect if kind == "rbac" else f"the container image to run (default: {DEFAULT_IMAGE})",
    )


def _add_election(parser: argparse.ArgumentParser, kind: str) -> None:
    default = _DEFAULT_ELECTIONS[kind].value
    with_bgp = (
        "; with --bgp-as: anycast, in which every healthy node announces the addresses"
        if kind in ("pod", "daemonset")
        else ""
    )
    parser.add_argument(
        "--election",
        choices=[it.value for it in ElectionKind if it is not ElectionKind.ANYCAST or kind in ("pod", "daemonset")],
        help=(
            "how the nodes elect the holder of an address: raft elects among the nodes themselves, and k8s uses a "
            f"Kubernetes Lease; a Deployment must use k8s (default: {default}{with_bgp})"
        ),
    )


def _add_cluster(parser: argparse.ArgumentParser) -> None:
    parser.add_argument(
        "--installer",
        choices=[*INSTALLERS, TALOS],
        default="kubeadm",
        help=(
            "the tool that installed the cluster; it determines where the Pod finds the cluster's certificates "
            "(default: kubeadm)"
        ),
    )
    parser.add_argument(
        "--api-port",
        metavar="PORT",
        type=int,
        default=API_PORT,
        help=f"with --vip: the port of the API servers (default: {API_PORT})",
    )
    parser.add_argument(
        "--timing",
        type=lambda name: "quick" if name == "default" else name,  # its name in a file
        choices=TIMINGS,
        help=(
            "with raft: how quickly an unreachable node loses its addresses; choose steady for three or more "
            "virtual or overloaded nodes (default: quick)"
        ),
    )


def _add_interface(parser: argparse.ArgumentParser) -> None:
    purpose = (
        "the network interface to which the addresses are assigned (default: auto, the interface whose subnet "
        "contains the address)"
    )
    parser.add_argument("--interface", metavar="DEVICE", default="auto", help=purpose)


def _add_metrics(parser: argparse.ArgumentParser) -> None:
    parser.add_argument(
        "--metrics",
        nargs="?",
        const=True,
        metavar="ADDRESS:PORT",
        help=(
            "serve Prometheus metrics on every node, without authentication, and annotate the Pods for scraping; "
            f"without ADDRESS:PORT, listen on {METRICS} if you give --vip, and on {SERVICES_METRICS} otherwise "
            "(default: no metrics)"
        ),
    )


def _add_vip(parser: argparse.ArgumentParser) -> None:
    parser.add_argument(
        "--vip",
        action="append",
        metavar="ADDRESS[/PREFIX]",
        help=(
            "a virtual IP for the Kubernetes API servers; may be repeated. Without --vip and --services, each Pod "
            "reads /etc/kubevip/config.yaml on its node"
        ),
    )


def _add_daemonset(parser: argparse.ArgumentParser) -> None:
    _add_vip(parser)
    _add_interface(parser)
    parser.add_argument(
        "--members",
        metavar="NAME=ADDRESS,...",
        help=(
            "the names and addresses of the control plane nodes; required for --vip with raft. Each node must have "
            "its raft certificates in /etc/kubevip/pki"
        ),
    )
    parser.add_argument(
        "--services",
        action="store_true",
        help=(
            "serve Services of type LoadBalancer; the Pods run on every node, or with --vip only on the control "
            "plane nodes"
        ),
    )
    parser.add_argument(
        "--addresses",
        metavar="NETWORK,...",
        help="with --services: serve only addresses in these networks (default: all addresses)",
    )
    parser.add_argument(
        "--share",
        action="append",
        metavar="ADDRESS",
        help=(
            "with --services: let Services use this virtual IP of the control plane, on all ports except the API "
            "servers' port; may be repeated"
        ),
    )
    parser.add_argument(
        "--balance",
        choices=BALANCES,
        help=("with --services: the program that balances connections over a Service's Pods (default: kube-proxy)"),
    )
    parser.add_argument(
        "--last-resort",
        action="store_true",
        help=(
            "with --services: if no other node can hold an address, use a node that is labelled as excluded from "
            "load balancers; a kubeadm cluster without worker nodes needs this option"
        ),
    )
    parser.add_argument(
        "--spread",
        action=argparse.BooleanOptionalAction,
        help=(
            "with --services and raft, and without --vip: spread the addresses over the nodes, instead of putting "
            "all addresses on one node (default: on with --metallb, otherwise off)"
        ),
    )
    _add_port_filter(parser, "with --services: ")
    parser.add_argument(
        "--load-balancer-class",
        metavar="NAME",
        help=(
            "with --services: serve the Services of this loadBalancerClass, in addition to the Services without a "
            "class (default: kube-vip.io/kube-vip-class; with --metallb: kubevip.io/kubevip)"
        ),
    )
    _add_policy(parser, ". With raft you need this option only while you switch from --election k8s")


def _add_pools(parser: argparse.ArgumentParser) -> None:
    parser.add_argument(
        "--pool",
        action="append",
        metavar="NAMESPACE=RANGE",
        help=(
            "give the Services in NAMESPACE addresses from RANGE, which is a network or FIRST-LAST; the name global "
            "stands for all namespaces without their own pool; may be repeated"
        ),
    )
    parser.add_argument(
        "--existing-pools",
        action="store_true",
        help=(
            "give Services addresses from the pools in your own ConfigMap, named kubevip or plndr; the manifest "
            "does not change that ConfigMap"
        ),
    )


def _add_policy(parser: argparse.ArgumentParser, local_policy_note: str = "") -> None:
    """Add the options that need extra permissions: which Services are served, and how."""
    _add_pools(parser)
    parser.add_argument(
        "--metallb",
        metavar="NAMESPACE",
        nargs="?",
        const="metallb-system",
        help=(
            "read address pools, advertisements and BGP peers from MetalLB's objects in NAMESPACE, or in "
            "metallb-system if you name no namespace"
        ),
    )
    parser.add_argument(
        "--dhcp",
        action="store_true",
        help="get an address from a DHCP server for each Service that requests the address 0.0.0.0",
    )
    parser.add_argument(
        "--namespace-lists",
        action="store_true",
        help=(
            "also list the addresses of each namespace in its ConfigMap plndr, for the Pods of `kubevip manifest "
            "deployment`; this permits kubevip to create any ConfigMap"
        ),
    )
    purpose = "with --election k8s: also serve Services that have externalTrafficPolicy: Local"
    rights = "this permits kubevip to change all Leases in its namespace"
    parser.add_argument("--local-policy", action="store_true", help=f"{purpose}; {rights}{local_policy_note}")


def run(args: argparse.Namespace, client: Client) -> int:
    """Print the objects."""
    from kubevip_control_plane._manifest import objects
    from kubevip_control_plane._manifest.text import render

    if hasattr(args, "kube_vip_arguments"):
        pass_on(args.kind, args.kube_vip_arguments)
    make: Mapping[str, Callable[[ManifestOptions], list[dict[str, object]]]] = {
        "pod": objects.pod,
        "daemonset": objects.daemonset,
        "deployment": objects.deployment,
        "per-namespace": objects.per_namespace,
        "rbac": objects.rbac,
    }
    try:
        options = read_options(args)
    except ValueError as error:
        print(f"kubevip manifest {args.kind}: {error}", file=sys.stderr)
        return USAGE_STATUS
    if args.kind == "pod":
        where = "each node that has an /etc/kubevip/config.yaml"
        if options.election is ElectionKind.ANYCAST:
            where = "each node of the control plane"
        elif options.vips:
            where = "the first node of the control plane" if options.is_first else "a further node of the control plane"
        print(f"# Put this file into {options.installer_paths.static_pods} of {where}.")
    print(render(*make[args.kind](options)), end="")
    return 0


def read_options(args: argparse.Namespace) -> ManifestOptions:
    """Validate the parsed arguments. Each kind of manifest has only some options, so the others get their defaults.

    :raises ValueError: naming the option and the remedy.
    """
    _refuse_empty(args)
    if args.kind == "daemonset" and args.local_policy and not args.services:
        raise ValueError("--local-policy: use it together with --services")
    if args.kind == "daemonset" and args.balance and not args.services:
        raise ValueError("--balance: use it together with --services")
    if args.kind == "per-namespace":
        _check_namespace_pools(args)
    routing = read_routing(args)
    interface = getattr(args, "interface", "auto")
    default_election = _DEFAULT_ELECTIONS[args.kind] if routing is None else ElectionKind.ANYCAST
    election = ElectionKind(getattr(args, "election", None) or default_election)
    if args.kind in ("deployment", "per-namespace") and election is ElectionKind.RAFT:
        raise ValueError(
            "--election raft: leave it out, or print a daemonset or pod. The Pods of a Deployment run on any node, and "
            f"raft needs fixed members; they elect by the Lease {NAMESPACE_LEASE} of their namespace"
        )
    if args.kind == "rbac" and election is ElectionKind.RAFT and args.local_policy:
        raise ValueError(
            "--local-policy: leave it out; it grants permissions for Leases, and --election raft needs none"
        )
    if args.kind == "daemonset" and args.only_service_ports is not None and not args.services:
        raise ValueError("--only-service-ports: use it together with --services")
    vips = [_virtual_ip(text) for text in getattr(args, "vip", None) or ()]
    metrics = getattr(args, "metrics", None)
    if metrics is True:
        metrics = METRICS if vips else SERVICES_METRICS
    return ManifestOptions(
        election=election,
        namespace=args.namespace,
        image=args.image,
        installer=getattr(args, "installer", "kubeadm"),
        vips=tuple(address for address, _ in vips),
        prefixes=tuple(length for _, length in vips),
        timing=getattr(args, "timing", None),
        api_port=getattr(args, "api_port", API_PORT),
        shared_key=getattr(args, "shared_key", None),
        interface="lo" if routing is not None and interface == "auto" else interface,
        members=tuple(_members(getattr(args, "members", None) or "")),
        config_map=getattr(args, "configmap", "plndr"),
        replicas=getattr(args, "replicas", 3),
        is_static=args.kind == "pod",
        is_first=getattr(args, "first", False),
        is_services=getattr(args, "services", args.kind in ("rbac", "per-namespace")),
        addresses=tuple(_networks(getattr(args, "addresses", None) or "")),
        shared=tuple(map(_shared_address, getattr(args, "share", None) or ())),
        pools=tuple(map(read_pool, getattr(args, "pool", None) or ())),
        uses_existing_pools=getattr(args, "existing_pools", False),
        metallb=getattr(args, "metallb", None),
        uses_dhcp=getattr(args, "dhcp", False),
        has_namespace_lists=getattr(args, "namespace_lists", False),
        balance=getattr(args, "balance", None),
        is_local_policy=getattr(args, "local_policy", False),
        is_last_resort=getattr(args, "last_resort", False),
        spread=getattr(args, "spread", None),
        only_service_ports=getattr(args, "only_service_ports", None),
        load_balancer_class=getattr(args, "load_balancer_class", None),
        metrics=metrics,
        routing=routing,
        cloud=read_cloud(args),
    )


def _check_namespace_pools(args: argparse.Namespace) -> None:
    """Check that there are pools, and that a Deployment can run in the namespace of each.

    :raises ValueError: naming the option and the remedy.
    """
    if not args.pool and not args.existing_pools:
        raise ValueError("--pool: name one for each namespace, such as shop=192.168.0.200/29, or use --existing-pools")
    for pool in map(read_pool, args.pool or ()):
        if pool.namespace in INSTANCES:
            raise ValueError(f"--pool: {pool.namespace} is the name of an instance of kubevip; use another namespace")


def _shared_address(text: str) -> IPAddress:
    try:
        return ip_address(text)
    except ValueError:
        raise ValueError(f"--share: expected an IPv4 or IPv6 address, got {text[:60]!r}") from None


def _refuse_empty(args: argparse.Namespace) -> None:
    """Refuse an option with an empty value, because treating it as absent would usually widen its effect.

    :raises ValueError: naming the option.
    """
    for name, value in vars(args).items():
        if isinstance(value, str) and not value.strip(" ,"):
            option = f"--{name.replace('_', '-')}"
            raise ValueError(
                f"{option}: got an empty value, perhaps of an unset shell variable; fill it or leave it out"
            )


def _members(text: str) -> list[tuple[str, IPAddress]]:
    members: list[tuple[str, IPAddress]] = []
    for part in filter(None, (part.strip() for part in text.split(","))):
        name, found, address = part.partition("=")
        if not found or not name:
            raise ValueError(f"--members: expected NAME=ADDRESS,..., got {part!r}")
        members.append((name, _address("--members", address)))
    return members


def _networks(text: str) -> list[Network]:
    networks: list[Network] = []
    for part in filter(None, (part.strip() for part in text.split(","))):
        try:
            networks.append(ip_network(part))
        except ValueError as error:
            raise ValueError(f"--addresses: expected NETWORK,... such as 192.168.0.64/27: {error}") from None
    return networks


def _virtual_ip(text: str) -> tuple[IPAddress, int | None]:
    """Return the address, and the length of its prefix if `text` has one."""
    try:
        found = ip_interface(text)
    except ValueError:
        raise ValueError(f"--vip: expected an IPv4 or IPv6 address, with or without a prefix, got {text!r}") from None
    return found.ip, found.network.prefixlen if "/" in text else None


def _address(option: str, text: str) -> IPAddress:
    try:
        return ip_address(text)
    except ValueError:
        raise ValueError(f"{option}: expected an IPv4 or IPv6 address, got {text!r}") from None


class KindParser(argparse.ArgumentParser):
    """Parses one kind of manifest. Arguments for kube-vip are stored unparsed in `kube_vip_arguments`."""

    def parse_known_args(  # pyright: ignore[reportIncompatibleMethodOverride]
        self, args: Iterable[str] | None = None, namespace: Any = None
    ) -> Any:  # Any: argparse has several overloads
        """Parse the arguments, unless they have a flag of kube-vip or the program was called by that name."""
        given = list(sys.argv[1:] if args is None else args)
        if os.path.basename(sys.argv[0]) == "kube-vip" or any(it.partition("=")[0] in _KUBE_VIP_FLAGS for it in given):
            return argparse.Namespace(kube_vip_arguments=given), list[str]()
        return super().parse_known_args(given, namespace)


def pass_on(kind: str, arguments: Sequence[str]) -> NoReturn:
    """Replace this process with `kubevip manager --manifest`, which prints manifests in kube-vip's format."""
    os.execv(sys.executable, [sys.executable, "-P", "-m", "kubevip", "manager", "--manifest", kind, *arguments])
