"""Reads the group of nodes that elect among themselves from objects of the cluster. Pure."""

from __future__ import annotations

import base64
import binascii
import json
from hashlib import sha256
from ipaddress import ip_address
from typing import TYPE_CHECKING

from attrs import frozen

from kubevip_k8s import as_mapping
from kubevip_k8s.fields import inner, objects, text, texts, version_of

if TYPE_CHECKING:
    from collections.abc import Iterable

    from kubevip_k8s import JsonObject

#: The fields of the Secret.
KEY, FOUNDER = "group.key", "founder"

#: The nodes' mark on the Secret. An administrator who empties the Secret leaves it there; a tool that replaces the
#: Secret with the manifest's wipes it. Its value is `KEPT`, or the digest of a key that filled an unmarked Secret.
MARK, KEPT = "kubevip.io/filled", "kept"

#: Labels of Nodes. That of the control plane has a value on some clusters, and none on others.
ZONE, CONTROL_PLANE = "topology.kubernetes.io/zone", "node-role.kubernetes.io/control-plane"

#: An Ed25519 private key, PKCS #8, up to its 32 bytes (RFC 8410 7).
_BEFORE_SEED = bytes.fromhex("302e020100300506032b657004220420")
SEED_BYTES = 32

#: A node remembers so many deleted Nodes, the newest ones.
MOST_DELETED = 256


class GroupError(ValueError):
    """A Secret or Node lacks a needed field; one line."""


@frozen(kw_only=True)
class Founding:
    """The content of the Secret: the key that all nodes of the group share, PEM, and the node that founds the group."""

    key: str
    founder: str


def new_founding(founder: str, seed: bytes) -> Founding:
    """Return the key and the founder of a new group.

    :param seed: 32 random bytes, the private key.
    """
    key = base64.b64encode(_BEFORE_SEED + seed).decode()
    return Founding(key=f"-----BEGIN PRIVATE KEY-----\n{key}\n-----END PRIVATE KEY-----\n", founder=founder)


def new_secret(name: str, founding: Founding) -> JsonObject:
    """Return the Secret of a new group, for a cluster that has none."""
    metadata = {"name": name, "labels": {"app.kubernetes.io/name": "kubevip"}, "annotations": {MARK: KEPT}}
    return {"apiVersion": "v1", "kind": "Secret", "metadata": metadata, "type": "Opaque", "data": _data_of(founding)}


def secret_patch(secret: JsonObject, known: Founding | None, new: Founding) -> JsonObject | None:
    """Return the merge patch that gives a Secret its key and its mark; None if it needs no change.

    :param known: the content that this node has last read from the same object.
    :param new: the content if a new group is due.
    :raises GroupError: when a field is missing.
    """
    mark = text(secret, "metadata", "annotations", MARK)
    if inner(secret, "data"):
        wanted = founding_of(secret)
        if known is not None and known != wanted and mark == _digest_of(wanted):
            wanted = known  # a new node has found the wiped Secret before the group did
        elif mark:
            return None
        mark = KEPT
    elif mark:
        wanted, mark = new, KEPT  # the administrator asks for a new group
    else:
        wanted, mark = (known, KEPT) if known is not None else (new, _digest_of(new))
    metadata = {"resourceVersion": version_of(secret), "annotations": {MARK: mark}}
    return {"metadata": metadata, "data": _data_of(wanted)}


def _data_of(founding: Founding) -> JsonObject:
    parts = {KEY: founding.key, FOUNDER: founding.founder}
    return {name: base64.b64encode(it.encode()).decode() for name, it in parts.items()}


def _digest_of(founding: Founding) -> str:
    return sha256(founding.key.encode()).hexdigest()[:16]


def secret_file(secret: JsonObject) -> str:
    """Return a node's copy of the Secret."""
    return json.dumps({"uid": text(secret, "metadata", "uid"), "data": _data_of(founding_of(secret))}) + "\n"


def known_founding(file: str, secret: JsonObject) -> Founding | None:
    """Return the content of a node's copy; None if it is that of another Secret, as after a new installation."""
    copy = _parse_file(file)
    try:
        return founding_of(copy) if copy.get("uid") == text(secret, "metadata", "uid") else None
    except GroupError:
        return None


def founding_of(secret: JsonObject) -> Founding:
    """Return the key and the founder in a Secret.

    :raises GroupError: when a field is missing.
    """
    found: dict[str, str] = {}
    for name in (KEY, FOUNDER):
        try:
            found[name] = base64.b64decode(text(secret, "data", name), validate=True).decode()
        except (binascii.Error, UnicodeDecodeError):
            found[name] = ""
        if not found[name]:
            raise GroupError(f"{name} is missing in the Secret; remove all its data, and the nodes make a new group")
    return Founding(key=found[KEY], founder=found[FOUNDER])


def group_file(founding: Founding, nodes: Iterable[JsonObject], node: str, key_file: str, before: str = "") -> str:
    """Return the file by which the election of `node` finds its group.

    The file calls a Node deleted only if an earlier file listed it: an outdated list lacks the newest Nodes, too.

    :param before: the file until now.
    :raises GroupError: when the cluster does not know the address of this node.
    """
    by_name = {text(it, "metadata", "name"): it for it in nodes}
    addresses = {name: _address_of(it) for name, it in by_name.items()}
    known = _parse_file(before)
    deleted = [name for name in (*texts(known, "deleted"), *texts(known, "nodes")) if name not in by_name]
    own = addresses.pop(node, "")
    if node in deleted:  # the node may lead, and has to give up its vote
        own = text(known, "address")
    try:
        version = ip_address(own).version
    except ValueError:
        raise GroupError(f"node {node} has no InternalIP in the cluster yet") from None
    others = sorted(it for it in addresses.values() if it and ip_address(it).version == version)
    labels = inner(by_name.get(node, {}), "metadata", "labels")
    data = {
        "address": own,
        "join": others,
        "first": founding.founder == node,
        "ca_key": key_file,
        "zone": text(labels, ZONE),
        "control_plane": CONTROL_PLANE in labels,
        "nodes": sorted(by_name),
        "deleted": deleted[-MOST_DELETED:],
    }
    return json.dumps(data, indent=1) + "\n"


def _parse_file(file: str) -> JsonObject:
    try:
        return as_mapping(json.loads(file))
    except ValueError:
        return {}


def kept_node(value: JsonObject) -> JsonObject:
    """Return the kept fields of a Node: name, addresses, and the labels of its zone and role."""
    labels = inner(value, "metadata", "labels")
    kept = {label: labels[label] for label in (ZONE, CONTROL_PLANE) if label in labels}
    metadata = {"name": text(value, "metadata", "name"), "labels": kept}
    return {"metadata": metadata, "status": {"addresses": objects(value, "status", "addresses")}}


def _address_of(node: JsonObject) -> str:
    """Return the first address of a node that its kubelet calls its own; "" for none."""
    for each in objects(node, "status", "addresses"):
        if text(each, "type") == "InternalIP":
            try:
                return str(ip_address(text(each, "address")))
            except ValueError:
                continue
    return ""
