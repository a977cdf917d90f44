"""Describes the source for `kubevip check` and `plan`, and examines the cluster for `kubevip doctor`.

These commands run without a daemon. `describe` and `make_sample_state` look only at the configuration of the Kubernetes
source. `examine` also contacts the API server, and reads the node's interfaces from the `Outlook`, the core's
description of the node that is being checked.
"""

from __future__ import annotations

from ipaddress import ip_address
from pathlib import Path
from typing import TYPE_CHECKING

from kubevip import Description, Desired, Finding, LoadBalancer, Place, Problem, Severity, VirtualIP
from kubevip_k8s import SERVICES, ApiError
from kubevip_source_k8s._config import Mode
from kubevip_source_k8s._objects.eligibility.subnets import IPVS_DEVICE
from kubevip_source_k8s._objects.peers import make_announcer
from kubevip_source_k8s._objects.settings import PLACES, make_settings

if TYPE_CHECKING:
    from collections.abc import Iterator, Sequence

    from kubevip import Outlook
    from kubevip_k8s import Api
    from kubevip_source_k8s._config import K8sSourceConfig

#: With `strictARP` kube-proxy sets this to 1.
ARP_IGNORE = Path("/proc/sys/net/ipv4/conf/all/arp_ignore")

ANSWER_SECONDS = 5.0


def describe(config: K8sSourceConfig) -> Description:
    """Describe the objects to read and the holder of their addresses; warn of a missing kubeconfig."""
    problems: list[Problem] = []
    if config.kubeconfig is not None and not config.kubeconfig.exists():
        message = f"{config.kubeconfig} does not exist"
        place = Place(file="", path=("kubeconfig",))
        problems.append(Problem(place=place, message=message, severity=Severity.WARNING))
    if not config.write_status and not config.balances:
        message = (
            "kube-proxy balances only the addresses in the status of a Service, and nothing here writes them there: "
            "leave this out, or take balance: kubevip"
        )
        place = Place(file="", path=("writeStatus",))
        problems.append(Problem(place=place, message=message, severity=Severity.WARNING))
    return Description(lines=tuple(_lines(config)), problems=tuple(problems))


def make_sample_state(config: K8sSourceConfig) -> Desired:
    """Return a desired state with one sample address, so that the core can validate it without reading the cluster."""
    settings = make_settings(config, node="")
    vip = VirtualIP(
        name="of everything that is read",
        address=ip_address("192.0.0.8"),  # RFC 7600: the dummy address, which no file has
        group=settings.group,
        interface=config.interface,
        announcers=config.announce,
        places=PLACES,
    )
    listener = LoadBalancer(
        name=vip.name, protocol="tcp", proxy=config.proxy or "tcp", port=1, bind_to=(vip.name,), places=PLACES
    )
    instances = settings.instances
    if config.bgp is not None:
        announcer, _ = make_announcer(config, {}, {})
        instances = (*instances, announcer)
    return Desired(
        instances=instances,
        groups=settings.groups,
        vips=(vip,),
        load_balancers=(listener,) if config.balances else (),
    )


def _lines(config: K8sSourceConfig) -> Iterator[str]:
    if config.mode is Mode.CONFIG_MAP:
        yield f"the entries of ConfigMap {config.namespace}/{config.config_map}"
    else:
        where = f"namespace {', '.join(config.namespaces)}" if config.namespaces else "all namespaces"
        anything = "those that the cloud provider gave" if config.only_allocated else "any; `addresses` limits them"
        permitted = ", ".join(map(str, config.addresses)) or anything
        yield f"Services of type LoadBalancer in {where}; addresses: {permitted}"
    who = "kubevip's listeners" if config.balances else "kube-proxy"
    if config.group is not None:
        holder = f"group {config.group}"
    elif config.election is not None:
        holder = f"election {config.election}{', spread over its nodes' if config.spread else ''}"
    else:
        holder = f"Lease {config.own_lease}"
    yield f"held by {holder}; announced by {' and '.join(config.announce)}; balanced by {who}"


def _check_ipvs() -> Finding:
    """Check whether kube-proxy stops this node from answering ARP for the addresses on kube-ipvs0."""
    if ARP_IGNORE.read_text().strip() in ("1", "2", "8"):  # ip-sysctl.rst: no answer for another interface's address
        return Finding(fact="kube-proxy runs in the mode ipvs, with strictARP")
    return Finding(
        fact="kube-proxy runs in the mode ipvs, without strictARP",
        consequence="nodes without kubevip, or without its fence, answer ARP for the address of every Service",
        remedy="set `strictARP: true` in kube-proxy's configuration, and restart kube-proxy",
    )


async def examine(api: Api, outlook: Outlook) -> Sequence[Finding]:
    """Read one Service, and look for the interface of kube-proxy's mode "ipvs"."""
    findings: list[Finding] = []
    if outlook.machine.interface(IPVS_DEVICE) is not None:
        findings.append(_check_ipvs())
    try:
        await api.request("GET", SERVICES.path(), query={"limit": "1"}, timeout_seconds=ANSWER_SECONDS)
    except ApiError as error:
        findings.append(
            Finding(
                fact=str(error),
                consequence="Services that are new or changed are not followed; held addresses stay",
                remedy="check that the API server runs, and that these credentials may read services",
            )
        )
    else:
        findings.append(Finding(fact="the API answers, and Services can be read"))
    return findings
