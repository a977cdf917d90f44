"""Converts the ConfigMap of MetalLB before 0.13 into the objects of today's MetalLB, for `kubevip import`.

kubevip reads those objects, such as IPAddressPool, from the cluster. The input may also be Helm values.
"""

from __future__ import annotations

import re
from typing import TYPE_CHECKING, Any, cast

import yaml

from kubevip.status import printable
from kubevip_import._files import file_error
from kubevip_import._writing import Dumper

if TYPE_CHECKING:
    from collections.abc import Iterator

    from kubevip_import._files import File

_NAMESPACE = "metallb-system"
#: Helm's values have the configuration at `configInline`; a release of Flux has the values at `spec.values`.
_PATHS = (("data", "config"), ("configInline",), ("values", "configInline"), ("spec", "values", "configInline"), ())
#: A document with more values than this is recursive, or expands its aliases excessively.
_MAX_VALUES = 100_000


def is_metallb(text: str) -> bool:
    """Return whether a text has the pools of MetalLB's old format."""
    return re.search(r"address-pools\"?:", text) is not None


def convert_metallb(file: File) -> tuple[str, list[str]]:
    """Return the objects as YAML, and a line for each setting that is lost or invalid.

    :raises ConfigError: when the file cannot be converted, or the extra `k8s` is missing.
    """
    try:
        from kubevip_k8s.pools import convert_legacy, load_yaml, read_pools
    except ImportError:
        raise file_error(file.name, "is of MetalLB; to convert it, run: pip install 'kubevip[k8s]'") from None
    try:
        documents = [load_yaml(it) for it in re.split(r"^---.*$", file.text, flags=re.MULTILINE)]
        found, namespace = next((it for document in documents for it in _find(document)), (None, ""))
        config = load_yaml(found) if isinstance(found, str) else found
        _check_size(config)
        objects, unknown = convert_legacy(config, namespace)
    except ValueError as error:
        raise file_error(file.name, str(error)) from None
    remarks = [f"lost: {it}: MetalLB has no such key" for it in unknown]
    remarks = [printable(it) for it in (*remarks, *map(str, read_pools(metallb=objects).problems))]
    comments = "".join(f"# {printable(it)}\n" for it in (f"Converted from {file.name}.", *remarks))
    return comments + yaml.dump_all(objects, Dumper=Dumper, sort_keys=False, default_flow_style=None), remarks


def _find(document: object) -> Iterator[tuple[object, str]]:
    """Yield the configuration in a document, as a text or a mapping, and its namespace."""
    for path in _PATHS:
        found = _at(document, *path)
        has_pools = is_metallb(found) if isinstance(found, str) else _at(found, "address-pools") is not None
        if has_pools:
            yield found, str(_at(document, "metadata", "namespace") or _NAMESPACE)


def _at(value: Any, *path: str) -> Any:  # Any: YAML
    for key in path:
        value = value.get(key) if hasattr(value, "get") else None
    return value


def _check_size(config: Any) -> None:
    """Raise `ValueError` if a YAML document has too many values, counting each use of an alias."""
    values = [config]
    for value in values:  # a breadth-first walk: the loop appends to this list
        if hasattr(value, "values"):
            values += value.values()
        elif type(value) is list:
            values += cast("Any", value)
        if len(values) > _MAX_VALUES:
            raise ValueError(f"has more than {_MAX_VALUES} values")
