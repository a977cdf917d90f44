"""Helps to read the definitions of address pools and BGP peers, which users write in YAML.

`Spec` returns the fields of one definition with their types checked, and finds the keys that nothing has read. A wrong
field raises `InvalidField`, whose `Problem` names the object and the field. `LastValid` catches that error, and keeps
using the object's previous version.
"""

from __future__ import annotations

from typing import TYPE_CHECKING, Any, TypeVar

from attrs import evolve

from kubevip import Severity
from kubevip_k8s import fields
from kubevip_k8s.pools._selectors import Selectors, read_selector

if TYPE_CHECKING:
    from collections.abc import Callable, Sequence

    from kubevip import Places, Problem

T = TypeVar("T")


class InvalidField(ValueError):
    """A field has a value that makes its whole object unusable."""

    def __init__(self, problem: Problem) -> None:
        super().__init__(problem.message)
        self.problem = problem


class LastValid:
    """Remembers the last valid value of each object, so that an invalid edit does not remove a working object."""

    def __init__(self) -> None:
        #: The values of the previous round, by kind and name (Any: each kind has its own type).
        self._before: dict[tuple[str, str], Any] = {}
        self._now: dict[tuple[str, str], Any] = {}

    def begin(self) -> None:
        """Begin to read all objects again; an object that is not read again is forgotten."""
        self._before = self._now
        self._now = {}

    def read(self, kind: str, name: str, read: Callable[[], T], problems: list[Problem]) -> T | None:
        """Return `read()`. If that raises `InvalidField`, add the problem, and return the last valid value, or None."""
        try:
            self._now[kind, name] = read()
        except InvalidField as error:
            consequence = f"the {kind} is left out"
            if (kind, name) in self._before:
                self._now[kind, name] = self._before[kind, name]
                consequence = "its last valid version applies until a restart"
            problems.append(evolve(error.problem, message=f"{error}; {consequence}"))
        value: T | None = self._now.get((kind, name))
        return value


class Spec:
    """Reads typed fields from the mapping `value`, which is at `path` in an object. Warnings go to `problems`.

    Each reader raises `InvalidField` for a value of another type.
    """

    def __init__(self, value: object, places: Places, path: tuple[str, ...], problems: list[Problem]) -> None:
        self._values = {str(key): it for key, it in fields.as_mapping(value).items() if it is not None}
        self._places = places
        self._path = path
        self._problems = problems
        self._read: set[str] = set()  # the keys that were asked for
        self._inner: list[Spec] = []  # the readers of nested mappings
        if value is not None and fields.as_mapping(value) is not value:
            raise InvalidField(places.problem("expected a mapping", *path))

    def refuse(self, name: str, message: str) -> InvalidField:
        """Return the error for a field."""
        return InvalidField(self._places.problem(message, *self._path, name))

    def report(self, name: str, message: str) -> None:
        """Note a warning about a field that leaves the object usable."""
        self._problems.append(self._places.problem(message, *self._path, name, severity=Severity.WARNING))

    def report_unread(self) -> None:
        """Warn of each field that is set and was not read."""
        for spec in (self, *self._inner):
            for name, value in spec._values.items():
                if value and name not in spec._read:
                    spec.report(name[:80], "has no effect in kubevip")

    def refuse_unread(self) -> None:
        """Raise `InvalidField` for a field that was not read."""
        for spec in (self, *self._inner):
            unknown = sorted(spec._values.keys() - spec._read)
            if unknown:
                raise spec.refuse(unknown[0][:80], f"unknown key (known: {', '.join(sorted(spec._read))})")

    def _get(self, name: str, default: T, expected: str) -> T:
        self._read.add(name)
        value = self._values.get(name, default)
        if type(value) is not type(default):
            raise self.refuse(name, f"expected {expected}")
        return value

    def inner(self, name: str) -> Spec:
        """Return the mapping in a field."""
        self._read.add(name)
        self._inner.append(Spec(self._values.get(name), self._places, (*self._path, name), self._problems))
        return self._inner[-1]

    def inners(self, name: str) -> list[Spec]:
        """Return the mappings in a list."""
        found = [Spec(it, self._places, (*self._path, name), self._problems) for it in self.items(name)]
        self._inner += found
        return found

    def text(self, name: str) -> str:
        """Return a text; "" if the field is absent."""
        return self._get(name, "", "a text")

    def flag(self, name: str, *, default: bool = False) -> bool:
        """Return true or false."""
        return self._get(name, default, "true or false")

    def number(self, name: str, minimum: int, maximum: int, *, default: int = 0) -> int:
        """Return a whole number within limits; `default` for 0, and if the field is absent."""
        value = self._get(name, 0, "a whole number")
        if value and not minimum <= value <= maximum:
            raise self.refuse(name, f"expected {minimum} to {maximum}, got {value}")
        return value or default

    def items(self, name: str) -> Sequence[object]:
        """Return a list."""
        return self._get(name, list[object](), "a list")

    def texts(self, name: str) -> tuple[str, ...]:
        """Return a list of texts."""
        found = tuple(it for it in self.items(name) if isinstance(it, str))
        if len(found) < len(self.items(name)):
            raise self.refuse(name, "expected a list of texts")
        return found

    def convert(self, name: str, value: object, read: Callable[..., T]) -> T:
        """Return `read(value)`, whose ValueError becomes the error of a field."""
        try:
            return read(value)
        except ValueError as error:
            raise self.refuse(name, str(error)) from None

    def selector(self, name: str) -> Selectors:
        """Return one label selector; an absent one selects all."""
        return Selectors((self.convert(name, self._get(name, dict[str, object](), "a selector"), read_selector),))

    def selectors(self, name: str) -> Selectors:
        """Return a list of label selectors."""
        return Selectors(tuple(self.convert(name, it, read_selector) for it in self.items(name)))
