"""The locations of values in a configuration (file, line and path), and the problems reported at them.

Whoever reads a configuration attaches `Places` to each object. Code that later finds a mistake in the object calls
`Places.problem`, so that the message names the file, the line and the key.
"""

from __future__ import annotations

import enum
from collections.abc import Mapping

from attrs import field, frozen

from kubevip.status._words import redact

#: The path to an inner value: keys in the user's own spelling and list indices.
Path = tuple[str | int, ...]


def show_path(path: Path) -> str:
    """Write a path as users know it: ("loadBalancers", 0, "port") is "loadBalancers[0].port"."""
    text = "".join(f"[{step}]" if isinstance(step, int) else f".{step}" for step in path)
    return text.removeprefix(".")


class Severity(enum.Enum):
    """The weight of a problem: an error refuses the object, and a warning is only reported."""

    ERROR = "error"
    WARNING = "warning"


@frozen(kw_only=True)
class Place:
    """Where a value was written: a file, a line, a full path.

    Lines count from 1; 0 means not in a file: an option, a variable of the environment.
    """

    file: str
    line: int = 0
    path: Path = ()

    def __str__(self) -> str:
        """Show as "config.yaml:23: loadBalancers[0].port"."""
        start = f"{self.file}:{self.line}" if self.line else self.file
        return f"{start}: {show_path(self.path)}" if self.path else start


@frozen(kw_only=True)
class Problem:
    """One mistake with its place and remedy: "config.yaml:23: loadBalancers[0].port: expected ..."."""

    place: Place
    message: str = field(converter=redact)
    severity: Severity = Severity.ERROR
    reason: str = field(default="", eq=False)
    """Why an item is left out, without the item's name; "" for any other problem."""

    def __str__(self) -> str:
        """Show as "file:line: path: message"."""
        return f"{self.place}: {self.message}"


@frozen(kw_only=True, eq=False)
class Places:
    """The places of one object and of its inner values, by path relative to the object.

    `inner` may cover a whole file; then `base` is the object's path in that file.
    """

    root: Place = Place(file="(built in)")
    inner: Mapping[Path, Place] = field(factory=dict[Path, Place], repr=False)  # the whole file, for each object in it
    base: Path = ()

    def at(self, *path: str | int) -> Place:
        """Return the place of `path`; for a value that is not written down, the place of the nearest enclosing one.

        The result always bears the full path that was asked for.
        """
        full = self.root.path + path
        known = path
        while known:
            place = self.inner.get(self.base + known)
            if place is not None:
                return place if known == path else Place(file=place.file, line=place.line, path=full)
            known = known[:-1]
        return Place(file=self.root.file, line=self.root.line, path=full)

    def below(self, *path: str | int) -> Places:
        """Return the places of the value at `path`, relative to it; in constant time, so that items may be many."""
        return Places(root=self.at(*path), inner=self.inner, base=self.base + path)

    def problem(self, message: str, *path: str | int, severity: Severity = Severity.ERROR) -> Problem:
        """Make a problem of the value at `path`."""
        return Problem(place=self.at(*path), message=message, severity=severity)
