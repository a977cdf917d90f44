"""Parses and builds the Kubernetes Secret from which the nodes form their raft cluster. No I/O.

The Secret's data is a `Founding`: the key that the nodes share, and the founder, which is the node that bootstraps the
cluster. An annotation has the `EpochRecord`: the current voters, and the epoch, which counts the recoveries from a lost
quorum. Each node keeps a copy of the Secret on disk, so that it can restore the key.
"""

from __future__ import annotations

import base64
import binascii
import json
from contextlib import suppress
from hashlib import sha256
from ipaddress import ip_address
from typing import TYPE_CHECKING

from attrs import frozen

from kubevip_k8s import as_mapping
from kubevip_k8s.fields import inner, text, texts, version_of
from kubevip_source_k8s._group.rules.record import EpochRecord

if TYPE_CHECKING:
    from kubevip_k8s import JsonObject

#: The fields of the Secret.
KEY = "group.key"
FOUNDER = "founder"

#: An annotation that tells two cases apart. If an administrator empties the Secret, the annotation stays, and the nodes
#: make a new key. If a tool replaces the Secret with the manifest's empty Secret, the annotation is gone, and the nodes
#: restore the key. Its value is `KEPT`, or the digest of a new key that was written into an unmarked Secret.
MARK = "kubevip.io/filled"
KEPT = "kept"

#: The annotation of the Secret that holds the `EpochRecord`, as JSON.
RECORD = "kubevip.io/epoch"

#: The annotation that says, as a JSON object, where raft listens on the nodes whose kubelets have reported a virtual
#: IP. A new node could not find those by their Node objects.
ADDRESSES = "kubevip.io/node-addresses"

#: The PKCS #8 encoding of an Ed25519 private key, without the 32 bytes of the key itself (RFC 8410 7).
_BEFORE_SEED = bytes.fromhex("302e020100300506032b657004220420")
SEED_BYTES = 32


class GroupError(ValueError):
    """A Secret or a Node lacks a field that raft needs. The message is one line for the user."""


@frozen(kw_only=True)
class Founding:
    """The content of the Secret: the key that all nodes share (PEM), and the node that bootstraps the raft cluster."""

    key: str
    founder: str


def new_founding(founder: str, seed: bytes) -> Founding:
    """Return the key and the founder of a new raft cluster.

    :param seed: 32 random bytes, the private key.
    """
    key = base64.b64encode(_BEFORE_SEED + seed).decode()
    return Founding(key=f"-----BEGIN PRIVATE KEY-----\n{key}\n-----END PRIVATE KEY-----\n", founder=founder)


def new_secret(name: str, founding: Founding) -> JsonObject:
    """Return a new Secret with `founding`, to be created if the Secret does not exist."""
    metadata = {"name": name, "labels": {"app.kubernetes.io/name": "kubevip"}, "annotations": {MARK: KEPT}}
    return {"apiVersion": "v1", "kind": "Secret", "metadata": metadata, "type": "Opaque", "data": _data_of(founding)}


def secret_patch(secret: JsonObject, known: Founding | None, new: Founding) -> JsonObject | None:
    """Return the merge patch that gives a Secret its key and the annotation `MARK`; None if it needs no change.

    :param known: the content that this node has last read from the same object.
    :param new: the content to write if a new key is needed.
    :raises GroupError: when a field is missing.
    """
    mark = text(secret, "metadata", "annotations", MARK)
    if inner(secret, "data"):
        wanted = founding_of(secret)
        if known is not None and known != wanted and mark == _digest_of(wanted):
            wanted = known  # a new node filled the replaced Secret before the key was restored
        elif mark:
            return None
        mark = KEPT
    elif mark:
        # the administrator has emptied the Secret to get a new key
        wanted = new
        mark = KEPT
    elif known is not None:
        wanted = known
        mark = KEPT
    else:
        wanted = new
        mark = _digest_of(new)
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
    """Return the content of a node's copy `file`. None if it was copied from another Secret, as after a reinstall."""
    copy = parse_object(file)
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
        except binascii.Error, UnicodeDecodeError:
            found[name] = ""
        if not found[name]:
            raise GroupError(f"{name} is missing in the Secret; remove all its data, and the nodes make a new group")
    return Founding(key=found[KEY], founder=found[FOUNDER])


def record_of(secret: JsonObject) -> EpochRecord | None:
    """Return the record of the current epoch; None if the Secret has none that belongs to its key.

    :raises GroupError: when a field of the Secret is missing.
    """
    found = parse_object(text(secret, "metadata", "annotations", RECORD))
    if text(found, "key") != _digest_of(founding_of(secret)):
        return None
    return EpochRecord(
        epoch=int(number(found, "epoch")),
        index=int(number(found, "index")),
        voters=frozenset(texts(found, "voters")),
        promise_seconds=number(found, "promiseSeconds"),
        leaderless=frozenset(texts(found, "leaderless")),
        stopped=frozenset(texts(found, "stopped")),
        leased=frozenset(texts(found, "leased")),
        renewals=int(number(found, "renewals")),
        former=frozenset(texts(found, "former")),
        running=frozenset(texts(found, "running")),
        revision=int(number(found, "revision")),
    )


def record_patch(secret: JsonObject, record: EpochRecord) -> JsonObject:
    """Return the merge patch that writes the next revision of the record; it fails if the Secret has changed."""
    fields = {
        "key": _digest_of(founding_of(secret)),
        "revision": record.revision + 1,
        "epoch": record.epoch,
        "index": record.index,
        "voters": sorted(record.voters),
        "promiseSeconds": record.promise_seconds,
        "leaderless": sorted(record.leaderless),
        "stopped": sorted(record.stopped),
        "leased": sorted(record.leased),
        "renewals": record.renewals,
        "former": sorted(record.former),
        "running": sorted(record.running),
    }
    return {"metadata": {"resourceVersion": version_of(secret), "annotations": {RECORD: json.dumps(fields)}}}


def addresses_of(secret: JsonObject) -> dict[str, str]:
    """Return the valid entries of the annotation `ADDRESSES`, by the name of the node."""
    found = parse_object(text(secret, "metadata", "annotations", ADDRESSES))
    addresses: dict[str, str] = {}
    for name in found:
        with suppress(ValueError):
            addresses[name] = str(ip_address(text(found, name)))
    return addresses


def addresses_patch(secret: JsonObject, addresses: dict[str, str]) -> JsonObject:
    """Return the merge patch that writes the annotation `ADDRESSES`; it fails if the Secret has changed."""
    return {"metadata": {"resourceVersion": version_of(secret), "annotations": {ADDRESSES: json.dumps(addresses)}}}


def parse_object(json_text: str) -> JsonObject:
    """Parse a JSON object. Return an empty object for any other text."""
    try:
        return as_mapping(json.loads(json_text))
    except ValueError:
        return {}


def number(found: JsonObject, key: str) -> float:
    """Return a field that is a number from 0 to 2**53; 0 for anything else."""
    value = found.get(key)
    return value if isinstance(value, int | float) and 0 <= value <= 2**53 else 0
