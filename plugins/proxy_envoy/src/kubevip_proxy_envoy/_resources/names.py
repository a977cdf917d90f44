"""Builds the typed messages of Envoy's configuration."""

from __future__ import annotations

from typing import Any

#: Any: a JSON value; Envoy itself knows the shape.
Resource = dict[str, Any]

#: Header fields of one message. Envoy's default of 100 is less than `proxy: http` passes.
MAX_HEADERS = 1024


def typed(kind: str, **fields: Any) -> Resource:
    """Return a message of the type `envoy.KIND`."""
    return {"@type": f"type.googleapis.com/envoy.{kind}", **fields}


def extension(name: str, kind: str, **fields: Any) -> Resource:
    """Return an extension that is configured by a message of the type `envoy.extensions.KIND`."""
    return {"name": name, "typed_config": typed(f"extensions.{kind}", **fields)}


def span(seconds: float) -> str:
    """Return a duration as JSON of protobuf has it."""
    return f"{seconds:.3f}s"


def inline(pem: bytes) -> Resource:
    """Return the content of a PEM file."""
    return {"inline_string": pem.decode("ascii", "replace")}
