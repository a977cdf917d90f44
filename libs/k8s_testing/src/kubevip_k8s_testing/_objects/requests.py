"""The requests and responses of the fake Kubernetes API server, and the parser of their URL paths."""

from __future__ import annotations

import re
from collections.abc import Mapping
from typing import TYPE_CHECKING
from urllib.parse import unquote

from attrs import frozen

from kubevip_k8s_testing._objects.kinds import KINDS, Kind
from kubevip_k8s_testing._objects.status import Refusal

if TYPE_CHECKING:
    from kubevip_k8s_testing._objects.document import Document

#: /api/v1 or /apis/GROUP/VERSION, an optional /namespaces/NAME, then /PLURAL[/NAME[/SUBRESOURCE]]. The lookaheads keep
#: the paths of a Namespace object itself from being read as that optional prefix.
_PATH = re.compile(
    r"/(?:api/(?P<core>v1)|apis/(?P<group>[^/]+)/(?P<version>[^/]+))"
    r"(?:/namespaces/(?P<namespace>[^/]+)(?=/[^/]+(?:/[^/]+){0,2}$)(?!/(?:status|finalize)$))?"
    r"/(?P<plural>[^/]+)(?:/(?P<name>[^/]+)(?:/(?P<part>[^/]+))?)?"
)
_KINDS_BY_PATH = {(kind.resource.group, kind.resource.version, kind.resource.plural): kind for kind in KINDS.values()}
_TRUE = ("true", "True", "1")


@frozen(kw_only=True)
class Request:
    """One request. `token` is the client's bearer token; None: anonymous."""

    method: str
    path: str
    query: Mapping[str, str] = frozendict()
    content_type: str = "application/json"
    body: object = None
    token: str | None = None

    @property
    def is_watch(self) -> bool:
        """Whether the request asks for a watch."""
        return self.method == "GET" and self.query.get("watch") in _TRUE

    def has(self, flag: str) -> bool:
        """Return whether a boolean of the query is set."""
        return self.query.get(flag) in _TRUE


@frozen(kw_only=True)
class Answer:
    """The HTTP status and the body of a response."""

    status: int = 200
    body: Document | str


@frozen(kw_only=True)
class Target:
    """What a URL path names. `name` is "" for a collection, and `part` is a subresource such as "status", or ""."""

    kind: Kind
    namespace: str
    name: str
    part: str


def target_of(path: str) -> Target:
    """Return the resource and object that a path names.

    :raises Refusal: 404: no resource that is served.
    """
    found = _PATH.fullmatch(path)
    kind = found and _KINDS_BY_PATH.get((found["group"] or "", found["core"] or found["version"], found["plural"]))
    if not found or not kind:
        raise Refusal(404, "NotFound", "the server could not find the requested resource")
    namespace, name, part = (unquote(found[group] or "") for group in ("namespace", "name", "part"))
    if (namespace and not kind.resource.is_namespaced) or (name and kind.resource.is_namespaced and not namespace):
        raise Refusal(404, "NotFound", "the server could not find the requested resource")
    return Target(kind=kind, namespace=namespace, name=name, part=part)
