"""Translates the settings of a kube-vip Pod into a kubevip configuration that behaves in the same way.

`kubevip manager` calls `configuration`, so that a user can replace kube-vip by changing only the image. The result uses
kube-vip's Leases, so both programs take part in the same election during a rolling update. It needs no permission
beyond kube-vip's role. For example, `cp_enable`, `vip_arp` and `address` become one virtual IP that is announced by
ARP, and whose holder is elected through the Lease `plndr-cp-lock`.

Each top-level key of the result configures one kind of plugin: `elections` choose the node that holds an address,
`sources` discover addresses at run time, `announcers` make the network send traffic to the holder, `agents` are
background tasks, and `observers` export metrics. The source `manager` does the jobs that only a kube-vip setup needs.
"""

from __future__ import annotations

import re
import zlib
from contextlib import suppress
from ipaddress import ip_address, ip_network
from typing import TYPE_CHECKING, Any
from urllib.parse import urlsplit

from attrs import frozen

from kubevip_k8s.options import parse_lease_name
from kubevip_manager._config import HOST_NAME
from kubevip_manager._translation.names import LONG_TIMING, SETTINGS
from kubevip_manager._translation.routing import bgp_section, route_section

if TYPE_CHECKING:
    from kubevip import Machine
    from kubevip_manager._translation.settings import Settings

Section = dict[str, Any]  # Any: YAML

ADMIN_CONF = "/etc/kubernetes/admin.conf"
#: The group and the election of the control plane's address; the election of the Services.
API = "api"
SERVICES = "services"
_MODES = {"vip_arp": "arp", "bgp_enable": "bgp", "vip_routingtable": "route"}
#: Several kube-vip Pods on one node differ in at least one of these settings.
_IDENTIFYING_SETTINGS = ("instance_name", "vip_leasename", "svc_leasename", "svc_namespace", "lb_class_name")


@frozen(kw_only=True)
class Pod:
    """What kube-vip detects in its container.

    `namespace` is the service account's namespace, or None. `kubeconfig` is the first of kube-vip's kubeconfig paths
    that exists. `own_server` is the address of the host alias `kubernetes`.
    """

    machine: Machine
    namespace: str | None = None
    kubeconfig: str | None = None
    own_server: str = "127.0.0.1"
    has_ipv6: bool = True


def instance_of(settings: Settings, pod: Pod) -> str:
    """Return an instance name that differs from those of other kube-vip manifests on the same node."""
    roles = "".join(role for role in ("cp", "svc") if settings.is_on(f"{role}_enable"))
    return f"kv-{roles}{_suffix(settings, pod)}"


def _suffix(settings: Settings, pod: Pod) -> str:
    """Return four digits that distinguish a manifest from others in the cluster; "" for one with the usual names."""
    facts = [settings.text(name) for name in _IDENTIFYING_SETTINGS]
    namespace = pod.namespace or settings.text("cp_namespace")
    if facts == [SETTINGS[name].default for name in _IDENTIFYING_SETTINGS] and namespace == "kube-system":
        return ""
    return f"{zlib.crc32(' '.join([*facts, namespace]).encode()) & 0xFFFF:04x}"


def configuration(settings: Settings, pod: Pod) -> Section:
    """Return the configuration.

    :raises ConfigError: naming the setting that is wrong, or that asks for a missing feature.
    """
    return _Writer(settings, pod).write()


