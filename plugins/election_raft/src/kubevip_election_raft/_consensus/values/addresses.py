"""The addresses of groups, in the form in which members send them to each other.

Each member has its own configuration, so two members may have the same address in different groups. A message
therefore says which addresses its sender means by a group. The protocol only compares addresses, so they stay text.

A *line* has some addresses of one group, such as `10.0.0.5,10.0.0.6 web`. A message repeats the same tuple of lines
until the configuration changes, and only changed lines are sent and parsed again (`_wire/changes.py`). So a heartbeat
costs the same for thousands of addresses as for one.
"""

from __future__ import annotations

from collections.abc import Iterable, Mapping
from itertools import batched
from sys import intern
from typing import NewType

Line = NewType("Line", str)

#: A new address changes only the last line of its group.
ADDRESSES_PER_LINE = 128
LONGEST_LINE = 16 * 1024

NO_ADDRESSES = frozenset[str]()


class AddressMap:
    """The addresses of each group that has any. Immutable, so callers can detect a change by identity.

    :param previous: an earlier version, whose lines need no parsing.
    """

    def __init__(self, lines: tuple[Line, ...] = (), previous: AddressMap | None = None) -> None:
        self.lines = lines
        known = previous._parsed if previous is not None else {}
        self._parsed: dict[Line, tuple[str, frozenset[str]]] = {line: known.get(line) or _parse(line) for line in lines}
        by_group = dict[str, frozenset[str]]()
        further = dict[str, list[frozenset[str]]]()
        for group, addresses in self._parsed.values():
            if by_group.setdefault(group, addresses) is not addresses:
                further.setdefault(group, []).append(addresses)
        for group, parts in further.items():
            by_group[group] = by_group[group].union(*parts)
        self.by_group: Mapping[str, frozenset[str]] = by_group

    def __getitem__(self, group: str) -> frozenset[str]:
        """Return the addresses of `group`, which may be none."""
        return self.by_group.get(group, NO_ADDRESSES)

    def update(self, lines: tuple[Line, ...]) -> AddressMap:
        """Return the map for `lines`; this object if they are unchanged."""
        if lines is self.lines:
            return self
        if lines == self.lines:
            self.lines = lines  # the sender will repeat this tuple, and identity is cheaper to compare
            return self
        return AddressMap(lines, self)

    def find_group(self, address: str) -> str | None:
        """Return the group that has `address`."""
        return next((group for group, addresses in self.by_group.items() if address in addresses), None)


def write_lines(by_group: Mapping[str, Iterable[str]]) -> tuple[Line, ...]:
    """Return the lines for the addresses of each group, in the given order of the addresses."""
    lines = list[Line]()
    for group in sorted(by_group):
        addresses = list(by_group[group])
        for batch in batched(addresses, ADDRESSES_PER_LINE, strict=False):
            lines.append(Line(f"{','.join(batch)} {group}"))
    return tuple(lines)


def write_sorted_lines(by_group: Mapping[str, Iterable[str]]) -> tuple[Line, ...]:
    """Return the lines for sets of addresses. Equal sets give equal lines, which are not sent again."""
    return write_lines({group: sorted(addresses) for group, addresses in by_group.items()})


def _parse(line: Line) -> tuple[str, frozenset[str]]:
    addresses, _, group = line.partition(" ")
    return group, frozenset(map(intern, addresses.split(",")))  # a voter keeps each address once, not once per member
