"""Applies the environment variables of early kube-vip versions, which override keys of a file in the original format.

Each variable replaces its key in the parsed file before validation. The value is therefore validated like any value in
the file, but an error names the variable. Most `lb_...` variables apply to the first load balancer, which is created if
the file has none.
"""

from __future__ import annotations

from typing import TYPE_CHECKING, cast

from kubevip import Place, Places, Problem, Severity

if TYPE_CHECKING:
    from collections.abc import Callable, Mapping

    from kubevip_source_file._text.yaml import Path

#: The spellings that Go's strconv.ParseBool accepts, because kube-vip parsed these variables with that function.
_TRUE = ("1", "t", "T", "TRUE", "true", "True")
_FALSE = ("0", "f", "F", "FALSE", "false", "False")


def _boolean(text: str) -> object:
    """Parse a boolean. Return any other text unchanged, so that the key's validation rejects it."""
    if text in _TRUE:
        return True
    if text in _FALSE:
        return False
    return text


def _integer(text: str) -> object:
    """Parse a decimal number. Return any other text unchanged, so that the key's validation rejects it."""
    return int(text) if text.isascii() and text.isdigit() and len(text) < 10 else text


def _endpoint(text: str) -> dict[str, object]:
    """Parse ADDRESS:PORT. An IPv6 address may be enclosed in brackets."""
    address, _, port = text.rpartition(":")
    return {"address": address.removeprefix("[").removesuffix("]"), "port": _integer(port)}


def _peer(text: str) -> object:
    """Parse ID:ADDRESS:PORT."""
    name, _, rest = text.partition(":")
    return {"id": name, **_endpoint(rest)}


def _peers(text: str) -> object:
    return [_peer(part.strip()) for part in text.split(",") if part.strip()]


def _backends(text: str) -> object:
    return [_endpoint(part.strip()) for part in text.split(",") if part.strip()]


#: For each variable: the path of the key that it overrides, and the function that parses its value.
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

#: The variables for the prefix length of the virtual IP. If both are set, the first one applies.
PREFIX_VARIABLES = ("vip_subnet", "vip_cidr")

#: Variables of early kube-vip versions that kubevip ignores, each with advice on what to use instead.
OBSOLETE: Mapping[str, str] = {
    "vip_loglevel": "use --log-level or KUBEVIP_LOG_LEVEL",
    "vip_configmap": "it selects a source where there is no file; here write sources: {k8s: {mode: configmap}}",
    "vip_remotepeers": "kube-vip never read it; use vip_peers",
}

#: Variables of later kube-vip versions, which have no configuration file. Only `kubevip manager` reads them.
_OF_MANAGER = ("address", "cp_enable", "svc_enable")


def warnings_of_manager(environment: Mapping[str, str]) -> tuple[Problem, ...]:
    """Return a warning for each variable that only `kubevip manager` reads."""
    advice = "is ignored: only `kubevip manager` reads the variables of a kube-vip manifest"
    return tuple(_warning(name, advice) for name in _OF_MANAGER if environment.get(name))


def variables_of_a_file(environment: Mapping[str, str]) -> list[str]:
    """Return the names of the variables in `OVERRIDES` that are set in `environment`."""
    return [name for name in OVERRIDES if environment.get(name)]


def warnings_beside_native(environment: Mapping[str, str]) -> tuple[Problem, ...]:
    """Return a warning for each kube-vip variable that is set. A file in the native format ignores these variables."""
    return tuple(
        _warning(name, "is ignored: the file is of the native format")
        for name in (*OVERRIDES, *PREFIX_VARIABLES, *OBSOLETE)
        if environment.get(name)
    ) + warnings_of_manager(environment)


def override(
    data: dict[str, object], places: Places, environment: Mapping[str, str]
) -> tuple[Places, tuple[Problem, ...]]:
    """Apply the environment variables to `data`, whose keys must already be spelled as in `OVERRIDES`.

    :returns: the updated `places`, in which each overridden key points to its variable, and any warnings.
    """
    inner = dict(places.inner)
    for name, (path, read) in OVERRIDES.items():
        text = environment.get(name)
        if not text:
            continue
        target = _first_load_balancer(data) if path[0] == "loadBalancers" else data
        if target is None:
            continue  # `loadBalancers` is not a list of mappings, which validation reports later

        # Replace the file's line numbers for this key, so that errors name the variable.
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
    """Return the first entry of `loadBalancers`, and create it if needed. Return None if the key is malformed."""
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
