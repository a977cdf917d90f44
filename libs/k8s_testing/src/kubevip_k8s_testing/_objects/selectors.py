"""Parses the `labelSelector` and `fieldSelector` of a list or watch in the fake Kubernetes API server.

Each requirement becomes a test: the name of a label or field, and a predicate for its value.
"""

from __future__ import annotations

import re
from typing import TYPE_CHECKING

from attrs import field, frozen

from kubevip_k8s_testing._objects.document import Document, at, mapping
from kubevip_k8s_testing._objects.kinds import full_name
from kubevip_k8s_testing._objects.status import bad_request

if TYPE_CHECKING:
    from collections.abc import Callable, Mapping

    from kubevip_k8s import Resource

_COMMA = re.compile(r",(?![^()]*\))")  # not those within "in (a, b)"
_NAME = r"[A-Za-z0-9][A-Za-z0-9._/-]*"
_SET = re.compile(rf"({_NAME})\s+(in|notin)\s*\(([^()]*)\)")
_EQUAL = re.compile(rf"({_NAME})\s*(==|=|!=)\s*([A-Za-z0-9._/-]*)")
_EXISTS = re.compile(rf"(!?)\s*({_NAME})")

#: The selectable fields besides metadata.name and metadata.namespace.
_FIELDS = {
    "pods": ("spec.nodeName", "spec.serviceAccountName", "status.phase", "status.podIP"),
    "nodes": ("spec.unschedulable",),
    "namespaces": ("status.phase",),
    "services": ("spec.clusterIP", "spec.type"),
    "secrets": ("type",),
    "events": (
        "involvedObject.kind",
        "involvedObject.namespace",
        "involvedObject.name",
        "involvedObject.uid",
        "reason",
        "type",
        "regarding.kind",
        "regarding.namespace",
        "regarding.name",
        "regarding.uid",
    ),
}

_Test = tuple[str, "Callable[[str | None], bool]"]


def _label_test(text: str) -> _Test:
    found = _SET.fullmatch(text)
    if found:
        name, operator, listed = found.groups()
        values = {value.strip() for value in listed.split(",")}
        is_in = operator == "in"
        return name, lambda label: (label in values) == is_in
    found = _EQUAL.fullmatch(text)
    if found:
        return _equality_test(*found.groups())
    found = _EXISTS.fullmatch(text)
    if found:
        negation, name = found.groups()
        return name, lambda label: (label is None) == bool(negation)
    raise bad_request(f'unable to parse requirement: found "{text}"')


def _equality_test(name: str, operator: str, wanted: str) -> _Test:
    is_equal = operator != "!="
    return name, lambda value: (value == wanted) == is_equal


def _field_test(text: str, resource: Resource) -> _Test:
    found = _EQUAL.fullmatch(text)
    if not found:
        raise bad_request(f'invalid selector: "{text}"; can\'t understand it')
    name, operator, wanted = found.groups()
    if name not in ("metadata.name", "metadata.namespace", *_FIELDS.get(resource.plural, ())):
        raise bad_request(
            f'Unable to find "{resource.group}/{resource.version}, Resource={resource.plural}" that match '
            f'field selector "{text}": field label not supported: {name} ({full_name(resource)})'
        )
    return _equality_test(name, operator, wanted)


def _field(document: Document, path: str) -> str:
    value = at(document, *path.split("."))
    if value is None:
        return ""
    return str(value).lower() if isinstance(value, bool) else str(value)


@frozen(kw_only=True)
class Selection:
    """The objects that a list or a watch selects."""

    resource: Resource
    namespace: str = ""
    labels: tuple[_Test, ...] = field(default=(), repr=False)
    fields: tuple[_Test, ...] = field(default=(), repr=False)

    @classmethod
    def of(cls, resource: Resource, namespace: str, query: Mapping[str, str]) -> Selection:
        """Return the selection of a request.

        :raises Refusal: 400: a selector cannot be parsed or its field is not one to select by.
        """
        labels = filter(None, (text.strip() for text in _COMMA.split(query.get("labelSelector", ""))))
        fields = filter(None, (text.strip() for text in query.get("fieldSelector", "").split(",")))
        return cls(
            resource=resource,
            namespace=namespace,
            labels=tuple(map(_label_test, labels)),
            fields=tuple(_field_test(text, resource) for text in fields),
        )

    @property
    def is_narrow(self) -> bool:
        """Whether the selection is by more than the namespace."""
        return bool(self.labels or self.fields)

    def selects(self, resource: Resource, document: Document | None) -> bool:
        """Return whether an object is selected; None, a missing object, never is."""
        if document is None or resource != self.resource:
            return False
        metadata = document["metadata"]
        if self.namespace and metadata.get("namespace") != self.namespace:
            return False
        labels = mapping(metadata.get("labels"))
        return all(test(labels.get(name)) for name, test in self.labels) and all(
            test(_field(document, path)) for path, test in self.fields
        )
