"""The environment variables of kube-vip's first year, which override a file of its format.

Each variable replaces its key in the file's data before the checks, so it is checked like the file, under its own name.
`lb_...` act on the first load balancer, which is made if there is none.
"""

from __future__ import annotations

from typing import TYPE_CHECKING, cast

from kubevip import Place, Places, Problem, Severity

if TYPE_CHECKING:
    from collections.abc import Callable, Mapping

    from kubevip_source_file._text.yaml import Path

#: strconv.ParseBool, which read them.
_TRUE = ("1", "t", "T", "TRUE", "true", "True")
_FALSE = ("0", "f", "F", "FALSE", "false", "False")


def _boolean(text: str) -> object:
    return True if text in _TRUE else False if text in _FALSE else text


def _integer(text: str) -> object:
    """Read a decimal number; other text stays text, which the check of the key refuses."""
    return int(text) if text.isascii() and text.isdigit() and len(text) < 10 else text


def _endpoint(text: str) -> dict[str, object]:
    """Read ADDRESS:PORT; an IPv6 address may stand in brackets."""
    address, _, port = text.rpartition(":")
    return {"address": address.removeprefix("[").removesuffix("]"), "port": _integer(port)}


def _peer(text: str) -> object:
    """Read ID:ADDRESS:PORT."""
    name, _, rest = text.partition(":")
    return {"id": name, **_endpoint(rest)}


def _peers(text: str) -> object:
    return [_peer(part.strip()) for part in text.split(",") if part.strip()]


def _backends(text: str) -> object:
    return [_endpoint(part.strip()) for part in text.split(",") if part.strip()]


#: Variable -> where its value goes in the data, and how to read it.
OVERRIDES: Mapping[str, tuple[Path, Callable[[str], object]]] = {
    "vip_interface": (("interface",), str),
    "vip_address": (("vip",), str),
    "vip_singlenode": (("singleNode",), _boolean),
    "vip_startleader": (("startAsLeader",), _boolean),
    "vip_arp": (("gratuitousARP",), _boolean),
    "vip_leaderelection": (("enableLeaderElection",), _boolean),
    "vip_addpeerstolb": (("addPeersAsBackends",), _boolean),
    "vip_localpeer": (("localPeer",), _peer),
    "vip_peers": (("remotePeers",), _peers),
    "vip_packet": (("enablePacket",), _boolean),
    "vip_packetproject": (("packetProject",), str),
    "lb_enable": (("enableLoadBalancer",), _boolean),
    "lb_name": (("loadBalancers", 0, "name"), str),
    "lb_type": (("loadBalancers", 0, "type"), str),
    "lb_port": (("loadBalancers", 0, "port"), _integer),
    "lb_backendport": (("loadBalancers", 0, "backendPort"), _integer),
    "lb_bindtovip": (("loadBalancers", 0, "bindToVip"), _boolean),
    "lb_backends": (("loadBalancers", 0, "backends"), _backends),
}

#: The variables that give kube-vip the prefix length of the address; the first that is set counts.
PREFIX_VARIABLES = ("vip_subnet", "vip_cidr")

#: Variables of that time that mean nothing here, each with its replacement.
OBSOLETE: Mapping[str, str] = {
    "vip_loglevel": "use --log-level or KUBEVIP_LOG_LEVEL",
    "vip_configmap": "it stands for a source where there is no file; here write sources: {k8s: {mode: configmap}}",
    "vip_remotepeers": "kube-vip never read it; use vip_peers",
}

#: Variables that configure a later kube-vip, which needs no file.
_OF_MANAGER = ("address", "cp_enable", "svc_enable")


def warnings_of_manager(environment: Mapping[str, str]) -> tuple[Problem, ...]:
    """Return a warning for each variable that only `kubevip manager` reads."""
    advice = "is ignored: only `kubevip manager` reads the variables of a kube-vip manifest"
    return tuple(_warning(name, advice) for name in _OF_MANAGER if environment.get(name))


def variables_of_a_file(environment: Mapping[str, str]) -> list[str]:
    """Return the variables that are set and override a file."""
    return [name for name in OVERRIDES if environment.get(name)]


def warnings_beside_native(environment: Mapping[str, str]) -> tuple[Problem, ...]:
    """Return a warning for each variable that is set although the file is of the native format."""
    return tuple(
        _warning(name, "is ignored: the file is of the native format")
        for name in (*OVERRIDES, *PREFIX_VARIABLES, *OBSOLETE)
        if environment.get(name)
    ) + warnings_of_manager(environment)


def override(
    data: dict[str, object], places: Places, environment: Mapping[str, str]
) -> tuple[Places, tuple[Problem, ...]]:
    """Write the values of the environment into `data`, whose keys are spelt as in `OVERRIDES`.

    :returns: the places of the result, and warnings.
    """
    inner = dict(places.inner)
    for name, (path, read) in OVERRIDES.items():
        if not (text := environment.get(name)):
            continue
        target = _first_load_balancer(data) if path[0] == "loadBalancers" else data
        if target is None:
            continue  # the file's value is no list of mappings, and is refused for that
        for known in [known for known in inner if known[: len(path)] == path]:
            del inner[known]
        value = target[cast("str", path[-1])] = read(text)
        inner[path] = Place(file="environment", path=(name,))
        for index in range(len(cast("list[object]", value)) if isinstance(value, list) else 0):
            inner[*path, index] = Place(file="environment", path=(name, index))
    warnings = tuple(_warning(name, remedy) for name, remedy in OBSOLETE.items() if environment.get(name))
    warnings += warnings_of_manager(environment)
    return Places(root=places.root, inner=inner), warnings


def _first_load_balancer(data: dict[str, object]) -> dict[str, object] | None:
    listed = data.setdefault("loadBalancers", [])
    if not isinstance(listed, list):
        return None
    balancers = cast("list[object]", listed)
    if not balancers:
        balancers.append({})
    first = balancers[0]
    return cast("dict[str, object]", first) if isinstance(first, dict) else None


def _warning(name: str, message: str) -> Problem:
    place = Place(file="environment", path=(name,))
    return Problem(place=place, message=message, severity=Severity.WARNING)
