"""Registers the election "vrrp": a plugin that decides by VRRP which node holds a virtual IP.

VRRP needs only two machines, and one of them may run keepalived. It is "not exclusive": without a quorum, a network
partition can cause a split brain. The `Provider` gives kubevip's core the configuration class, and the functions for
the daemon (`open`), `kubevip check` (`describe`) and `kubevip doctor` (`examine`).
"""

from __future__ import annotations

from contextlib import AbstractAsyncContextManager
from typing import TYPE_CHECKING

from kubevip import Provider, hookimpl
from kubevip_election_vrrp._config import VrrpConfig

if TYPE_CHECKING:
    from collections.abc import Iterable, Sequence

    from kubevip import Description, ElectionProvider, Finding, Host, Outlook
    from kubevip.abc import Election


def open_vrrp(config: VrrpConfig, host: Host) -> AbstractAsyncContextManager[Election]:
    """Open the election."""
    from kubevip_election_vrrp._election import open_election

    return open_election(config, host)


def describe_vrrp(config: VrrpConfig, outlook: Outlook) -> Description:
    """Describe each router's advertisements."""
    from kubevip_election_vrrp._describe import describe

    return describe(config, outlook)


async def examine_vrrp(config: VrrpConfig, outlook: Outlook) -> Sequence[Finding]:
    """Compare the advertisements on the segment with this node's."""
    from kubevip_election_vrrp._describe import examine

    return await examine(config, outlook)


VRRP = Provider(
    name="vrrp",
    summary="VRRP: two machines are enough, one may run keepalived; not exclusive",
    config=VrrpConfig,
    open=open_vrrp,
    describe=describe_vrrp,
    examine=examine_vrrp,
    is_exclusive=False,
    problem_kinds={
        "vrrp-gateway": "The gateway does not answer, so this node is unfit.",
        "vrrp-mismatch": "Another router with the same ID has different settings.",
        "vrrp-password": "The password file cannot be used. The previous password stays in use.",
        "vrrp-stranger": "This node is not listed in `members`.",
        "vrrp-unheard": "This node cannot send advertisements.",
    },
)


@hookimpl
def kubevip_elections() -> Iterable[ElectionProvider]:
    """Provide the election."""
    yield VRRP
