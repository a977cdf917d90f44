"""Hashes the settings that decide how a node serves clients, so that the members can detect a difference.

A source hashes the members, addresses and backends of its file (`Desired.digest`), but cannot interpret the sections of
other plugins. This module hashes those after they are structured, so neither spelling nor a written default counts.

The files may differ in what belongs to one machine: its paths, addresses, commands, interfaces and priorities. The
values of secrets are left out too, because the hash is public.
"""

from __future__ import annotations

import enum
import hashlib
import json
from collections.abc import Mapping
from functools import cache
from ipaddress import IPv4Address, IPv6Address
from pathlib import Path
from typing import TYPE_CHECKING, Any, cast
from urllib.parse import urlsplit

import attrs

from kubevip._contract.desired import Kind
from kubevip._contract.roles import Role
from kubevip._structuring.roles import roles_in
from kubevip._structuring.scalars import is_class

if TYPE_CHECKING:
    from collections.abc import Iterable, Iterator

    from kubevip._contract.desired import Backend, Desired, Group, LoadBalancer
    from kubevip._runtime.resolved import ResolvedInstance

    _Instances = Mapping[tuple[Kind, str], ResolvedInstance]

_DIGITS = 8
#: A key with such a role describes one machine, and so does a section that has such a key, as an access log does.
_LOCAL_ROLES = frozenset((Role.COMMAND, Role.OUTPUT_FILE))


def hash_settings(
    file: Desired, groups: Iterable[Group], balancers: Iterable[LoadBalancer], instances: Iterable[ResolvedInstance]
) -> str:
    """Return the digits that follow `file.digest`. The resolved items count only if they come from `file`."""
    by_key = {(it.kind, it.name): it for it in instances}
    group_names = {it.name for it in file.groups}
    balancer_names = {it.name for it in file.load_balancers}
    own_instances = by_key.keys() & {(it.kind, it.name) for it in file.instances}
    providers = {name: it.provider.name for (kind, name), it in by_key.items() if kind is Kind.ANNOUNCER}
    settings = [
        {it.name: sorted(providers[name] for name in it.announcers if name in providers) for it in file.vips},
        {it.name: _describe_group(it, by_key) for it in groups if it.name in group_names},
        {it.name: _describe_balancer(it, by_key) for it in balancers if it.name in balancer_names},
        sorted(value for key in own_instances for value in _list_compared(by_key[key].config)),
    ]
    return hashlib.sha256(json.dumps(settings, sort_keys=True).encode()).hexdigest()[:_DIGITS]


def _describe_group(group: Group, instances: _Instances) -> object:
    """Describe when a node is unfit. A check with a weight only changes the node's priority."""
    checks: list[str] = []
    for check in group.checks:
        instance = instances[Kind.CHECK, check.check]
        thresholds = attrs.evolve(check, check=instance.provider.name)
        if not check.weight:
            checks.append(json.dumps([_describe(thresholds), _describe(instance.config)], sort_keys=True))
    return [group.withdraws_when_unfit, sorted(checks)]


def _describe_balancer(balancer: LoadBalancer, instances: _Instances) -> object:
    options = balancer.options.get(balancer.proxy)
    # The backends of other sources are mixed in, and arrive at different times on each node. Few of them are backups.
    backends = [_describe_backend(it) for it in balancer.backends if it.is_backup or not balancer.backend_sources]
    is_ordered = any(field.metadata.get("orders_backends") for field, _ in _list_changed(options))
    return [
        instances[Kind.PROXY, balancer.proxy].provider.name,
        dict(_describe_fields(options)),
        _describe(balancer.health_check),
        backends if is_ordered else sorted(backends),
        _describe(balancer.backend_sources),
        _describe(balancer.drain_seconds),
    ]


def _describe_backend(backend: Backend) -> str:
    """Leave the weight out, because a drain changes it. `Desired.digest` has the weight of the file."""
    url = urlsplit(backend.url or "")
    return f"{backend} {backend.is_backup} {backend.is_checked} {url.scheme == 'https'} {url.path.rstrip('/')}"


def _list_compared(value: object) -> Iterator[str]:
    """Yield the keys that a plugin marks with `is_compared`. Its other settings may differ between the machines."""
    for field, inner in _list_changed(value):
        if field.metadata.get("is_compared"):
            yield json.dumps([field.name, _describe(inner)], sort_keys=True)
        else:
            for item in cast("tuple[object, ...]", inner) if isinstance(inner, tuple) else (inner,):
                yield from _list_compared(item)


def _describe(value: object) -> object:
    """Return a structured value as JSON data."""
    if is_class(type(value)):
        return dict(_describe_fields(value))
    if isinstance(value, Mapping):
        return {str(key): _describe(it) for key, it in cast("Mapping[object, object]", value).items()}
    if isinstance(value, tuple):
        items = list(map(_describe, cast("tuple[object, ...]", value)))
        # The order of sections matters, as with routes. A list of networks or names is a set.
        return sorted(set(map(str, items))) if all(isinstance(it, str) for it in items) else items
    if isinstance(value, Path):
        return "file"
    if isinstance(value, enum.Enum):
        return str(value.value)
    if isinstance(value, float):
        return f"{value:g}"
    return None if value is None else str(value)


def _describe_fields(section: object) -> Iterator[tuple[str, object]]:
    for field, value in _list_changed(section):
        form: Any = field.type  # Any: a type form
        roles = roles_in(form)
        if isinstance(value, IPv4Address | IPv6Address) or not roles.isdisjoint(_LOCAL_ROLES):
            continue
        if Role.SECRET in roles and isinstance(value, Mapping):  # the names of headers
            yield field.name, sorted(str(key).lower() for key in cast("Mapping[object, object]", value))
        elif Role.SECRET in roles and _is_plain(value):
            yield field.name, "secret"
        else:
            yield field.name, _describe(value)


def _is_plain(value: object) -> bool:
    """Return whether a value is neither a section nor a list of sections, which name their secrets themselves."""
    items = cast("tuple[object, ...]", value) if isinstance(value, tuple) else (value,)
    return not any(is_class(type(it)) for it in items)


def _list_changed(section: object) -> Iterator[tuple[attrs.Attribute[Any], object]]:  # Any: the field's own type
    """Yield the fields that differ from their defaults, so that a release with a further key has the same hash."""
    cls: Any = type(section)  # Any: attrs decides whether it is one of its classes
    for field, default in _find_defaults(cls):
        value = getattr(section, field.name)
        if value is not default and value != default:
            yield field, value


@cache
def _find_defaults(cls: type) -> list[tuple[attrs.Attribute[Any], object]]:  # Any: the field's own type
    defaults: list[tuple[attrs.Attribute[Any], object]] = []
    for field in attrs.fields(attrs.resolve_types(cls)) if is_class(cls) else ():
        has_factory = hasattr(field.default, "factory") and not field.default.takes_self
        defaults.append((field, field.default.factory() if has_factory else field.default))
    return defaults