class _Writer:
    """Builds one configuration, section by section."""

    def __init__(self, settings: Settings, pod: Pod) -> None:
        self._settings = settings
        self._pod = pod
        modes = [name for name in _MODES if settings.is_on(name)]
        if len(modes) != 1:
            raise settings.error((modes or ["vip_arp"])[-1], f"switch on exactly one of {', '.join(_MODES)}")
        if not settings.is_on("cp_enable") and not settings.is_on("svc_enable"):
            raise settings.error("cp_enable", "switch on cp_enable, svc_enable or both")
        if settings.text("leader_election_type") not in ("kubernetes", ""):
            remedy = "kubevip cannot elect together with kube-vip in etcd; use `kubevip run` with elections.etcd"
            raise settings.error("leader_election_type", remedy)
        self._mode = _MODES[modes[0]]
        # Whether the addresses of Services are assigned to an interface, and not only announced as routes.
        self._attaches_services = self._mode == "arp" or (
            self._mode == "bgp" and settings.is_on("bgp_attach_ip_to_interface")
        )
        self._access = self._find_access()
        self._manager: Section = {**self._access}  # the section of the source `manager`
        self._document: Section = {"apiVersion": "kubevip/v1", "elections": {}, "sources": {}}

    def write(self) -> Section:
        settings = self._settings
        if settings.is_on("cp_enable"):
            self._add_control_plane()
        if settings.is_on("svc_enable"):
            self._add_services()
        self._add_announcer()
        self._add_observers()
        if settings.is_on("enable_node_labeling"):
            self._manager["nodeLabels"] = True
        if self._attaches_services or settings.is_on("cp_enable"):
            self._add_leftover_removal()
        # "manager" comes first, because the first source wins if a Service requests the control plane's address.
        self._document["sources"] = {"manager": self._manager, **self._document["sources"]}
        return self._document

    def _add_leftover_removal(self) -> None:
        """Let the source `manager` remove the addresses that a killed kube-vip left on this node."""
        prefixes = [it for it in map(self._prefix, (4, 6)) if it is not None]
        # The kube-vip that ran here may be a version with the longer default timing.
        period = self._settings.given.get("vip_retryperiod", LONG_TIMING["vip_retryperiod"])
        leftovers: Section = {"retryPeriod": f"{period}s", "prefixes": prefixes}
        if self._mode != "arp":
            leftovers |= {"ofServices": self._attaches_services, "onLoopback": True}
        self._manager["leftovers"] = leftovers

    def _find_access(self) -> Section:
        """Return the keys for reaching the API server in the same way as kube-vip."""
        settings = self._settings
        pod = self._pod
        if pod.kubeconfig is None:
            return {}
        server = settings.text("kubernetes_addr")
        if server:
            return {"kubeconfig": pod.kubeconfig, "server": server if "://" in server else f"https://{server}"}
        if pod.kubeconfig != ADMIN_CONF or not settings.is_on("cp_enable"):
            return {"kubeconfig": pod.kubeconfig}
        host = f"[{pod.own_server}]" if ":" in pod.own_server else pod.own_server  # admin.conf points to the virtual IP
        server = f"https://{host}:{self._port('port')}"
        return {"kubeconfig": pod.kubeconfig, "server": server, "tlsServerName": "kubernetes"}

    def _add_control_plane(self) -> None:
        """Add the virtual IP of the API servers, with its election, health check and optional load balancer."""
        settings = self._settings
        has_lease = self._mode == "arp" or (self._mode == "bgp" and settings.is_on("vip_leaderelection"))
        check = self._health_check(has_lease=has_lease)
        if has_lease:
            # Up to 1.0 kube-vip's Lease is in cp_namespace, and since then in the Pod's namespace.
            leases = {self._lease("vip_leasename"), self._lease("vip_leasename", settings.text("cp_namespace"))}
            self._manager["leases"] = sorted(leases)
            keys = {"scope": "named", "leases": sorted(leases)} if len(leases) > 1 else {"lease": min(leases)}
            election = self._lease_election(**keys)
        else:
            # A route in a table has no preference that could be lowered.
            withdraws = self._mode == "route" or bool(settings.text("control_plane_health_check_address"))
            election = {"type": "anycast", "whenUnfit": "withdraw" if withdraws else "demote"}
        self._document["elections"][API] = election
        self._document["groups"] = {API: {"election": API, **({"healthCheck": check} if check else {})}}
        interface = self._choose_interface(settings.text("vip_interface"), is_on_all_nodes=not has_lease)
        self._manager["group"] = API
        self._add_addresses({"interface": interface, "announce": ["address", self._mode]})
        if settings.is_on("lb_enable"):
            if settings.text("lb_fwdmethod").lower() not in ("local", "masquerade"):
                raise settings.error("lb_fwdmethod", "kubevip has no tunnel, direct route or bypass; use masquerade")
            self._manager["balance"] = {"port": self._port("lb_port"), "backendPort": self._port("port")}

    def _choose_interface(self, named: str, *, is_on_all_nodes: bool) -> str:
        """Return the interface for some addresses. Anycast addresses use `lo`, or the nodes would detect a conflict."""
        return "lo" if is_on_all_nodes else named or ("auto" if self._mode == "arp" else "lo")

    def _add_addresses(self, placement: Section) -> None:
        """Add the control plane's address: from DHCP, from a host name, or as fixed addresses.

        :param placement: the keys `interface` and `announce` of each address.
        """
        settings = self._settings
        name = "address" if settings.text("address") or not settings.text("vip_address") else "vip_address"
        texts = settings.listed(name)
        if not texts:
            raise settings.error(name, "name the address of the control plane, or switch cp_enable off")
        is_host_name = len(texts) == 1 and re.fullmatch(HOST_NAME, texts[0]) is not None
        if texts == ["0.0.0.0"] or (is_host_name and settings.is_on("vip_ddns")):
            self._add_dhcp_address(texts[0] if is_host_name else "", placement)
            return
        if is_host_name:
            mode = settings.text("dns_mode").lower()
            if mode not in ("first", "ipv4", "ipv6", "dual"):
                raise settings.error("dns_mode", f'expected first, ipv4, ipv6 or dual, got "{mode[:40]}"')
            self._manager["hostName"] = {"name": texts[0], "families": mode, **placement}
            return
        vips = self._document["virtualIPs"] = list[Section]()
        for position, text in enumerate(texts):
            address = settings.read_address(name, text)
            if address.is_unspecified:
                raise settings.error(name, "kubevip has DHCP for one IPv4 address alone; name a fixed address")
            prefix = self._prefix(address.version) if self._mode == "arp" else None
            written = str(address) if prefix is None else f"{address}/{prefix}"
            vip = {"name": f"api{position or ''}", "address": written, "group": API, **placement}
            vips.append(vip)

    def _add_dhcp_address(self, host_name: str, placement: Section) -> None:
        """Add the control plane's address as an address from DHCP. `host_name` may be ""."""
        name = "dhcp_mode" if self._settings.text("dhcp_mode") else "dns_mode"
        if self._settings.text(name).lower() in ("ipv6", "dual"):
            raise self._settings.error(name, "kubevip has no DHCPv6; name a fixed address")
        named = {"hostName": host_name, "identifyByName": True} if host_name else {"hostName": "kube-vip"}
        self._document["sources"]["dhcp"] = {"addresses": [{"name": API, **named, "group": API, **placement}]}

    def _prefix(self, version: int) -> int | None:
        """Return the prefix length that kube-vip uses for an IP version, or None for a host prefix."""
        name = "vip_subnet" if self._settings.text("vip_subnet") else "vip_cidr"
        lengths = [it.removeprefix("/") for it in self._settings.listed(name) if it != "auto"]
        if not all(re.fullmatch(r"[0-9]{1,3}", it) and 0 < int(it) <= 128 for it in lengths):
            raise self._settings.error(name, "expected the length of a prefix, such as 32 or 32,128")
        of_family = (int(it) for it in lengths if (int(it) <= 32) == (version == 4))
        return next((it for it in of_family if it not in (32, 128)), None)

    def _health_check(self, *, has_lease: bool) -> Section | None:
        """Return the check that makes a node give up the control plane's address, or None if it needs no check."""
        settings = self._settings
        prefix = "control_plane_health_check_"
        text = settings.text(f"{prefix}address")
        if not text:
            if self._pod.kubeconfig is None and self._pod.namespace is not None:
                return {"type": "apiserver", "port": self._port("port"), "timeout": "2s"}
            # With a kubeconfig the node renews its Lease at its own API server, which is a check as well.
            return None if has_lease else self._port_check()
        try:
            url = urlsplit(text)
            host = url.hostname or ""
            port = url.port
            address = ip_address("127.0.0.1" if host in ("localhost", "kubernetes") else host)
        except ValueError:
            raise settings.error(f"{prefix}address", "expected a URL such as https://localhost:6443/livez") from None
        period = settings.number(f"{prefix}period_seconds")
        ca_file = settings.text(f"{prefix}ca_path")
        return {
            "type": "http",
            "address": str(address),
            "host": host,
            **({"port": port} if port else {}),
            "path": (url.path or "/") + (f"?{url.query}" if url.query else ""),
            "tls": url.scheme == "https",
            **({"caFile": ca_file} if ca_file else {}),
            "interval": f"{period}s",
            "timeout": f"{min(period, settings.number(f'{prefix}timeout_seconds'))}s",
            "fall": settings.number(f"{prefix}failure_threshold"),
        }

    def _port_check(self) -> Section:
        """Return a TCP check of this node's API server. A static Pod has no CA file for an HTTPS check."""
        address = self._pod.own_server
        port = self._port("port")
        with suppress(ValueError):  # kubernetes_addr names no address
            url = urlsplit(str(self._access.get("server", "")))
            address = str(ip_address(url.hostname or ""))
            port = url.port or port
        return {"type": "tcp", "address": address, "port": port}

    def _add_services(self) -> None:
        """Add the source `k8s`, which serves the addresses of Services of type LoadBalancer, and its election."""
        settings = self._settings
        namespace = settings.text("svc_namespace")
        namespaces = {"namespaces": [namespace]} if namespace else {}
        lease = self._lease("svc_leasename")
        is_exact = not settings.is_on("lb_class_legacy_handling")
        service_filter: Section = {
            **namespaces,
            "loadBalancerClass": settings.text("lb_class_name"),
            "onlyClass": settings.is_on("lb_class_only") or (is_exact and bool(settings.text("lb_class_name"))),
        }
        election, shared_lease = self._add_services_election(lease)
        self._manager["services"] = (
            service_filter if shared_lease is None else {**service_filter, "lease": shared_lease}
        )
        election_type = self._document["elections"][election]["type"]
        is_on_all_nodes = election_type == "anycast" and self._attaches_services

        interface = settings.text("vip_servicesinterface") or settings.text("vip_interface")
        source = self._document["sources"]["k8s"] = {
            **self._access,
            **service_filter,
            # The group name marks the Service statuses that these Pods write, so each manifest needs its own.
            "group": SERVICES + _suffix(settings, self._pod),
            "election": election,
            "leasePerService": settings.is_on("svc_election"),
            "interface": self._choose_interface(interface, is_on_all_nodes=is_on_all_nodes),
            "announce": ["address", self._mode] if self._attaches_services else [self._mode],
            "endpoints": "endpoints" if settings.is_on("enable_endpoints") else "auto",
            "writeStatus": not settings.is_on("disable_service_updates"),
            "mayPatch": False,
            "events": False,
            "egress": True,
            "clusterNetworks": [*self._networks("egress_podcidr"), *self._networks("egress_servicecidr")],
            "onlyServicePorts": settings.is_on("enable_service_security"),
        }

        if shared_lease is not None:
            source["followLocalPods"] = False
        if self._mode != "route" and election_type == "k8s":
            source["writeHolder"] = True
        if settings.is_on("cp_enable"):
            ports = {self._port("port"), self._port("lb_port" if settings.is_on("lb_enable") else "port")}
            source["share"] = {"group": API, "reservedPorts": sorted(ports)}
        if self._mode == "arp":
            lengths = {f"ipv{version}": bits for version in (4, 6) if (bits := self._prefix(version))}
            if lengths:
                source["prefixLengths"] = lengths
            self._add_dhcp_agent(election, interface, service_filter)

    def _add_services_election(self, lease: str) -> tuple[str, str | None]:
        """Add the election for the addresses of Services.

        Return the election's name, and `lease` if all Services share that Lease, or else None.
        """
        settings = self._settings
        elections = self._document["elections"]
        if settings.is_on("svc_election"):  # one Lease for each Service
            namespace = settings.text("svc_namespace")
            watched = {"namespace": namespace} if namespace else {}
            dhcp_lease = f"{self._lease('svc_leasename', namespace)}-dhcp"  # the DHCP client needs its own Lease
            elections[SERVICES] = self._lease_election(scope="named", leases=[dhcp_lease], **watched)
            return SERVICES, None
        if self._mode == "bgp" or (self._mode == "route" and not settings.is_on("vip_leaderelection")):
            elections[SERVICES] = {"type": "anycast"}
            return SERVICES, None
        if lease in self._manager.get("leases", ()):  # the control plane uses the same Lease
            return API, lease
        elections[SERVICES] = self._lease_election(lease=lease)
        return SERVICES, lease

    def _add_dhcp_agent(self, election: str, interface: str, service_filter: Section) -> None:
        """Add the DHCP client that gets addresses for the Services that request 0.0.0.0."""
        self._document.setdefault("groups", {})["dhcp"] = {"election": election}
        agent = {"group": "dhcp", "interface": interface or "auto", "trustAnnotations": True}
        self._document["agents"] = {"dhcp": {**agent, **service_filter, **self._access}}

    def _add_announcer(self) -> None:
        settings = self._settings
        if self._mode == "route":
            self._document["announcers"] = {"route": route_section(settings)}
        elif self._mode == "arp":
            milliseconds = settings.number("vip_arpRate")
            if milliseconds:
                self._document["announcers"] = {"arp": {"refresh": f"{max(milliseconds, 1000)}ms"}}
        elif not (prefix := settings.text("annotation")):
            self._document["announcers"] = {"bgp": bgp_section(settings, self._pod.machine)}
        elif settings.is_on("svc_enable") and not settings.is_on("cp_enable"):
            self._document["sources"]["k8s"] |= {
                "bgp": bgp_section(settings, self._pod.machine),
                "peerAnnotations": prefix,
            }
        else:
            raise settings.error("annotation", "kubevip reads peers from the Node for Services alone; set bgp_peers")

    def _add_observers(self) -> None:
        everywhere = "[::]" if self._pod.has_ipv6 else "0.0.0.0"
        observers = dict[str, Section]()
        listen = self._settings.text("prometheus_server")
        if listen:
            host, _, port = listen.rpartition(":")
            if not port.isdecimal():
                raise self._settings.error("prometheus_server", f'expected [HOST]:PORT, got "{listen[:60]}"')
            host = {"": everywhere, "localhost": "127.0.0.1"}.get(host, host)
            if int(port):
                observers["metrics"] = {"listen": f"{host}:{port}", "kubeVipNames": True}
        if self._settings.number("health_check_port"):
            observers["health"] = {"type": "metrics", "listen": f"{everywhere}:{self._port('health_check_port')}"}
        if observers:
            self._document["observers"] = observers

    def _lease(self, name: str, namespace: str = "") -> str:
        """Return NAMESPACE/NAME of a Lease. By default it is in the Pod's namespace, or else in cp_namespace."""
        text = self._settings.text(name)
        namespace = namespace or self._pod.namespace or self._settings.text("cp_namespace")
        try:
            return str(parse_lease_name(text if "/" in text else f"{namespace}/{text}"))
        except ValueError as error:
            raise self._settings.error(name, str(error)) from None

    def _lease_election(self, **keys: object) -> Section:
        duration, deadline, period = self._settings.lease_timing()
        timing = {"leaseDuration": f"{duration}s", "renewDeadline": f"{deadline}s", "retryPeriod": f"{period}s"}
        return {"type": "k8s", **keys, **timing, "mayPatch": False, **self._access}

    def _port(self, name: str) -> int:
        port = self._settings.number(name)
        if not 1 <= port <= 65535:
            raise self._settings.error(name, f"expected a port, 1-65535, got {port}")
        return port

    def _networks(self, name: str) -> list[str]:
        try:
            return [str(ip_network(it, strict=False)) for it in self._settings.listed(name)]
        except ValueError as error:
            raise self._settings.error(name, f"expected networks such as 10.244.0.0/16: {error}") from None
