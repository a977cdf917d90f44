"""The settings of kube-vip 0.4 to 1.2: each one's variable, flag and default.

A setting is known by its variable. The type of its default is its type.
"""

from __future__ import annotations

from typing import NamedTuple


class Setting(NamedTuple):
    """A setting: its flag ("" for none) and its default."""

    flag: str
    default: bool | int | str


#: The settings that the configuration is made of.
USED = {
    "address": Setting("--address", ""),
    "vip_address": Setting("--vip", ""),
    "vip_subnet": Setting("--vipSubnet", ""),
    "vip_cidr": Setting("--cidr", ""),
    "port": Setting("--port", 6443),
    "dns_mode": Setting("--dnsMode", "first"),
    "vip_ddns": Setting("--ddns", False),
    "dhcp_mode": Setting("--dhcpMode", ""),
    "vip_interface": Setting("--interface", ""),
    "vip_servicesinterface": Setting("--serviceInterface", ""),
    "vip_nodename": Setting("--nodeName", ""),
    "instance_name": Setting("--instanceName", ""),
    "vip_loglevel": Setting("--log", 0),
    "vip_arp": Setting("--arp", False),
    "vip_arpRate": Setting("", 0),
    "cp_enable": Setting("--controlplane", False),
    "cp_namespace": Setting("--namespace", "kube-system"),
    "k8s_config_file": Setting("--k8sConfigPath", "/etc/kubernetes/admin.conf"),
    "kubernetes_addr": Setting("", ""),
    "vip_leaderelection": Setting("--leaderElection", False),
    "leader_election_type": Setting("--leaderElectionType", "kubernetes"),
    "vip_leasename": Setting("--leaseName", "plndr-cp-lock"),
    "vip_leaseduration": Setting("--leaseDuration", 5),
    "vip_renewdeadline": Setting("--leaseRenewDuration", 3),
    "vip_retryperiod": Setting("--leaseRetry", 1),
    "svc_enable": Setting("--services", False),
    "svc_election": Setting("--servicesElection", False),
    "svc_leasename": Setting("--servicesLeaseName", "plndr-svcs-lock"),
    "svc_namespace": Setting("", ""),
    "lb_class_only": Setting("--lbClassOnly", False),
    "lb_class_name": Setting("--lbClassName", "kube-vip.io/kube-vip-class"),
    "lb_class_legacy_handling": Setting("--lbClassNameLegacyHandling", True),
    "disable_service_updates": Setting("--disableServiceUpdates", False),
    "enable_endpoints": Setting("--enableEndpoints", False),
    "enable_service_security": Setting("--onlyAllowTrafficServicePorts", True),
    "enable_node_labeling": Setting("--enableNodeLabeling", False),
    "egress_podcidr": Setting("", ""),
    "egress_servicecidr": Setting("", ""),
    "lb_enable": Setting("--enableLoadBalancer", False),
    "lb_port": Setting("--lbPort", 6443),
    "lb_fwdmethod": Setting("--lbForwardingMethod", "local"),
    "prometheus_server": Setting("--prometheusHTTPServer", ":2112"),
    "health_check_port": Setting("--healthCheckPort", 0),
    "control_plane_health_check_address": Setting("--controlPlaneHealthCheckAddress", ""),
    "control_plane_health_check_period_seconds": Setting("--controlPlaneHealthCheckPeriodSeconds", 5),
    "control_plane_health_check_timeout_seconds": Setting("--controlPlaneHealthCheckTimeoutSeconds", 3),
    "control_plane_health_check_failure_threshold": Setting("--controlPlaneHealthCheckFailureThreshold", 3),
    "control_plane_health_check_ca_path": Setting("--controlPlaneHealthCheckCAPath", ""),
    "bgp_enable": Setting("--bgp", False),
    "bgp_attach_ip_to_interface": Setting("--bgpAttachIPToInterface", False),
    "bgp_as": Setting("--localAS", 65000),
    "bgp_routerid": Setting("--bgpRouterID", ""),
    "bgp_routerinterface": Setting("", ""),
    "bgp_peers": Setting("--bgppeers", ""),
    "bgp_peeraddress": Setting("--peerAddress", ""),
    "bgp_peeras": Setting("--peerAS", 65000),
    "bgp_peerpass": Setting("--peerPass", ""),
    "bgp_multihop": Setting("--multihop", False),
    "bgp_sourceif": Setting("--sourceIF", ""),
    "bgp_sourceip": Setting("--sourceIP", ""),
    "bgp_hold_time": Setting("--bgpHoldTimer", 30),
    "mpbgp_nexthop": Setting("", ""),
    "mpbgp_ipv4": Setting("", ""),
    "mpbgp_ipv6": Setting("", ""),
    "annotation": Setting("--annotations", ""),
    "vip_routingtable": Setting("--table", False),
    "vip_routingtableid": Setting("--tableID", 198),
    "vip_routingtabletype": Setting("--tableType", 1),
    "vip_routingprotocol": Setting("--routingProtocol", 248),
    "vip_cleanroutingtable": Setting("--cleanRoutingTable", False),
}

