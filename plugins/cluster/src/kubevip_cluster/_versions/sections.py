"""The sections that make machines a cluster: the election, and the observer `cluster`. Does no I/O.

The user's file says what to serve, and need not have them.
"""

from __future__ import annotations

from pathlib import PurePath
from typing import TYPE_CHECKING, NamedTuple

from kubevip_cluster._config import DEFAULT_PORT, PROVIDER, ClusterConfig
from kubevip_cluster._versions.document import Node

if TYPE_CHECKING:
    from collections.abc import Iterator

    from kubevip_cluster._versions.document import Document

#: The virtual IPs are kept together with the sections that add more of them, and that say who may hold them, and how.
_ADDRESS_SECTIONS = ("virtualIPs", "sources", "groups", "announcers")
#: The keys of an election that say which machines take part in it.
_MEMBERSHIP_KEYS = ("join", "members", "groupFile", "roleFile", "first", "caKey", "cluster")


class Channel(NamedTuple):
    """The settings of the observer `cluster`. A member gets versions only from members that have the same ones."""

    port: str
    pki: PurePath
    accepts_apply: bool


class Loss(NamedTuple):
    """The key by which a file replaces one of the cluster's own sections, and what would end."""

    key: str
    effect: str


def keep_sections(new: Document, current: Document) -> tuple[Document, list[str]]:
    """Add the sections that `new` lacks from the cluster's `current` file. Return the result, and the added keys."""
    kept: list[str] = []
    if "apiVersion" not in new.root.children:  # kube-vip's format has no such sections
        return new, kept
    if new.root.get("elections").is_null:
        kept.append("elections")
    name, observer = _find_observer(current)
    lacks_observer = bool(name) and not _find_observer(new)[0]
    if (kept or lacks_observer) and new.root.get("virtualIPs").is_null:
        kept += _ADDRESS_SECTIONS
    kept = [key for key in kept if new.root.get(key).is_null and not current.root.get(key).is_null]
    for key in kept:
        new = new.add(new.root, key, current, current.root.get(key))
    if lacks_observer:
        new = _add_observer(new, name, current, observer)
        kept.append(f"observers.{name}")
    return new, kept


def _add_observer(new: Document, name: str, current: Document, observer: Node) -> Document:
    observers = new.root.get("observers")
    if observers.is_null:
        section = current.root.get("observers")
        if len(section.children) > 1:  # the other observers are the user's, who has left them out
            section = Node(value=None, children={name: observer})
        return new.add(new.root, "observers", current, section)
    if observers.is_list or observers.value is not None or name in observers.children:
        return new  # the validation reports that
    return new.add(observers, name, current, observer)


def read_channel(document: Document) -> Channel:
    """Return the settings of the observer. Without the observer, `accepts_apply` is false."""
    _, observer = _find_observer(document)
    return Channel(
        port=observer.get("port").value or str(DEFAULT_PORT),
        pki=PurePath(observer.get("pki").value or ClusterConfig().pki),
        accepts_apply=(observer.get("acceptApply").value or "").lower() == "true",
    )


def read_ca_key(document: Document) -> str:
    """Return the path of the cluster's key; "" if the file admits no machines."""
    key = _find_observer(document)[1].get("caKey")
    return "" if key.is_null else key.value or ""


def has_other_keys(new: Document, current: Document) -> bool:
    """Return whether `new` takes the certificates or the cluster's key from other files than `current`."""
    ca_keys = {read_ca_key(new), read_ca_key(current)} - {""}
    return read_channel(new).pki != read_channel(current).pki or len(ca_keys) > 1


def list_own_elections(document: Document) -> list[str]:
    """Return the name of the election that `kubevip init` has written, if the file still has it."""
    elections = document.root.get("elections").children
    with_role = [str(name) for name, it in elections.items() if "roleFile" in it.children]
    return with_role or [str(name) for name, it in elections.items() if _read_type(name, it) == "vrrp"][:1]


def list_election_losses(new: Document, current: Document) -> Iterator[Loss]:
    """Yield a loss if `new` replaces the cluster's election. Its timing, its port and its virtual IP may change."""
    for name in list_own_elections(current):
        if _identify_election(new, name) != _identify_election(current, name):
            yield describe_election_loss(name)


def describe_election_loss(name: str) -> Loss:
    """Return the loss of the election `name`."""
    return Loss(f"elections.{name}", "the cluster's election, which keeps its machines from holding the same address")


def list_channel_losses(new: Document, current: Document) -> Iterator[Loss]:
    """Yield a loss for each command that works with `current`, and not with `new`."""
    name, _ = _find_observer(current)
    if read_channel(current).accepts_apply and not read_channel(new).accepts_apply:
        yield Loss(f"observers.{name}.acceptApply", "`kubevip apply`, including --previous")
    if read_ca_key(current) and not read_ca_key(new):
        yield Loss(f"observers.{name}.caKey", "`kubevip token` and `kubevip join`")


def _identify_election(document: Document, name: str) -> tuple[object, ...]:
    election = document.root.get("elections").children.get(name)
    if election is None:
        return ()
    provider = _read_type(name, election)
    if provider == "vrrp":  # its `members` only give priorities
        return (provider,)
    return provider, [key for key in _MEMBERSHIP_KEYS if key in election.children]


def _find_observer(document: Document) -> tuple[str, Node]:
    observers = document.root.get("observers").children
    return next(((str(name), it) for name, it in observers.items() if _read_type(name, it) == PROVIDER), ("", Node()))


def _read_type(name: str | int, section: Node) -> str:
    return section.get("type").value or str(name)
