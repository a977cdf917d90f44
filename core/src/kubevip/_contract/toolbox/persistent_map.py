"""An immutable mapping: a change makes a new map that shares all other entries with the old one.

A snapshot of thousands of items can therefore be passed on in constant time. A reader that has the previous snapshot
finds the differences without visiting the other entries, so the cost of one change does not depend on the size of the
map.
"""

from __future__ import annotations

from collections.abc import Iterator, Mapping
from typing import Any, Generic, TypeVar, cast, final

from attrs import field, frozen

K = TypeVar("K")
V = TypeVar("V")

#: Keys are hashed into a tree of two levels. A change copies one branch and one leaf, and a comparison skips identical
#: branches. With some ten thousand keys, each leaf has only a few.
_BRANCHES = _LEAVES = 64


@frozen(kw_only=True)
class _Entry(Generic[V]):
    """A value; `order` is the place of its key among the others."""

    value: V
    order: int


_Leaf = dict[Any, _Entry[Any]]  # Any: of the keys and values of the map
_Branch = tuple[_Leaf, ...]

_NO_LEAF: _Leaf = {}
_NO_BRANCH: _Branch = (_NO_LEAF,) * _LEAVES


@final
@frozen(eq=False, repr=False)
class PersistentMap(Mapping[K, V]):
    """An immutable mapping whose modified copies are cheap. It keeps the order of insertion, as a dict does."""

    _branches: tuple[_Branch, ...] = field(default=(_NO_BRANCH,) * _BRANCHES, alias="branches")
    _size: int = field(default=0, alias="size")
    _next: int = field(default=0, alias="next")  # the `order` of the next new key

    def __getitem__(self, key: K) -> V:
        branch, leaf = _position(key)
        entry: V = self._branches[branch][leaf][key].value
        return entry

    def __len__(self) -> int:
        return self._size

    def __iter__(self) -> Iterator[K]:
        if not self._size:  # there are thousands of empty maps, and each has 4,096 leaves
            return iter(())
        entries = [pair for branch in self._branches for leaf in branch for pair in leaf.items()]
        return iter([key for key, _ in sorted(entries, key=lambda pair: pair[1].order)])

    def __eq__(self, other: object) -> bool:
        """Compare with another mapping; of a related mapping only the differing entries are compared."""
        if not isinstance(other, PersistentMap):
            return dict(self) == other
        theirs = cast("PersistentMap[K, V]", other)
        if self._size != len(theirs):
            return False
        return all(key in self and key in theirs and self[key] == theirs[key] for key in self.changed_since(theirs))

    __hash__ = None  # type: ignore[assignment] # as of a dict

    def __repr__(self) -> str:
        return f"PersistentMap({dict(self)!r})"

    def with_item(self, key: K, value: V) -> PersistentMap[K, V]:
        """Return a map in which `key` has `value`. If `key` already has that very object, return this map itself."""
        branch, leaf = _position(key)
        old = self._branches[branch][leaf]
        entry = old.get(key)
        if entry is not None and entry.value is value:
            return self
        order = entry.order if entry is not None else self._next
        new = {**old, key: _Entry(value=value, order=order)}
        size = self._size + (entry is None)
        return PersistentMap(self._with_leaf(branch, leaf, new), size, self._next + (entry is None))

    def without(self, key: K) -> PersistentMap[K, V]:
        """Return a map without `key`. If this map lacks the key, return this map itself."""
        branch, leaf = _position(key)
        old = self._branches[branch][leaf]
        if key not in old:
            return self
        new = {other: entry for other, entry in old.items() if other != key} or _NO_LEAF
        return PersistentMap(self._with_leaf(branch, leaf, new), self._size - 1, self._next)

    def changed_since(self, before: PersistentMap[K, V]) -> Iterator[K]:
        """Yield each key that was added, removed or given another value since the map `before`.

        The method compares values by identity (`is`), not by equality.
        """
        for mine, others in zip(self._branches, before._branches, strict=True):
            if mine is not others:
                for leaf, other in zip(mine, others, strict=True):
                    if leaf is not other:
                        yield from (key for key in {**other, **leaf} if _value(leaf, key) is not _value(other, key))

    def _with_leaf(self, branch: int, leaf: int, new: _Leaf) -> tuple[_Branch, ...]:
        """Return a copy of the tree with one leaf replaced. All other branches and leaves are shared."""
        old = self._branches[branch]
        grown = (*old[:leaf], new, *old[leaf + 1 :])
        return (*self._branches[:branch], grown, *self._branches[branch + 1 :])


_ABSENT = sentinel("_ABSENT")


def _value(leaf: _Leaf, key: object) -> object:
    entry = leaf.get(key)
    return entry.value if entry is not None else _ABSENT


def _position(key: object) -> tuple[int, int]:
    """Return the branch and the leaf of a key."""
    leaf, branch = divmod(hash(key), _BRANCHES)
    return branch, leaf % _LEAVES
