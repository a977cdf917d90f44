"""Merges many variants of one YAML document into one template of Helm, which branches on switches.

Each variant has a number, and a set of variants is the bits of an integer. The parts that all variants share are
written once; every other part stands under the shortest condition that tells its variants from the others.
"""

from __future__ import annotations

import json
from functools import cache, reduce
from graphlib import TopologicalSorter
from itertools import combinations, pairwise
from operator import and_
from typing import TYPE_CHECKING, Any, Self

import yaml

if TYPE_CHECKING:
    from collections.abc import Callable, Iterable, Iterator, Sequence

#: One part of the document in each variant that has it. Any: YAML.
Variants = dict[int, Any]


class Verbatim(str):
    """Text of a template that stands for a value."""

    __slots__ = ()


class Overridable(str):
    """A key whose content is replaced by `value` of the chart, if that is set. None is no default."""

    value: str

    def __new__(cls, key: str, value: str) -> Self:
        """Make the key."""
        made = super().__new__(cls, key)
        made.value = value
        return made


def bits(numbers: Iterable[int]) -> int:
    """Return a set of variants."""
    return sum(1 << it for it in numbers)


class Templating:
    """Writes templates.

    :param switches: the switches that are on in each variant.
    """

    def __init__(self, switches: Sequence[frozenset[str]]) -> None:
        everything = bits(range(len(switches)))
        self._literals = dict[str, int]()
        for name in sorted(frozenset[str]().union(*switches)):
            is_on = bits(number for number, on in enumerate(switches) if name in on)
            self._literals |= {f"$on.{name}": is_on, f"(not $on.{name})": everything & ~is_on}

    def condition(self, true_in: int, false_in: int) -> str:
        """Return an expression that is true in some variants and false in others; the rest does not matter."""
        terms: list[str] = []
        while true_in:
            literals, covered = self._find_term(true_in, false_in)
            terms.append(literals[0] if len(literals) == 1 else f"(and {' '.join(literals)})")
            true_in &= ~covered
        if len(terms) > 1:
            return f"or {' '.join(terms)}"
        return terms[0][1:-1] if terms[0].startswith("(") else terms[0]

    def _find_term(self, true_in: int, false_in: int) -> tuple[tuple[str, ...], int]:
        """Return the fewest literals that hold together in many of `true_in` and none of `false_in`; and where."""
        for size in range(1, len(self._literals)):
            terms = {it: reduce(and_, map(self._literals.__getitem__, it)) for it in combinations(self._literals, size)}
            if fitting := [(it, where) for it, where in terms.items() if where & true_in and not where & false_in]:
                return max(fitting, key=lambda it: (it[1] & true_in).bit_count())
        raise ValueError("two variants with the same switches differ")

    def only_in(self, some: Variants, among: Variants, lines: Iterable[str]) -> Iterator[str]:
        """Yield lines under the condition that selects `some` of the variants."""
        if some.keys() == among.keys():
            yield from lines
        else:
            yield f"{{{{- if {self.condition(bits(some), bits(among.keys() - some.keys()))} }}}}"
            yield from lines
            yield "{{- end }}"

    def documents(self, variants: Variants, identify: Callable[[Any], object]) -> Iterator[str]:
        """Yield the template of lists of documents; those with one identity are merged."""
        for each in _align(variants, identify):
            yield from self.only_in(each, variants, ["---", *self.mapping(each, "")])

    def mapping(self, variants: Variants, indent: str) -> Iterator[str]:
        """Yield the template of a mapping."""
        for key in dict.fromkeys(key for it in variants.values() for key in it):
            values = {number: it[key] for number, it in variants.items() if key in it}
            lines = list(self._entry(key, values, indent))
            if isinstance(key, Overridable):
                given = f"{indent}{key}: {{{{ toJson . }}}}"
                default = [] if all(it is None for it in values.values()) else ["{{- else }}", *lines]
                lines = [f"{{{{- with {key.value} }}}}", given, *default, "{{- end }}"]
            yield from self.only_in(values, variants, lines)

    def _entry(self, key: str, variants: Variants, indent: str) -> Iterator[str]:
        if filled := {number: it for number, it in variants.items() if isinstance(it, dict) and it}:
            yield from self.only_in(filled, variants, [f"{indent}{key}:", *self.mapping(filled, f"{indent}  ")])
            if others := {number: it for number, it in variants.items() if number not in filled}:
                yield from self.only_in(others, variants, self._entry(key, others, indent))
        elif all(isinstance(it, list) and it and isinstance(it[0], dict) for it in variants.values()):
            yield f"{indent}{key}:"
            for each in _align(variants, lambda item: item.get("name") or json.dumps(item)):
                first, *rest = self.mapping(each, f"{indent}  ")
                yield from self.only_in(each, variants, [f"{indent}- {first.lstrip()}", *rest])
        else:
            by_text: dict[str, Variants] = {}
            for number, value in variants.items():
                by_text.setdefault(_inline(value), {})[number] = value
            for text, some in by_text.items():
                yield from self.only_in(some, variants, [f"{indent}{key}: {text}"])


def join_branches(lines: Iterable[str]) -> str:
    """Return the text of a template in which neighbours with the same or the opposite condition share a branch."""
    kept: list[str] = []
    opened: list[str] = []
    closed = ""  # the condition that the last line has ended
    for line in lines:
        if closed.startswith("{{- if") and line == closed:
            opened.append(line)
            kept.pop()
        elif closed.startswith("{{- if") and _are_opposite(line, closed):
            opened.append("")
            kept[-1] = "{{- else }}"
        else:
            kept.append(line)
            if line.startswith(("{{- if", "{{- with", "{{- define")):
                opened.append(line)
        closed = opened.pop() if line == "{{- end }}" else ""
    return "\n".join(kept) + "\n"


def _are_opposite(one: str, other: str) -> bool:
    return any(a.replace("{{- if not $", "{{- if $") == b != a for a, b in ((one, other), (other, one)))


def _align(variants: Variants, identify: Callable[[Any], object]) -> Iterator[Variants]:
    """Yield the variants of each item of a list, in an order that keeps the order of every variant."""
    items: dict[object, Variants] = {}
    order = TopologicalSorter[object]()
    for number, listed in variants.items():
        identities = [identify(item) for item in listed]
        for identity, item in zip(identities, listed, strict=True):
            items.setdefault(identity, {})[number] = item
            order.add(identity)
        for earlier, later in pairwise(identities):
            order.add(later, earlier)
    return (items[identity] for identity in order.static_order())


def _inline(value: object) -> str:
    """Write a value on one line."""
    return value if isinstance(value, Verbatim) else _flow(json.dumps(value))


@cache
def _flow(as_json: str) -> str:
    return yaml.safe_dump([json.loads(as_json)], default_flow_style=True, width=1000).strip()[1:-1]
