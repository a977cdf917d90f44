"""Builds the JSON Schema of a whole configuration file, which `kubevip sample schema` prints for editors.

The schema covers the native format and kube-vip's original format. It includes the keys of every installed provider,
which is a feature that a plugin supplies, such as the election "raft". A provider has a "section" with its own
settings, and may have "options", which a virtual IP or a load balancer sets.
"""

from __future__ import annotations

from collections.abc import Mapping
from typing import TYPE_CHECKING

from kubevip import BackendCheck, Kind, __version__
from kubevip_source_file._native import shape as native
from kubevip_source_file._original import shape as original
from kubevip_source_file._schema.classes import NULL, TEXT, Schema, any_of, describe_class, list_of, mapping_of

if TYPE_CHECKING:
    from kubevip.abc import AnyProvider

    Providers = Mapping[str, AnyProvider]


def describe_file(providers: Mapping[Kind, Providers]) -> Schema:
    """Return the JSON Schema of a configuration file."""
    return {
        "$schema": "http://json-schema.org/draft-07/schema#",
        "title": f"A configuration file of kubevip {__version__}",
        "if": {"required": ["apiVersion"]},
        "then": _describe_native(providers),
        "else": _describe_original(providers[Kind.PROXY]),
        "definitions": {
            f"{kind.value}.{role}.{name}": schema
            for kind, of_kind in providers.items()
            for name, provider in _in_files(of_kind).items()
            for role, schema in _describe_provider(kind, provider).items()
        },
    }


def _in_files(providers: Providers) -> Providers:
    """Return the providers that a file can configure."""
    return {name: it for name, it in providers.items() if name != "static"}  # a file cannot configure "static"


def _describe_provider(kind: Kind, provider: AnyProvider) -> dict[str, Schema]:
    """Return the schemas of a provider's section and of its options, if it has any.

    The section also allows the keys that the file source handles for the provider, such as `type`.
    """
    shared: dict[str, Schema] = {"type": {"const": provider.name}}
    if kind is Kind.AGENT:
        shared["group"] = any_of(TEXT, NULL)
    if kind is Kind.CHECK:
        shared = describe_class(native.NativeHealthCheck)["properties"] | shared
    described = {"section": describe_class(provider.config, **shared) | {"description": provider.summary}}
    return described | ({} if provider.options is None else {"options": describe_class(provider.options)})


def _refer(kind: Kind, role: str, name: str) -> Schema:
    return {"$ref": f"#/definitions/{kind.value}.{role}.{name}"}


def _describe_typed(kind: Kind, providers: Providers) -> Schema:
    """Describe a section whose key `type` names its provider."""
    cases = [
        {"if": {"required": ["type"], "properties": {"type": {"const": it}}}, "then": _refer(kind, "section", it)}
        for it in providers
    ]
    typed: Schema = {"type": "object", "required": ["type"], "properties": {"type": {"enum": list(providers)}}}
    return typed | {"allOf": cases} if cases else any_of()


def _describe_instances(kind: Kind, providers: Providers) -> Schema:
    """Describe a top-level section that maps names to provider instances, such as `elections`.

    An instance without `type` must have the name of its provider, and may be empty.
    """
    typed = _describe_typed(kind, providers)
    named = {
        name: {
            "if": {"type": "object", "required": ["type"]},
            "then": typed,
            "else": {"if": NULL, "else": _refer(kind, "section", name)},
            "description": provider.summary,
        }
        for name, provider in providers.items()
    }
    return mapping_of(typed) | {"properties": named}


def _describe_options(kind: Kind, providers: Providers, key: str | None = None) -> Schema:
    """Describe the options allowed under `key`, which is a provider name or a protocol. None means any provider."""
    matching = (it for it in providers.values() if key is None or key == it.name or key in it.protocols)
    return any_of(*(_refer(kind, "options", it.name) for it in matching if it.options is not None))


def _or_text(schema: Schema) -> Schema:
    """Allow the short form of a mapping, which is a string."""
    return schema | {"type": ["object", "string"]}


def _describe_load_balancer(proxies: Providers) -> Schema:
    keys = {key for it in proxies.values() for key in (it.name, *it.protocols)} - {*native.LOAD_BALANCER_KEYS}
    options = {key: _describe_options(Kind.PROXY, proxies, key) for key in sorted(keys)}
    check = any_of(describe_class(BackendCheck), NULL)
    backends = list_of(_or_text(describe_class(native.NativeBackend))) | {"type": ["array", "string"]}
    schema = describe_class(native.NativeLoadBalancer, healthCheck=check, backends=backends, **options)
    # If `proxy` names a user-defined instance, the key of the options can be that name, which the schema cannot know.
    return schema | {
        "additionalProperties": _describe_options(Kind.PROXY, proxies),
        "if": {"required": ["proxy"], "properties": {"proxy": {"not": {"enum": [*proxies, None]}}}},
        "else": {"propertyNames": {"enum": list(schema["properties"])}},
    }


def _describe_native(providers: Mapping[Kind, Providers]) -> Schema:
    check = _describe_typed(Kind.CHECK, providers[Kind.CHECK])
    checks: Schema = {"if": {"type": "array"}, "then": list_of(check), "else": {"if": NULL, "else": check}}
    with_options = mapping_of(any_of(_describe_options(Kind.ANNOUNCER, providers[Kind.ANNOUNCER]), NULL))
    announce = list_of(any_of(TEXT, with_options | {"minProperties": 1, "maxProperties": 1}))
    sections = {key: _describe_instances(kind, _in_files(providers[kind])) for key, kind in native.KINDS.items()} | {
        "cluster": TEXT,
        "groups": mapping_of(any_of(describe_class(native.NativeGroup, healthCheck=checks), NULL)),
        "virtualIPs": list_of(_or_text(describe_class(native.NativeVirtualIP, announce=announce))),
        "loadBalancers": list_of(_describe_load_balancer(providers[Kind.PROXY])),
    }
    return describe_class(native.NativeFile, **{key: any_of(it, NULL) for key, it in sections.items()})


def _describe_original(proxies: Providers) -> Schema:
    peer = _in_any_case(describe_class(original.OriginalPeer))
    # kube-vip's samples write 0 or "" for a backend's unset values. The reader ignores these values under any key.
    unset: Schema = {"enum": [0, ""]}
    backend = describe_class(original.OriginalBackend)
    backend["properties"] = {key: any_of(it, unset) for key, it in backend["properties"].items()}
    backends = list_of(_in_any_case(backend) | {"additionalProperties": unset})
    http = _describe_options(Kind.PROXY, proxies, "http")
    balancer = _in_any_case(describe_class(original.OriginalLoadBalancer, backends=backends, http=http))
    file = describe_class(
        original.OriginalFile, localPeer=peer, remotePeers=list_of(peer), loadBalancers=list_of(balancer)
    )
    file["properties"] = {key: {} for key in original.KEYS[()]} | file["properties"]
    return _in_any_case(file)


def _in_any_case(schema: Schema) -> Schema:
    """Make the keys in `schema` case-insensitive, and allow null for the default value, as kube-vip does."""
    patterns = {
        f"^{''.join(f'[{letter.lower()}{letter.upper()}]' for letter in key)}$": any_of(value, NULL)
        for key, value in schema["properties"].items()
    }
    named: dict[str, Schema] = {key: {} for key in schema["properties"]}  # editors complete only these keys
    return {"type": "object", "properties": named, "patternProperties": patterns, "additionalProperties": False}
