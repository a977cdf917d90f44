"""Helpers that build Envoy's configuration. Each resource is a protobuf message in its JSON form."""

from __future__ import annotations

import re
from typing import Any

#: Any: a JSON value; Envoy itself knows the shape.
Resource = dict[str, Any]

#: The maximum number of headers in a message. Envoy's default of 100 is lower than the limit of `proxy: http`.
MAX_HEADERS = 1024

_PRIVATE_KEY = re.compile(r"-----BEGIN [A-Z ]*PRIVATE KEY-----.*?(?:-----END [A-Z ]*PRIVATE KEY-----|\Z)", re.DOTALL)


def typed(kind: str, **fields: Any) -> Resource:
    """Return a message of the type `envoy.KIND`."""
    return {"@type": f"type.googleapis.com/envoy.{kind}", **fields}


def extension(name: str, kind: str, **fields: Any) -> Resource:
    """Return an extension that is configured by a message of the type `envoy.extensions.KIND`."""
    return {"name": name, "typed_config": typed(f"extensions.{kind}", **fields)}


def span(seconds: float) -> str:
    """Format a duration as protobuf's JSON form expects it, such as "1.500s"."""
    return f"{seconds:.3f}s"


def inline(pem: bytes) -> Resource:
    """Return an Envoy data source that embeds a PEM file without its private keys.

    Envoy's admin API and its errors hide only the field `private_key`, so no other field may contain a key.
    """
    return {"inline_string": _PRIVATE_KEY.sub("", pem.decode("ascii", "replace"))}


def tls_certificate(chain: bytes, key: bytes) -> Resource:
    """Return a certificate with its private key. Both arguments may be the content of the same PEM file."""
    return {"certificate_chain": inline(chain), "private_key": {"inline_string": key.decode("ascii", "replace")}}
