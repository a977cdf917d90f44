"""The meaning of the keys in the store. `etcdctl elect PREFIX/GROUP` reads and writes the same ones.

PREFIX/GROUP/LEASE is a candidate; its value is the node, and a space and its fitness unless that is 100. A drained node
writes the fitness as 00. Of the keys of a group the one that was made first holds it.
PREFIX/GROUP:move names the node that the group is to move to.
PREFIX/:drained has the backends that `kubevip backend` has drained.
"""

from __future__ import annotations

from urllib.parse import quote, unquote

from attrs import frozen

#: The fitness of a node that is fully fit; see `kubevip.abc.SupportsFitness`.
WHOLE = 100

#: The end of a drained node's value. Earlier releases read it as the fitness 0.
DRAINED_SUFFIX = b" 00"

_MOVE = ":move"

#: A name of another program can be longer; a person needs no more of it.
_LONGEST_NAME = 80


@frozen(kw_only=True)
class Subject:
    """The subject of a key: a candidate for `group`, or the request to move it."""

    group: str
    is_move: bool


@frozen(kw_only=True)
class Keys:
    """The keys below `prefix`, which begins with a slash and has none at its end."""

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
        """Return the key of the candidate whose lease this is."""
        return f"{self.election(group)}/{lease:x}".encode()

    def move(self, group: str) -> bytes:
        """Return the key that says where a group is to move."""
        return f"{self.election(group)}{_MOVE}".encode()

    def subject_of(self, key: bytes) -> Subject | None:
        """Return the subject of a key; None for a key that belongs to no election."""
        name, slash, candidate = key.decode(errors="replace").removeprefix(f"{self.prefix}/").partition("/")
        if slash:
            return Subject(group=unquote(name), is_move=False) if candidate else None
        return Subject(group=unquote(name.removesuffix(_MOVE)), is_move=True) if name.endswith(_MOVE) else None


def lease_of(key: bytes) -> str:
    """Return the lease that is in a candidate's key, as etcd writes it."""
    return key.rpartition(b"/")[2].decode(errors="replace")


def write_value(node: str, fitness: int, *, is_drained: bool = False) -> bytes:
    """Return the value of a candidate's key."""
    if is_drained and not fitness:
        return node.encode() + DRAINED_SUFFIX
    return (node if fitness >= WHOLE else f"{node} {fitness}").encode()


def read_value(value: bytes) -> tuple[str, int]:
    """Return the node and its fitness; a value without a fitness, as `etcdctl elect` writes it, means fit."""
    text = value.decode(errors="replace")
    node, _, fitness = text.rpartition(" ")
    if node and fitness.isascii() and fitness.isdecimal() and len(fitness) < 4:
        return node[:_LONGEST_NAME], int(fitness)
    return text[:_LONGEST_NAME], WHOLE
