"""A flowtable: established connections go from device to device, past the rules and the routing. Pure.

Attributes are those of linux/netfilter/nf_tables.h. It takes in the connections of this table only: those that
Docker or kube-proxy translate still pass their rules.
"""

from __future__ import annotations

from typing import TYPE_CHECKING

from kubevip_netfilter import nftables as nft
from kubevip_netfilter import translation as to
from kubevip_netfilter.nftables import INET, Change
from kubevip_proxy_nft._rules.chains import rules_that_count

if TYPE_CHECKING:
    from collections.abc import Iterable

_NEWFLOWTABLE = 22
_INGRESS, _FORWARD = 0, 2  # NF_NETDEV_INGRESS, NF_INET_FORWARD
_NAME = "established"


def install(table: str, devices: Iterable[str]) -> list[Change]:
    """Return the changes that let established connections of `table` pass quickly between `devices`."""
    hooked = nft.nested(3, *(nft.text(1, device) for device in devices))
    hook = nft.nested(3, nft.number(1, _INGRESS), nft.number(2, 0), hooked)
    name, title = nft.text(1, table), nft.text(2, _NAME)
    chain = name + nft.text(3, _NAME) + nft.nested(4, nft.number(1, _FORWARD), nft.number(2, 0)) + nft.text(7, "filter")
    rules = [to.is_translated() + rule for rule in rules_that_count(nft.expression("flow_offload", nft.text(1, _NAME)))]
    return [
        Change(INET, _NEWFLOWTABLE, nft.CREATE, name + title + hook),
        Change(INET, nft.NEWCHAIN, nft.CREATE, chain),
        *(Change(INET, nft.NEWRULE, nft.CREATE | nft.APPEND, name + title + nft.nested(4, rule)) for rule in rules),
    ]
