"""Looks, for `kubevip doctor`, whether Services may be read, and at the mode of kube-proxy."""

from __future__ import annotations

from pathlib import Path
from typing import TYPE_CHECKING

from kubevip import Finding
from kubevip_k8s import SERVICES, ApiError

if TYPE_CHECKING:
    from collections.abc import Sequence

    from kubevip import Outlook
    from kubevip_k8s import Api

#: The device on which kube-proxy has the address of every Service, in its mode "ipvs".
IPVS_DEVICE = "kube-ipvs0"

#: With `strictARP` kube-proxy sets this to 1.
ARP_IGNORE = Path("/proc/sys/net/ipv4/conf/all/arp_ignore")

ANSWER_SECONDS = 5.0


def _judge_ipvs() -> Finding:
    """Judge whether kube-proxy keeps this node from answering ARP for the addresses on its device."""
    if ARP_IGNORE.read_text().strip() in ("1", "2", "8"):  # ip-sysctl.rst: no answer for another device's address
        return Finding(fact="kube-proxy runs in the mode ipvs, with strictARP")
    return Finding(
        fact="kube-proxy runs in the mode ipvs, without strictARP",
        consequence="nodes without kubevip, or without its fence, answer ARP for the address of every Service",
        remedy="set `strictARP: true` in kube-proxy's configuration, and restart kube-proxy",
    )


async def examine(api: Api, outlook: Outlook) -> Sequence[Finding]:
    """Read one Service, and look for the device of kube-proxy's mode "ipvs"."""
    findings: list[Finding] = []
    if outlook.machine.interface(IPVS_DEVICE) is not None:
        findings.append(_judge_ipvs())
    try:
        await api.request("GET", SERVICES.path(), query={"limit": "1"}, timeout_seconds=ANSWER_SECONDS)
    except ApiError as error:
        findings.append(
            Finding(
                fact=str(error),
                consequence="Services that are new or changed are not followed; held addresses stay",
                remedy="see whether the API server runs, and whether these credentials may read services",
            )
        )
    else:
        findings.append(Finding(fact="the API answers, and Services can be read"))
    return findings
