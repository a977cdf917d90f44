"""Typical variables of kube-vip, and the configuration that they become."""

from __future__ import annotations

from kubevip import Machine
from kubevip_manager._translation.configuration import ADMIN_CONF, Pod, configuration
from kubevip_manager._translation.settings import Settings

CONTROL_PLANE = {"vip_arp": "true", "cp_enable": "true", "address": "192.0.2.100"}
SERVICES = {"vip_arp": "true", "svc_enable": "true"}
BGP = {"vip_arp": "false", "bgp_enable": "true", "bgp_peers": "192.0.2.1:65001"}
STATIC = Pod(machine=Machine(), kubeconfig=ADMIN_CONF)
IN_CLUSTER = Pod(machine=Machine(), namespace="lb")


def written(pod=STATIC, **variables):
    return configuration(Settings({}, variables), pod)
