"""Configures the Kubernetes source from environment variables, when kubevip starts without a configuration file.

This lets kubevip replace the image in the Pods that kube-vip runs for Services. The result is a `Section`: the keys
that the configuration would have had under `sources.k8s`, with the variable that each key came from, for messages.
"""

from __future__ import annotations

import logging
from typing import TYPE_CHECKING

from kubevip import Place, Places, Problem, Section
from kubevip.errors import ConfigError
from kubevip_source_k8s._config import CONFIG_MAP, Balance, Mode

if TYPE_CHECKING:
    from collections.abc import Mapping

#: The values that Go's strconv.ParseBool accepts, with which kube-vip reads these variables.
_TRUE = ("1", "t", "T", "TRUE", "true", "True")
_FALSE = ("0", "f", "F", "FALSE", "false", "False")

#: The variables of kube-vip's control plane. They override keys of a configuration file, and are an error without one.
FILE_OVERRIDES = (
    "vip_address",
    "vip_singlenode",
    "vip_startleader",
    "vip_leaderelection",
    "vip_addpeerstolb",
    "vip_localpeer",
    "vip_peers",
    "vip_packet",
    "lb_enable",
    "lb_backends",
)


def from_environment(environment: Mapping[str, str]) -> Section | None:
    """Build the source's section from environment variables, or return None if none is set.

    `vip_interface`, `vip_configmap` and `vip_arp` are the variables of kube-vip's service Pods. If none of them is set,
    KUBECONFIG selects the Services of its cluster. kubevip balances those Services if `--plugins` names its TCP proxy.
    Otherwise kube-proxy balances them. In both cases, `enable_service_security=false` turns the port filter off.

    :raises ConfigError: when a variable is invalid, or needs a configuration file.
    """
    ignored = [name for name in ("address", "cp_enable", "svc_enable") if environment.get(name)]
    if ignored:
        logging.getLogger("kubevip.k8s").warning("%s: only `kubevip manager` reads that", ", ".join(ignored))
    if not any(environment.get(name) for name in ("vip_interface", "vip_configmap", "vip_arp")):
        if not environment.get("KUBECONFIG"):
            return None
        balance = Balance.KUBEVIP if "tcp" in environment.get("KUBEVIP_PLUGINS", "").split(",") else Balance.KUBE_PROXY
        data = {"mode": Mode.SERVICES.value, "balance": balance.value, **_read_filter(environment)}
        return Section(provider="k8s", data=data, places=Places(root=Place(file="environment")))
    problems = [
        _problem(name, "belongs to a configuration file, and there is none: name one with --config, or leave it out")
        for name in FILE_OVERRIDES
        if environment.get(name) and environment[name] not in _FALSE
    ]
    arp = environment.get("vip_arp") or "false"
    if arp not in (*_TRUE, *_FALSE):
        problems.append(_problem("vip_arp", f'expected true or false, got "{arp[:80]}"'))
    if problems:
        raise ConfigError(problems)
    keys = {"configMap": "vip_configmap", "interface": "vip_interface", "announce": "vip_arp"}
    inner: dict[tuple[str | int, ...], Place] = {
        (key,): Place(file="environment", path=(name,)) for key, name in keys.items()
    }
    return Section(
        provider="k8s",
        data={
            "mode": Mode.CONFIG_MAP.value,
            "configMap": environment.get("vip_configmap") or CONFIG_MAP,
            "interface": environment.get("vip_interface") or "auto",
            "announce": ["address", "arp"] if arp in _TRUE else ["address"],
            **_read_filter(environment),
        },
        places=Places(root=Place(file="environment"), inner=inner),
    )


def _read_filter(environment: Mapping[str, str]) -> dict[str, bool]:
    """Return the key that turns the port filter off, if the environment asks for that."""
    name = "enable_service_security"
    value = environment.get(name) or "true"
    if value not in (*_TRUE, *_FALSE):
        raise ConfigError([_problem(name, f'expected true or false, got "{value[:80]}"')])
    return {} if value in _TRUE else {"onlyServicePorts": False}


def _problem(name: str, message: str) -> Problem:
    return Problem(place=Place(file="environment", path=(name,)), message=message)
