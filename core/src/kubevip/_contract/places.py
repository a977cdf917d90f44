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
    """How serious a problem is. kubevip refuses an object that has an error, and only reports a warning."""

    ERROR = "error"
    WARNING = "warning"


@frozen(kw_only=True)
class Place:
    """Where a configuration value was written: the file, the line, and the full path of keys to the value.

    Lines count from 1. Line 0 means that the value is not from a file, but for example from a command-line option or an
    environment variable.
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
    """One mistake in a configuration, with its place and a message that says how to fix it.

    A problem is printed like `config.yaml:23: loadBalancers[0].port: expected ...`.
    """

    place: Place
    message: str = field(converter=redact)
    severity: Severity = Severity.ERROR
    reason: str = field(default="", eq=False)
    """If the problem makes kubevip ignore an item, such as a virtual IP: why, without the item's name. Otherwise ""."""

    def __str__(self) -> str:
        """Show as "file:line: path: message"."""
        return f"{self.place}: {self.message}"


@frozen(kw_only=True, eq=False)
class Places:
    """Says where one object of the configuration was written, and where each value inside the object was written.

    The methods take a `path`: the keys and list indices that lead from the object to one of its values. The field
    `inner` maps such paths to their places.

    All objects of one file may share a single `inner` mapping, whose paths then start at the top of the file. In that
    case `base` is the path from the top of the file to this object.
    """

    root: Place = Place(file="(built in)")
    inner: Mapping[Path, Place] = field(factory=dict[Path, Place], repr=False)  # may cover the whole file
    base: Path = ()

    def at(self, *path: str | int) -> Place:
        """Return the place of the value at `path`.

        If the user did not write a value at `path`, the result has the file and line of the nearest enclosing value.
        The `Place.path` of the result is always the full path to the value that you asked for, even if that value is
        missing.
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
        """Return a `Places` for the value at `path`, whose own paths start at that value.

        The call takes constant time, so it is cheap even in a configuration with many items.
        """
        return Places(root=self.at(*path), inner=self.inner, base=self.base + path)

    def problem(self, message: str, *path: str | int, severity: Severity = Severity.ERROR) -> Problem:
        """Return a `Problem` with `message`, placed at the value at `path`."""
        return Problem(place=self.at(*path), message=message, severity=severity)
