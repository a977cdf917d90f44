"""Completes the source's section `bgp` from this node's Node: its labels, and the peers in its annotations. Pure.

The annotations are kube-vip's: `PREFIX/peer-ip`, `PREFIX/bgp-peers-1-peer-ip` and so on. A numbered peer takes a value
that it lacks from peer 0, which may be written without a number.
"""

from __future__ import annotations

import base64
import re
from collections.abc import Mapping
from typing import TYPE_CHECKING, Any

from kubevip import Instance, Kind, Section
from kubevip_k8s.pools import read_peer_address
from kubevip_source_k8s._config import NodeState
from kubevip_source_k8s._objects.advertising import BGP
from kubevip_source_k8s._objects.quorum.ban import EXCLUDED, NOT_EXCLUDED
from kubevip_source_k8s._objects.settings import PLACES

if TYPE_CHECKING:
    from collections.abc import Iterator, Sequence

    from kubevip_k8s.pools import Peer
    from kubevip_source_k8s._config import K8sSourceConfig

_KEY = re.compile(r"(?:bgp-peers-([0-9]{1,3})-)?(node-asn|src-ip|peer-asn|peer-ip|bgp-pass|peer-multi-hop)")
_AS_TRANS = 23456  # RFC 6793
_MULTIHOP = 50  # kube-vip's value
# the announcer takes 64 peers
_MAX_PEERS = 16
_MAX_FURTHER = 48
_LONGEST_PASSWORD = 80


def make_announcer(
    config: K8sSourceConfig, labels: Mapping[str, str], annotations: Mapping[str, str], further: Sequence[Peer] = ()
) -> tuple[Instance, list[str]]:
    """Return the announcer of this node, and one line for each annotated peer that is left out.

    :param annotations: those with the prefix `peerAnnotations`, without it.
    :param further: this node's peers among MetalLB's objects.
    """
    section: dict[str, Any] = {**(config.bgp or {}), "labels": dict(labels)}  # Any: the announcer checks it
    problems: list[str] = []
    annotated: dict[str, Mapping[str, object]] = {}
    for number, values in _group_by_peer(annotations).items():
        try:
            annotated |= {str(it["address"]): it for it in _read_peers(values, has_asn="asn" in section)}
        except ValueError as error:
            problems.append(f"BGP peer {number} of the annotations {config.peer_annotations}/... is left out: {error}")
    added = [*list(annotated.values())[:_MAX_PEERS], *(it.section for it in further[:_MAX_FURTHER])]
    if len(further) > _MAX_FURTHER:
        problems.append(f"{len(further)} BGPPeers select this node; it peers with the first {_MAX_FURTHER}")
    if added and isinstance(peers := section.get("peers", ()), list | tuple):
        section["peers"] = [*peers, *added]
    is_excluded = labels.get(EXCLUDED, "false") not in NOT_EXCLUDED
    if is_excluded and NodeState.EXCLUDED in config.drain_when and not config.last_resort:
        section[
            "peers"
        ] = []  # a router accepts one BGP session from each address, and the control plane's Pod may want it
    made = Section(provider=BGP, data=section, places=PLACES.below("bgp"))
    return Instance(kind=Kind.ANNOUNCER, name=BGP, section=made), problems


def _group_by_peer(annotations: Mapping[str, str]) -> dict[int, dict[str, str]]:
    found: dict[int, dict[str, str]] = {}
    for key, value in sorted(annotations.items()):
        if match := _KEY.fullmatch(key):
            found.setdefault(int(match[1] or 0), {})[match[2]] = value.strip()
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
    sources = {it.version: str(it) for it in map(read_peer_address, filter(None, [values.get("src-ip")]))}
    for address in [read_peer_address(it.strip()) for it in values["peer-ip"].split(",")]:
        source = {"source": sources[address.version]} if address.version in sources else {}
        yield {"name": f"annotated-{address}", "address": str(address), **source, **shared}


def _read_asn(values: Mapping[str, str], key: str) -> int:
    text = values.get(key, "")
    if not re.fullmatch(r"[0-9]{1,10}", text) or not 0 < int(text) < 1 << 32 or int(text) == _AS_TRANS:
        raise ValueError(f"{key}: expected the number of an AS, got {text[:20]!r}")
    return int(text)


def _read_password(text: str) -> str:
    try:
        password = base64.b64decode(text, validate=True).decode()
    except ValueError:
        raise ValueError("bgp-pass: expected a text in base64") from None
    if len(password.encode()) > _LONGEST_PASSWORD:
        raise ValueError(f"bgp-pass: the password is longer than {_LONGEST_PASSWORD} bytes")
    return password
