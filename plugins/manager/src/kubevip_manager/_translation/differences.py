"""Warns where kubevip behaves differently from kube-vip with the given settings.

Each warning is a row of "Differences" in docs/how-to/migrate/from-kube-vip.md.
"""

from __future__ import annotations

from typing import TYPE_CHECKING

if TYPE_CHECKING:
    from collections.abc import Iterator

    from kubevip_manager._translation.settings import Settings


def find_differences(settings: Settings) -> Iterator[str]:
    """Yield a warning for each difference that a Pod with these settings may meet."""
    if not settings.is_on("svc_enable"):
        return
    yield "a Service's address stays while the Service has no endpoints, unless it follows the Pods of the policy Local"
    yield "a host name, or an address that is only in a Service's status, is not served; ask for the address"
    yield "a new Service gets one address of each family, and needs a sharing key to share it across namespaces"
    yield "kubevip does not write kube-vip.io/active-endpoint, and makes no interface for kube-vip.io/serviceVLAN"
    if "enable_service_security" not in settings.given:
        yield "a Service's address leads only to that Service's ports; enable_service_security=false opens the others"
    if settings.is_on("svc_election"):
        maximum = 100 * settings.lease_timing()[2]
        yield f"a node holds at most {maximum} Leases, and fewer with a slow API; a longer vip_retryperiod allows more"
        if settings.text("prometheus_server"):
            yield "the metrics kube_vip_service_election_* do not exist; use kube_vip_is_leader"
    elif settings.is_on("vip_arp") or (settings.is_on("vip_routingtable") and settings.is_on("vip_leaderelection")):
        yield "without svc_election the leader holds addresses of the policy Local, also while it lacks their Pods"
