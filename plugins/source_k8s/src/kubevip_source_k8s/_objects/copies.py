"""Converts the cached objects of a cluster to and from JSON lines, the format of the disk cache. No I/O.

The disk cache lets kubevip start while the Kubernetes API server is unreachable. The first line is a header. Each
collection then has one line with its API path and version, followed by one line for each object. An object has only the
fields that kubevip reads (its kept form).
"""

from __future__ import annotations

import json
from typing import TYPE_CHECKING, Any, cast

from attrs import frozen

from kubevip_k8s.fields import Key
from kubevip_k8s.pools import labels_of
from kubevip_source_k8s._objects.endpoints import Endpoint
from kubevip_source_k8s._objects.kept import EndpointList
from kubevip_source_k8s._objects.node import NO_NETWORK, NodeInfo

if TYPE_CHECKING:
    from collections.abc import Iterable, Iterator, Mapping

    from kubevip_k8s import JsonObject

#: The first line has this number, and the identity of the cluster.
FORMAT = 1


@frozen(kw_only=True)
class Copy:
    """The cached objects of the collection at the API path `path`, as of the resourceVersion `version`."""

    path: str
    version: str
    objects: Mapping[Key, Any]  # Any: the kept form of an object depends on its kind


def lines_of(cluster: str, copies: Iterable[Copy]) -> Iterator[str]:
    """Encode copies as one line for each object, so that no step works on all objects at once."""
    yield json.dumps({"format": FORMAT, "cluster": cluster})
    for copy in copies:
        yield json.dumps({"path": copy.path, "version": copy.version})
        for key, kept in copy.objects.items():
            yield json.dumps([key, _encode(kept)], separators=(",", ":"))


def read_copies(lines: Iterable[str]) -> tuple[str, tuple[Copy, ...]]:
    """Return the cluster, and its copies.

    :raises ValueError: when the lines are not in the format of `lines_of`.
    """
    header = dict[str, Any]()
    copies = list[Copy]()
    objects = dict[Key, Any]()
    for line in lines:
        value: Any = json.loads(line)
        match value:
            case {"format": int(version)} if not header and version == FORMAT:
                header = value
            case {"path": str(path), "version": str(version)} if header:
                objects = dict[Key, Any]()
                copies.append(Copy(path=path, version=version, objects=objects))
            case [[str(namespace), str(name)], kept] if copies:
                objects[namespace, name] = _decode(kept)
            case _:
                raise ValueError(f"unexpected line: {line[:80]!r}")
    if not header:
        raise ValueError("it is empty")
    return str(header.get("cluster", "")), tuple(copies)


def _encode(kept: Any) -> Any:
    """Return a cached object as JSON data. Of a Node, only the facts that decide where addresses go are saved."""
    if isinstance(kept, NodeInfo):
        return {
            NO_NETWORK: kept.lacks_network,
            "cordoned": kept.is_leaving,
            "excluded": kept.is_excluded,
            "labels": kept.labels,
            "annotations": kept.annotations,
        }
    if not isinstance(kept, EndpointList):
        return kept
    return {
        "service": kept.service,
        "endpoints": [[it.address, it.node, it.is_ready, it.is_serving, it.ports] for it in kept.endpoints],
    }


def _decode(plain: Any) -> Any:
    """Reverse `_encode`."""
    if not isinstance(plain, dict):
        raise ValueError("expected an object")
    if "excluded" in plain:
        return _node(cast("JsonObject", plain))
    if "endpoints" not in plain:
        return cast("JsonObject", plain)
    namespace, name = cast("tuple[str, str]", plain["service"])
    return EndpointList(
        service=(namespace, name), endpoints=tuple(map(_endpoint, cast("list[Any]", plain["endpoints"])))
    )


def _node(plain: JsonObject) -> NodeInfo:
    return NodeInfo(
        lacks_network=plain.get(NO_NETWORK) is True,
        is_leaving=plain.get("cordoned") is True,
        is_excluded=plain.get("excluded") is True,
        labels=labels_of(plain, "labels"),
        annotations=labels_of(plain, "annotations"),
    )


def _endpoint(plain: Any) -> Endpoint:
    address, node, is_ready, is_serving, ports = plain
    found = tuple((str(name), str(protocol), int(number)) for name, protocol, number in ports)
    return Endpoint(address=address, node=node, is_ready=is_ready, is_serving=is_serving, ports=found)
