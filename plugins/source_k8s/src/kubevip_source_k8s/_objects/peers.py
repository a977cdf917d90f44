"""Completes the BGP settings of this node from its Kubernetes Node: the labels, and the peers in the annotations.

The result configures the announcer `bgp`, the plugin that advertises the node's virtual IPs to routers. No I/O.

The annotations have kube-vip's format. For example, `PREFIX/peer-ip: 10.0.0.1` and `PREFIX/peer-asn: 65000` describe
peer 0. `PREFIX/bgp-peers-1-peer-ip: 10.0.0.2` adds peer 1, which takes its AS and other missing values from peer 0.
"""

from __future__ import annotations

import base64
import re
from collections.abc import Mapping
from typing import TYPE_CHECKING, Any

from kubevip import Instance, Kind, Section
from kubevip_netfilter.bgp_options import check_password, read_asn, read_peer_address
from kubevip_source_k8s._config import NodeState
from kubevip_source_k8s._objects.advertising import BGP
from kubevip_source_k8s._objects.node import is_excluded
from kubevip_source_k8s._objects.settings import PLACES

if TYPE_CHECKING:
    from collections.abc import Iterator, Sequence

    from kubevip_k8s.pools import Peer
    from kubevip_source_k8s._config import K8sSourceConfig

_KEY = re.compile(r"(?:bgp-peers-([0-9]{1,3})-)?(node-asn|src-ip|peer-asn|peer-ip|bgp-pass|peer-multi-hop)")
_MULTIHOP = 50  # kube-vip's value
# The announcer accepts 64 peers in all.
_MAX_ANNOTATED_PEERS = 16
_MAX_METALLB_PEERS = 48


def make_announcer(
    config: K8sSourceConfig, labels: Mapping[str, str], annotations: Mapping[str, str], further: Sequence[Peer] = ()
) -> tuple[Instance, list[str]]:
    """Return the configured BGP plugin for this node, and a message for each peer that is left out.

    The peers come from the configuration, from the annotations, and from MetalLB's objects.

    :param annotations: the Node's annotations that start with the configured prefix, with that prefix removed.
    :param further: the MetalLB BGPPeers that select this node.
    """
    section: dict[str, Any] = {**(config.bgp or {}), "labels": dict(labels)}  # Any: the announcer checks it
    problems: list[str] = []
    annotated: dict[str, Mapping[str, object]] = {}
    for number, values in _group_by_peer(annotations).items():
        try:
            annotated |= {str(it["address"]): it for it in _read_peers(values, has_asn="asn" in section)}
        except ValueError as error:
            problems.append(f"BGP peer {number} of the annotations {config.peer_annotations}/... is left out: {error}")

    added = list(annotated.values())[:_MAX_ANNOTATED_PEERS]
    added += [it.section for it in further[:_MAX_METALLB_PEERS]]
    if len(further) > _MAX_METALLB_PEERS:
        problems.append(f"{len(further)} BGPPeers select this node; it peers with the first {_MAX_METALLB_PEERS}")
    peers = section.get("peers", ())
    if added and isinstance(peers, list | tuple):
        section["peers"] = [*peers, *added]

    if is_excluded(labels) and NodeState.EXCLUDED in config.drain_when and not config.last_resort:
        # This node is labelled as excluded from load balancers and will announce nothing, so it opens no session.
        # A router accepts one BGP session from each address, and the control plane's Pod may need that session.
        section["peers"] = []

    made = Section(provider=BGP, data=section, places=PLACES.below("bgp"))
    return Instance(kind=Kind.ANNOUNCER, name=BGP, section=made), problems


def _group_by_peer(annotations: Mapping[str, str]) -> dict[int, dict[str, str]]:
    """Return the annotations of each peer by its number, with the values of peer 0 as defaults."""
    found: dict[int, dict[str, str]] = {}
    for key, value in sorted(annotations.items()):
        match = _KEY.fullmatch(key)
        if match:
            number, name = match.groups()
            found.setdefault(int(number or 0), {})[name] = value.strip()
    return {number: {**found.get(0, {}), **it} for number, it in sorted(found.items()) if "peer-ip" in it}


def _read_peers(values: Mapping[str, str], *, has_asn: bool) -> Iterator[dict[str, object]]:
    """Yield a peer for each address. Values are validated here, because one invalid peer would end all BGP sessions.

    :raises ValueError: naming the annotation.
    """
    shared: dict[str, object] = {"asn": _read_asn(values, "peer-asn")}
    if "node-asn" in values or not has_asn:
        shared["localAsn"] = _read_asn(values, "node-asn")
    if values.get("peer-multi-hop", "").lower() in ("true", "t", "1"):
        shared["multihop"] = _MULTIHOP
    if values.get("bgp-pass"):
        shared["password"] = _read_password(values["bgp-pass"])

    sources: dict[int, str] = {}  # by IP version
    if values.get("src-ip"):
        own = read_peer_address(values["src-ip"])
        sources[own.version] = str(own)

    for address in [read_peer_address(it.strip()) for it in values["peer-ip"].split(",")]:
        source = {"source": sources[address.version]} if address.version in sources else {}
        yield {"name": f"annotated-{address}", "address": str(address), **source, **shared}


def _read_asn(values: Mapping[str, str], key: str) -> int:
    try:
        return read_asn(values.get(key, ""))
    except ValueError as error:
        raise ValueError(f"{key}: {error}") from None


def _read_password(text: str) -> str:
    try:
        password = base64.b64decode(text, validate=True).decode()
    except ValueError:
        raise ValueError("bgp-pass: expected a text in base64") from None

    try:
        check_password(password)
    except ValueError as error:
        raise ValueError(f"bgp-pass: {error}") from None
    return password
