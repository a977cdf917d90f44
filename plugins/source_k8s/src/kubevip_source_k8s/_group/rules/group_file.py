"""Formats the group file, and parses the report with which the raft election answers it. No I/O.

The agent `k8s-group` writes the group file: where the other nodes are, and which epoch and voters are recorded on the
cluster's Secret. docs/explanation/raft.md lists the fields.
"""

from __future__ import annotations

import json
from hashlib import sha256
from ipaddress import ip_address
from typing import TYPE_CHECKING

from kubevip_k8s.fields import text, texts
from kubevip_source_k8s._group.rules.api_lease import CONTACT_SECONDS, OWN_SHARE, find_partner
from kubevip_source_k8s._group.rules.group import Founding, GroupError, number
from kubevip_source_k8s._group.rules.record import EpochRecord, MemberReport, Nodes
from kubevip_source_k8s._objects.node import OUT_OF_SERVICE_TAINT, NodeInfo

if TYPE_CHECKING:
    from collections.abc import Mapping, Sequence

    from kubevip_k8s import JsonObject

#: A node remembers this many deleted Nodes, the newest ones.
MAX_DELETED = 256


def summarize(nodes: Sequence[NodeInfo]) -> Nodes:
    """Return which Nodes exist and which are out of service, the evidence that a voter is gone."""
    out_of_service = frozenset(node.name for node in nodes if node.is_out_of_service)
    ready = frozenset(node.name for node in nodes if node.is_ready)
    names = frozenset(node.name for node in nodes)
    return Nodes(names=names, out_of_service=out_of_service, ready=ready)


def describe_nodes(nodes: Sequence[NodeInfo], own_name: str, before: JsonObject, kept: Mapping[str, str]) -> JsonObject:
    """Return the fields of the group file that describe the Nodes.

    The file calls a Node deleted only if an earlier file listed it: an outdated list lacks the newest Nodes, too.

    :param before: the group file until now.
    :param kept: by node, an address at which raft has stayed although the kubelet reported another.
    :raises GroupError: when the cluster does not know the address of this node.
    """
    by_name = {node.name: node for node in sorted(nodes, key=lambda node: node.name)}
    deleted = [name for name in (*texts(before, "deleted"), *texts(before, "nodes")) if name not in by_name]
    own = by_name.get(own_name)
    address = own.address if own is not None else ""
    if own_name in deleted:  # the election must keep running, so that this node can give up its vote
        address = text(before, "address")
    if not address:
        raise GroupError(f"node {own_name} has no InternalIP in the cluster yet")
    version = ip_address(address).version
    others = {it for node in nodes if node is not own for it in (node.address, kept.get(node.name)) if it}
    return {
        "address": address,
        "join": sorted(other for other in others if ip_address(other).version == version),
        "zone": own.zone if own is not None else "",
        "control_plane": own is not None and own.is_control_plane,
        "nodes": list(by_name),
        "deleted": deleted[-MAX_DELETED:],
        "out_of_service": [name for name, node in by_name.items() if node.is_out_of_service],
        "draining": [name for name, node in by_name.items() if node.is_leaving],
        "created": {name: node.created for name, node in by_name.items()},
    }


def describe_epoch(record: EpochRecord, founding: Founding, own_name: str, *, is_writable: bool) -> JsonObject:
    """Return the fields of the group file that describe the record.

    :param is_writable: False if the manifest gives no permission to write a record. Then no node can start an epoch,
        and the election changes its voters without waiting for the record.
    """
    is_first_epoch = record.epoch == 0 and record.index == 0
    return {
        "first": founding.founder == own_name if is_first_epoch else record.is_founded_by(own_name),
        "epoch": record.epoch,
        "promise_seconds": record.promise_seconds,
        "needs_record": is_writable,
        "voters": sorted(record.voters),
        "voters_index": record.index,
        "former": sorted(record.former),
    }


def describe_lease(record: EpochRecord, own_name: str) -> JsonObject:
    """Return the fields of the group file that make the election depend on a lease; see `api_lease`."""
    partner = find_partner(record, own_name)
    return {"needs_lease": True, "partner": partner, "contact_seconds": OWN_SHARE * CONTACT_SECONDS}


def format_group_file(fields: JsonObject) -> bytes:
    """Return the content of the group file."""
    return (json.dumps(fields, indent=1) + "\n").encode()


def read_report(report: JsonObject, key: str) -> MemberReport:
    """Parse the election's report. A report with another key is about another raft cluster, and is ignored."""
    is_running = report.get("is_running") is True
    if text(report, "key") != sha256(key.encode()).hexdigest():
        return MemberReport(is_running=is_running)
    return MemberReport(
        is_running=is_running,
        epoch=int(number(report, "epoch")),
        index=int(number(report, "voters_index")),
        voters=frozenset(texts(report, "voters")),
        promise_seconds=number(report, "promise_seconds"),
        has_leader=is_running and report.get("has_leader") is True,
        is_voter=report.get("is_voter") is True,
        is_leader=report.get("is_leader") is True,
        needs_renewal=is_running and report.get("needs_renewal") is True,
        hears_peer=is_running and report.get("hears_peer") is True,
        is_leaving=is_running and report.get("is_leaving") is True,
        departed=text(report, "departed"),
        departure_revision=int(number(report, "departure_revision")),
        older_members=frozenset(texts(report, "older_members")),
    )


def describe_partition(ready: Sequence[str]) -> str:
    """Explain a missing quorum while the Nodes of the missing voters are `ready`, so that they may hold addresses."""
    return (
        f"this node has no quorum without {', '.join(ready)}, which Kubernetes reports as ready. Check kubevip's Pods "
        "there, and the network between the nodes. Kubernetes takes a minute to notice a node that is off"
    )


def describe_silence(silent: Sequence[str], record: EpochRecord, secret: str) -> str:
    """Explain why there is no quorum, and name the command that fixes it.

    :param secret: NAMESPACE/NAME of the Secret.
    """
    if record.running.intersection(silent):
        names = " ".join(sorted(record.running.intersection(silent)))
        return (
            f"there is no quorum without {', '.join(silent)}. The taint {OUT_OF_SERVICE_TAINT} does not count on "
            f"{names}, because kubevip has run there since. If the machines are powered off, remove the taint, and add "
            "it again after 5 s"
        )
    if record.voters:
        names = " ".join(silent)
        command = f"kubectl taint node {names} {OUT_OF_SERVICE_TAINT}=nodeshutdown:NoExecute"
        cause = f"there is no quorum without {', '.join(silent)}"
        return f"{cause}. They may still hold addresses. Only if they are powered off, run: {command}"
    namespace, _, name = secret.partition("/")
    command = f"""kubectl -n {namespace} patch secret {name} --type merge -p '{{"data":null}}'"""
    return f"there is no quorum, and the voters are not recorded. If the missing ones are powered off, run: {command}"
