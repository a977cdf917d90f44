"""Finds the secrets, file names, certificates and references in the settings of any plugin.

A plugin marks such a field of its configuration class with an annotated type, such as `Secret` or `CaFile`. The
annotation is a `Role` (`_contract/roles.py`). The functions here walk nested classes, lists, mappings and unions. A
"form" is a type expression, such as `tuple[CaFile, ...] | None`.
"""

from __future__ import annotations

import pathlib
from collections.abc import Mapping
from functools import cache
from typing import TYPE_CHECKING, Annotated, Any, NamedTuple, cast, get_args, get_origin

import attrs

from kubevip._contract.roles import Role
from kubevip._structuring.scalars import is_class, is_union, key_of

if TYPE_CHECKING:
    from collections.abc import Iterator

    from kubevip._contract.places import Path


class Marked(NamedTuple):
    """A value with a role, and its path within the section."""

    role: Role
    value: Any
    path: Path


@cache
def roles_in(form: Any, within: tuple[type, ...] = ()) -> frozenset[Role]:  # Any: a type form
    """Return the roles of a type and of all types within it. `within` has the enclosing classes, to end recursion."""
    if isinstance(form, Role):
        return frozenset((form,))
    if form is pathlib.Path:
        return frozenset((Role.INPUT_FILE,))
    if not is_class(form):
        return frozenset[Role]().union(*(roles_in(it, within) for it in get_args(form)))
    if form in within:
        return frozenset()
    fields = attrs.fields(attrs.resolve_types(form))
    return frozenset[Role]().union(*(roles_in(it.type, (*within, form)) for it in fields))


def find_marked(value: Any, form: Any = None, path: Path = ()) -> Iterator[Marked]:  # Any: a value of any type form
    """Yield the values with a role within an instance of a configuration class, or within a value of type `form`."""
    cls: Any = value.__class__  # Any: attrs decides whether it is one of its classes
    if is_class(cls):
        for field in attrs.fields(attrs.resolve_types(cls)):
            if roles_in(field.type):
                yield from find_marked(getattr(value, field.name), field.type, (*path, key_of(field)))
    elif value is None or not roles_in(form):
        return
    elif form is pathlib.Path:
        if isinstance(value, pathlib.Path):  # not another member of a union
            yield Marked(Role.INPUT_FILE, value, path)
    elif get_origin(form) is Annotated:
        yield from (Marked(it, value, path) for it in form.__metadata__ if isinstance(it, Role))
    elif is_union(form):
        for member in get_args(form):
            yield from find_marked(value, member, path)
    elif isinstance(value, tuple):
        for index, inner in enumerate(cast("tuple[object, ...]", value)):
            yield from find_marked(inner, get_args(form)[0], (*path, index))
    elif isinstance(value, Mapping):
        for key, inner in cast("Mapping[object, object]", value).items():
            yield from find_marked(inner, get_args(form)[1], (*path, str(key)))
