"""Tells the operator which edited configuration keys caused a restart that clients notice.

Most edits apply without downtime. When the reconciler has to restart an election, an address or a listener instead, it
records that here. The warning goes to the log, and `kubevip reload` prints it. The manual lists these keys.
"""

from __future__ import annotations

import logging
from typing import TYPE_CHECKING, Any

from attrs import fields

from kubevip._contract.desired import Group, Kind, LoadBalancer, VirtualIP
from kubevip._runtime.resolved import ResolvedInstance
from kubevip._structuring.scalars import key_of

if TYPE_CHECKING:
    from collections.abc import Sequence

logger = logging.getLogger("kubevip.reconcile")

#: The effect of a restart on clients. Checks, sources, agents and observers restart unnoticed.
_EFFECTS: dict[object, str] = {
    Kind.ELECTION: "its groups are elected again",
    Kind.ANNOUNCER: "its addresses are withdrawn and announced again",
    Kind.PROXY: "its load balancers restart, and their connections end",
    Group: "the group is elected again",
    VirtualIP: "the address is withdrawn and announced again",
    LoadBalancer: "the load balancer restarts, and its connections end after `drain`",
}

#: The keys that a file spells differently from the core's values; "": the value has no key of its own.
_SPELLINGS = {
    "protocol": "type", "announcers": "announce", "drainSeconds": "drain", "failBackSeconds": "failBack",
    "prefixLength": "address", "upgradeDrainSeconds": "drain", "backends": "", "hasManyHolders": "",
    "withdrawsWhenUnfit": "whenUnfit", "ownAddress": "bindTo",
}  # fmt: skip

Item = ResolvedInstance | Group | VirtualIP | LoadBalancer


class _Risk(str):
    """A warning that applies only while some nodes lack the edit."""

    __slots__ = ()


class Interruptions(list[str]):
    """The warnings about the last edit of the file, one for each restart, until `kubevip reload` prints them."""

    def take(self, *, is_everywhere: bool) -> list[str]:
        """Remove the warnings, and return each once. If all nodes have the edit, omit the risk that they differ."""
        lines = [line for line in dict.fromkeys(self) if not (is_everywhere and isinstance(line, _Risk))]
        self.clear()
        return lines

    def note(self, item: Item, keys: Sequence[str], effect: str) -> None:
        """Record that the edit of `keys` has `effect`. Kubernetes objects are ignored, because they change often."""
        # Only an item of a file has a line number.
        if item.places.root.line:
            self.append(f"{item.places.root}: the edit of {', '.join(dict.fromkeys(keys))} interrupts: {effect}")
            logger.warning("%s", self[-1])

    def note_risk(self, item: Item, cause: str) -> None:
        """Record that nodes with and without the edit may each elect a holder for the same address."""
        if item.places.root.line:
            risk = _Risk(
                f"{item.places.root}: {cause}. Until all nodes have the edit, only the probes for address conflicts "
                "prevent split brain. With BGP or `probes: 0`, stop the nodes that do not have the edit yet"
            )
            self.append(risk)
            logger.warning("%s", self[-1])

    def note_restart(self, old: Item, new: Item) -> None:
        """Record that an edit restarts `old` as `new`."""
        if isinstance(old, ResolvedInstance) and isinstance(new, ResolvedInstance):
            keys = _changed_keys(old.config, new.config) if old.provider is new.provider else ["type"]
        else:
            keys = [spelt for key in _changed_keys(old, new) if (spelt := _SPELLINGS.get(key, key))]
        effect = _EFFECTS.get(new.kind if isinstance(new, ResolvedInstance) else type(new))
        if effect:
            self.note(new, keys, effect)
        if isinstance(new, Group) and "election" in keys:
            self.note_risk(new, f"the edit gives the group {new.name} another election")
        elif isinstance(new, ResolvedInstance) and new.kind is Kind.ELECTION:
            self.note_risk(new, "the edit may separate this node's election from that of the other nodes")


def _changed_keys(old: Any, new: Any) -> list[str]:  # Any: two values of the same attrs class
    """Return the configuration keys of the fields in which `old` and `new` differ."""
    changed = [key_of(it) for it in fields(old.__class__) if it.eq and getattr(old, it.name) != getattr(new, it.name)]
    inner = _changed_keys(old.placement, new.placement) if isinstance(old, Group) else []
    return [key for key in (*changed, *inner) if key != "placement"]