#: The features that kubevip lacks, each with its name and a remedy. Enabling one is an error, so that it is not lost
#: silently.
MISSING = {
    "vip_wireguard": (Setting("--wireguard", False), "WireGuard", "keep kube-vip for it"),
    "enable_upnp": (Setting("", False), "UPnP", "forward the ports on the router"),
    "mirror_dest_interface": (Setting("--mirrorDestInterface", ""), "traffic mirroring", "mirror with tc"),
    "zebra_enable": (Setting("--zebra", False), "Zebra client", "use vip_routingtable, and let FRR read that table"),
    "vip_packet": (Setting("--metal", False), "client of Equinix Metal", "name the peers in bgp_peers"),
    "config_file": (Setting("--config-file", ""), "reader of kube-vip's files", "set variables or flags"),
    "per_service_election_on_demand": (
        Setting("--perServiceElectionOnDemand", False),
        "election on demand",
        "set svc_election in kube-vip first",
    ),
}

#: The settings that ask for kubevip's usual behaviour, tune parts that kubevip does not have, or belong to a missing
#: feature.
WITHOUT_EFFECT = {
    "cp_detect": Setting("--autodetectcp", False),
    "vip_allow_interface_not_up": Setting("--allowInterfaceNotUp", False),
    "vip_interfaceloglobal": Setting("--loInterfaceGlobalScope", False),
    "vip_preserve_on_leadership_loss": Setting("--preserveVipOnLeadershipLoss", False),
    "vip_loseleadership": Setting("--loseLeadership", False),
    "vip_loseleadership_timeout_seconds": Setting("--loseLeadershiptTimeoutSeconds", ""),
    "vip_configmap": Setting("--configMap", ""),
    "bgp_keepalive_interval": Setting("--bgpKeepAliveInterval", ""),
    "dhcp_backoff_attempts": Setting("--dhcpBackoffAttempts", ""),
    "debounce_time": Setting("--debounceTime", ""),
    "egress_withnftables": Setting("--egressWithNftables", True),
    "enable_endpointslices": Setting("--enableEndpointSlices", True),
    "zebra_url": Setting("--zebraUrl", ""),
    "zebra_version": Setting("--zebraVersion", ""),
    "zebra_software_name": Setting("--zebraSoftwareName", ""),
    "etcd_ca_cert": Setting("--etcdCACert", ""),
    "etcd_cert": Setting("--etcdCert", ""),
    "etcd_key": Setting("--etcdKey", ""),
    "etcd_endpoints": Setting("--etcdEndpoints", ""),
    "vip_packetproject": Setting("--metalProject", ""),
    "vip_packetprojectid": Setting("--metalProjectID", ""),
    "provider_config": Setting("--provider-config", ""),
    **dict.fromkeys(
        (
            *("vip_singlenode", "vip_startleader", "vip_addpeerstolb", "vip_leaseannotations", "vip_skipdad"),
            *("egress_clean", "egress_enableinternalsnat", "iptables_backend", "backend_health_check_interval"),
        ),
        Setting("", ""),
    ),
}

SETTINGS = {**USED, **{name: it[0] for name, it in MISSING.items()}, **WITHOUT_EFFECT}

#: Other spellings of variables, and of flags.
OLD_VARIABLES = {
    "enableUPNP": "enable_upnp",
    "INSTANCE_NAME": "instance_name",
    "EGRESS_CLEAN": "egress_clean",
    "bgp_source_if": "bgp_sourceif",
    "bgp_source_ip": "bgp_sourceip",
}
SHORT_FLAGS = {
    "cp_namespace": ("-n",),
    "vip_configmap": ("-c",),
    "vip_packet": ("--packet",),
    "prometheus_server": ("--promethuesHTTPServer",),
}

#: The timing of Leases from kube-vip 1.1 on. `USED` has that of the versions before.
LONG_TIMING = {"vip_leaseduration": 15, "vip_renewdeadline": 10, "vip_retryperiod": 2}
