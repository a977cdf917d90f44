"""Parses and evaluates Kubernetes label selectors (`matchLabels` and `matchExpressions`).

Address pools and their advertisements use selectors to choose Services, namespaces and nodes.
"""

from __future__ import annotations

from collections.abc import Mapping

from attrs import frozen

from kubevip_k8s import fields

_OPERATORS = ("In", "NotIn", "Exists", "DoesNotExist")

#: Key, operator and values.
Requirement = tuple[str, str, tuple[str, ...]]


@frozen
class Selectors:
    """A list of selectors. An object matches if it meets all requirements of one of them, or if there is none."""

    alternatives: tuple[tuple[Requirement, ...], ...] = ()

    def __bool__(self) -> bool:
        return bool(self.alternatives)

    def match(self, labels: Mapping[str, str]) -> bool:
        """Return whether an object with these labels is selected."""
        return not self or any(all(_is_met(it, labels) for it in selector) for selector in self.alternatives)


def _is_met(requirement: Requirement, labels: Mapping[str, str]) -> bool:
    key, operator, values = requirement
    is_found = labels.get(key) in values if operator in ("In", "NotIn") else key in labels
    return is_found == (operator in ("In", "Exists"))


def read_selector(value: object) -> tuple[Requirement, ...]:
    """Return the requirements of one selector.

    :raises ValueError: when the value is no selector; the message is for people.
    """
    selector = fields.as_mapping(value)
    if selector is not value or not selector.keys() <= {"matchLabels", "matchExpressions"}:
        raise ValueError("expected selectors with matchLabels or matchExpressions")
    if not isinstance(selector.get("matchLabels") or {}, Mapping):
        raise ValueError("matchLabels: expected a mapping, such as {zone: a}")
    if not isinstance(selector.get("matchExpressions") or (), list | tuple):
        raise ValueError("matchExpressions: expected a list, such as [{key: zone, operator: Exists}]")

    labels = fields.inner(selector, "matchLabels")
    if not all(isinstance(it, str) for it in labels.values()):
        raise ValueError("matchLabels: expected texts; put numbers, true and false in quotes")
    found: list[Requirement] = [(key, "In", (label,)) for key, label in labels_of(labels).items()]
    for it in fields.as_sequence(selector.get("matchExpressions")):
        operator = fields.text(it, "operator")
        if operator not in _OPERATORS:
            raise ValueError(f'expected one of the operators {", ".join(_OPERATORS)}, got "{operator[:40]}"')
        found.append((fields.text(it, "key"), operator, tuple(fields.texts(it, "values"))))
    return tuple(found)


def labels_of(value: object, *path: str) -> dict[str, str]:
    """Return the labels at `path`."""
    return {key: fields.as_text(it) for key, it in fields.inner(value, *path).items()}
