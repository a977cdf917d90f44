"""The layout of the election's keys in etcd. It is compatible with `etcdctl elect PREFIX/GROUP`.

PREFIX/GROUP/LEASE is a node's candidacy for a group of virtual IPs, where LEASE is the ID of the node's etcd lease. Its
value is the node name, followed by a space and the node's fitness unless the fitness is
100. A drained node writes its fitness as 00. The candidate with the oldest key holds the group.

PREFIX/GROUP:move names the target node of a requested move. A holder that leaves of its own accord writes a *goodbye*
there instead, such as ":stopped:17", because the deletion of its key looks the same as after a crash.

PREFIX/:address:ADDRESS:GROUP:LEASE says that a node has an address in that group. It has no value.

PREFIX/:drained lists the backends that `kubevip backend` has drained.
"""

from __future__ import annotations

import re
from urllib.parse import quote, unquote

from attrs import frozen

from kubevip import FitnessScale

#: The end of a drained node's value: a fitness with a leading zero, which earlier releases read as the plain number.
DRAINED_SUFFIXES = (b" 00", b" 01", b" 02")

_MOVE = ":move"

#: Matches the key of an address after the prefix. The key has no slash, so earlier releases take it for no candidate.
_ADDRESS = re.compile(r":address:([^:/]+):([^:/]+):([0-9a-f]{1,16})")

#: Node names are truncated to this length, because another program may write a value of any length.
_MAX_NAME_LENGTH = 80


@frozen(kw_only=True)
class Subject:
    """What a key represents: a candidate for `group`, or a request to move that group."""

    group: str
    is_move: bool


@frozen(kw_only=True)
class AddressSubject:
    """The parts of an address key, which states that the node that owns `lease` has `address` in `group`."""

    address: str
    group: str
    lease: int


@frozen(kw_only=True)
class Keys:
    """Builds and parses the keys below `prefix`, which has a leading slash and no trailing slash."""

    prefix: str

    @property
    def all(self) -> bytes:
        """The prefix of every key."""
        return f"{self.prefix}/".encode()

    @property
    def drained(self) -> bytes:
        """The key of the drained backends."""
        return f"{self.prefix}/:drained".encode()

    def election(self, group: str) -> str:
        """Return the name of a group's election for `etcdctl elect`."""
        return f"{self.prefix}/{quote(group, safe='')}"

    def candidate(self, group: str, lease: int) -> bytes:
        """Return the candidate key of the node that owns `lease`."""
        return f"{self.election(group)}/{lease:x}".encode()

    def move(self, group: str) -> bytes:
        """Return the key that names the target node of a group's move."""
        return f"{self.election(group)}{_MOVE}".encode()

    def address(self, subject: AddressSubject) -> bytes:
        """Return the key of an address."""
        address = quote(subject.address, safe="")
        return f"{self.prefix}/:address:{address}:{quote(subject.group, safe='')}:{subject.lease:x}".encode()

    def subject_of(self, key: bytes) -> Subject | AddressSubject | None:
        """Return what a key represents, or None if the key is not part of an election."""
        name, slash, candidate = key.decode(errors="replace").removeprefix(f"{self.prefix}/").partition("/")
        if slash:
            return Subject(group=unquote(name), is_move=False) if candidate else None
        found = _ADDRESS.fullmatch(name)
        if found is not None:
            return AddressSubject(address=unquote(found[1]), group=unquote(found[2]), lease=int(found[3], 16))
        return Subject(group=unquote(name.removesuffix(_MOVE)), is_move=True) if name.endswith(_MOVE) else None


def lease_of(key: bytes) -> str:
    """Return the lease ID in a candidate key, in hexadecimal as etcd prints it."""
    return key.rpartition(b"/")[2].decode(errors="replace")


def write_value(node: str, fitness: int, *, is_drained: bool = False) -> bytes:
    """Return the value of a candidate's key."""
    if is_drained and fitness <= FitnessScale.LAST_CHOICE:
        return node.encode() + DRAINED_SUFFIXES[fitness]
    return (node if fitness >= FitnessScale.MAX else f"{node} {fitness}").encode()


def write_goodbye(kind: str, created: int) -> str:
    """Return the goodbye of the candidate key with this create revision. It cannot be the name of a node."""
    return f":{kind}:{created}"


def read_value(value: bytes) -> tuple[str, int]:
    """Parse a candidate's value into node and fitness. `etcdctl elect` writes no fitness, which means 100."""
    text = value.decode(errors="replace")
    node, _, fitness = text.rpartition(" ")
    if node and fitness.isascii() and fitness.isdecimal() and len(fitness) < 4:
        return node[:_MAX_NAME_LENGTH], int(fitness)
    return text[:_MAX_NAME_LENGTH], FitnessScale.MAX
