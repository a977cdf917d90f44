"""Converts attrs configuration classes into JSON Schema (draft 7), for the types that `kubevip.structure` supports.

The schema describes only keys and types. The validators of a class are Python code, so only `kubevip check` can apply
them.
"""

from __future__ import annotations

import ast
import inspect
import textwrap
from collections.abc import Mapping
from enum import Enum, EnumType
from ipaddress import IPv4Address, IPv4Network, IPv6Address, IPv6Network
from itertools import pairwise
from pathlib import Path
from types import NoneType, UnionType
from typing import Annotated, Any, Literal, Union, cast, get_args, get_origin

import attrs

from kubevip import Duration, Port, Secret
from kubevip.cli import key_of

Schema = dict[str, Any]

NULL: Schema = {"type": "null"}
TEXT: Schema = {"type": "string"}

_SCALARS: Mapping[object, Schema] = {
    **dict.fromkeys((str, Path, IPv4Address, IPv6Address, IPv4Network, IPv6Network), TEXT),
    # `pattern` applies only to a string, and `minimum` only to a number.
    int: {"type": ["integer", "string"], "pattern": "^-?[0-9]+$"},
    float: {"type": "number"},
    bool: {"type": "boolean"},
    NoneType: NULL,
    Port: {"type": ["integer", "string"], "pattern": "^[0-9]+$", "minimum": 1, "maximum": 65535},
    Duration: {"type": "string", "pattern": r"^([0-9]+(\.[0-9]+)?(us|ms|s|m|h))+$"},
}


def any_of(*schemas: Schema) -> Schema:
    """Return a schema that matches any of `schemas`. If `schemas` is empty, the result matches nothing."""
    distinct = [it for index, it in enumerate(schemas) if it not in schemas[:index]]
    if len(distinct) == 2 and NULL in distinct:
        (other,) = (it for it in distinct if it != NULL)
        if isinstance(other.get("type"), str):  # unlike anyOf, this lets validators point to the invalid key
            return other | {"type": [other["type"], "null"]}
        if isinstance(other.get("type"), list) and "null" not in other["type"]:
            return other | {"type": [*other["type"], "null"]}
    if not distinct:
        return {"not": {}}
    return {"anyOf": distinct} if len(distinct) > 1 else distinct[0]


def list_of(entry: Schema) -> Schema:
    """Return the schema of a list."""
    return {"type": "array", "items": entry}


def mapping_of(value: Schema) -> Schema:
    """Return the schema of a mapping whose keys are names that the user chooses."""
    return {"type": "object", "additionalProperties": value}


def describe_class(cls: Any, within: tuple[object, ...] = (), /, **given: Schema) -> Schema:  # Any: an attrs class
    """Return the schema of an attrs class. `given` adds keys, or replaces the types of keys.

    :param within: the classes that enclose `cls`, to detect recursion.
    """
    fields = {key_of(it): it for it in attrs.fields(attrs.resolve_types(cls)) if it.init}
    texts = _read_field_docstrings(cls)
    properties = dict(given)
    for key, field in fields.items():
        schema = given.get(key) or _describe_type(field.type, (*within, cls))
        properties[key] = schema | ({"description": texts[field.name]} if field.name in texts else {})
        old_key = field.metadata.get("old_key")
        if old_key:
            properties[old_key] = schema | {"description": f"The old name of `{key}`."}
    required = [key for key, field in fields.items() if field.default is attrs.NOTHING]
    described: Schema = {"type": "object", "properties": properties, "additionalProperties": False}
    return described | ({"required": required} if required else {})


def _describe_type(kind: Any, within: tuple[object, ...]) -> Schema:  # Any: a type form
    """Return the schema of a type annotation. An unknown type accepts any value."""
    origin = get_origin(kind)
    inner = get_args(kind)
    if kind == Secret:
        return {"type": ["string", "number"]}
    if origin is Annotated:
        return _describe_type(inner[0], within)
    if origin in (Union, UnionType):
        return any_of(*(_describe_type(it, within) for it in inner))
    if origin is Literal:
        return {"enum": list(inner)}
    if origin is tuple:
        return list_of(_describe_type(inner[0], within))
    if origin in (Mapping, dict):
        return mapping_of(_describe_type(inner[1], within))
    if kind in within:  # stop at a class that contains itself
        return {"type": "object"}
    if attrs.has(kind):
        return describe_class(kind, within)
    if isinstance(kind, EnumType):
        return {"enum": [it.value for it in cast("type[Enum]", kind)]}
    return _SCALARS.get(kind, {})


def _read_field_docstrings(cls: type) -> dict[str, str]:
    """Return the docstring of each field of `cls`, by field name.

    Python discards these docstrings, so this function parses the source code. It skips a class whose source is missing.
    """
    texts: dict[str, str] = {}
    for base in reversed(cls.__mro__[:-1]):
        try:
            definition = ast.parse(textwrap.dedent(inspect.getsource(base))).body[0]
        except OSError, TypeError, SyntaxError:
            continue
        for pair in pairwise(definition.body if isinstance(definition, ast.ClassDef) else ()):
            match pair:
                case ast.AnnAssign(target=ast.Name(id=name)), ast.Expr(value=ast.Constant(value=str(text))):
                    texts[name] = inspect.cleandoc(text)
                case _:
                    pass
    return texts
