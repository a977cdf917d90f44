"""Detects whether a file has the native format, has kube-vip's original format, or is not a kubevip configuration.

The native format has the key `apiVersion`. `read_format` passes the parsed YAML to the reader of the right format,
which returns the desired state (`Desired`): the virtual IPs, load balancers and plugins to run. `Places` maps each key
to its line in the file, for error messages.
"""

from __future__ import annotations

import re
from collections.abc import Iterator, Mapping
from typing import TYPE_CHECKING, cast

from kubevip import Desired, Place, Places, Problem
from kubevip.errors import ConfigError
from kubevip_source_file._native.reader import read_native
from kubevip_source_file._native.shape import API_VERSION, KINDS
from kubevip_source_file._original.environment import warnings_beside_native
from kubevip_source_file._original.reader import read_original
from kubevip_source_file._original.shape import KEYS

if TYPE_CHECKING:
    from collections.abc import Sequence

#: Top-level keys that only the native format has.
_ONLY_NATIVE = frozenset({*KINDS, "cluster", "groups", "virtualIPs"})
#: Top-level keys that only the original format has, in lower case.
_ONLY_ORIGINAL = frozenset(key.lower() for key in KEYS[()]) - {"loadbalancers"}

_POOLS_ADVICE = (
    "these are address pools, which belong in the cluster's ConfigMap kube-system/plndr and not in a configuration: "
    "apply that with kubectl, and `kubevip pools` shows what is wrong with them"
)

#: Patterns that recognize the configuration files of other products.
_FOREIGN = {
    "keepalived": re.compile(rb"^[ \t]*(global_defs|vrrp_instance|vrrp_script|virtual_server)[\s{]", re.MULTILINE),
    "HAProxy": re.compile(rb"^[ \t]*((global|defaults)[ \t\r]*$|(frontend|backend|listen)[ \t]+\w)", re.MULTILINE),
}


def refuse_foreign(data: bytes, file: str) -> None:
    """Refuse a file of keepalived or HAProxy, and name the command that converts it.

    :raises ConfigError: for such a file.
    """
    if b"apiVersion" in data:
        return
    for product, pattern in _FOREIGN.items():
        if pattern.search(data):
            message = f"this is a file of {product}: `kubevip import {file}` prints a configuration that replaces it"
            raise ConfigError([Problem(place=Place(file=file), message=message)])


def read_format(
    data: Mapping[str, object], places: Places, environment: Mapping[str, str]
) -> tuple[Desired, tuple[Problem, ...]]:
    """Detect the format of a parsed file, and read it. Return the desired state and any warnings.

    :raises ConfigError: if the file is invalid. The error has all problems, and the part of the file that is valid.
    """
    version = data.get("apiVersion")
    if version == API_VERSION:
        desired, warnings = read_native(data, places)
        return desired, (*warnings, *warnings_beside_native(environment))
    if version is not None and isinstance(data.get("kind"), str):
        raise ConfigError([places.problem(_explain_kubernetes_object(data), "kind")])
    if version is not None:
        message = (
            f"expected {API_VERSION}, got {str(version)[:60]!r}; a file without this key is of kube-vip's own format"
        )
        raise ConfigError([places.problem(message, "apiVersion")])

    if _has_pools(data):
        raise ConfigError([places.problem(_POOLS_ADVICE, next(iter(data)))])
    native = next((key for key in data if key in _ONLY_NATIVE), None)
    if native is None and any("bindTo" in it for it in _mappings(data.get("loadBalancers"))):
        native = "bindTo"
    if native is None or not _ONLY_ORIGINAL.isdisjoint(key.lower() for key in data):
        return read_original(data, places, environment)

    # The file has native keys but lacks `apiVersion`. Report that, together with the file's other problems.
    mistyped = next((key for key in data if key.lower() == "apiversion"), None)
    if mistyped is not None:
        missing = places.problem('unknown key, did you mean "apiVersion"?', mistyped)
        data = {key: value for key, value in data.items() if key != mistyped}
    else:
        message = f'add "apiVersion: {API_VERSION}": "{native}" is a key of that format'
        missing = Problem(place=Place(file=places.root.file, line=1), message=message)
    problems: Sequence[Problem] = ()
    try:
        desired, _ = read_native({"apiVersion": API_VERSION, **data}, places)
    except ConfigError as error:
        if error.rest is None:
            raise
        desired = error.rest
        problems = error.problems
    raise ConfigError((missing, *problems), desired)


def _has_pools(data: Mapping[str, object]) -> bool:
    """Return whether `data` is the ConfigMap that defines address pools, or is the `data` section of that ConfigMap."""
    tables = (data, *_mappings(data.get("data")))
    return any(str(key).startswith(("cidr-", "range-")) for table in tables for key in table)


def _explain_kubernetes_object(data: Mapping[str, object]) -> str:
    """Return the error message for a file that contains a Kubernetes object instead of a configuration."""
    kind = str(data["kind"])[:60]
    if kind == "ConfigMap" and _has_pools(data):
        return _POOLS_ADVICE
    if kind == "ConfigMap":
        return "this is a ConfigMap of Kubernetes, not a configuration: save the text below its `data` as a file"
    containers = [it for it in _mappings(data) if "kube-vip" in str(it.get("image", ""))]
    if not containers:
        return f"this is a {kind} of Kubernetes, not a configuration; `kubevip sample config` prints one to begin with"
    return (
        f"this is a {kind} of kube-vip, not a configuration: give it kubevip's image, and it runs as it is; "
        "`kubevip manager --print` with its variables prints the configuration"
    )


def _mappings(value: object) -> Iterator[Mapping[str, object]]:
    """Yield every mapping in `value`, recursively. The YAML reader has already limited the depth of nesting."""
    if isinstance(value, Mapping):
        mapping = cast("Mapping[str, object]", value)
        yield mapping
        for inner in mapping.values():
            yield from _mappings(inner)
    elif isinstance(value, list):
        for inner in cast("list[object]", value):
            yield from _mappings(inner)
