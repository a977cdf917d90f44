"""Looks, for `kubevip doctor`, whether Services may be read, and at the mode of kube-proxy."""

from __future__ import annotations

from typing import TYPE_CHECKING

from kubevip import Finding
from kubevip_k8s import SERVICES, ApiError

if TYPE_CHECKING:
    from collections.abc import Sequence

    from kubevip import Outlook
    from kubevip_k8s import Api

#: The device on which kube-proxy has the address of every Service, in its mode "ipvs".
IPVS_DEVICE = "kube-ipvs0"

ANSWER_SECONDS = 5.0


async def examine(api: Api, outlook: Outlook) -> Sequence[Finding]:
    """Read one Service, and look for the device of kube-proxy's mode "ipvs"."""
    findings: list[Finding] = []
    if outlook.machine.interface(IPVS_DEVICE) is not None:
        findings.append(
            Finding(fact="kube-proxy runs in the mode ipvs: it balances, and should have `strictARP: true`")
        )
    try:
        await api.request("GET", SERVICES.path(), query={"limit": "1"}, timeout_seconds=ANSWER_SECONDS)
    except ApiError as error:
        findings.append(
            Finding(
                fact=str(error),
                consequence="Services that are new or changed are not followed; what is held stays",
                remedy="see whether the API server runs, and whether these credentials may read services",
            )
        )
    else:
        findings.append(Finding(fact="the API answers, and Services can be read"))
    return findings
