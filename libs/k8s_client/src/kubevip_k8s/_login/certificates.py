"""Finds the certificates in a kubeconfig, so that kubevip's core can warn before they expire.

This module skips anything that it cannot read, because `loader` already reports the mistakes in a kubeconfig. The
functions `part`, `rows` and `text` return a mapping, a list of mappings and a string from data of an unknown shape.
"""

from __future__ import annotations

from base64 import b64decode
from contextlib import suppress
from functools import lru_cache
from typing import TYPE_CHECKING, Literal

from kubevip import CertificateSource
from kubevip.status import part, rows, text
from kubevip_k8s._login.credentials import SERVICE_ACCOUNT, find_kubeconfigs

if TYPE_CHECKING:
    from collections.abc import Mapping
    from pathlib import Path

    from kubevip_k8s._access import Access

#: For each use: the kind of the entry that has the certificate, and its key there.
_KEYS: Mapping[Literal["ca", "client"], tuple[str, str]] = {
    "ca": ("cluster", "certificate-authority"),
    "client": ("user", "client-certificate"),
}


def find_certificates(access: Access) -> list[CertificateSource]:
    """Return the CA and the client certificate of the context in use, as far as they can be read. Blocks."""
    files = find_kubeconfigs(access)
    if not files:
        return [CertificateSource(file=SERVICE_ACCOUNT / "ca.crt", use="ca")]
    documents: dict[Path, Mapping[str, object]] = {}
    for path in files:
        with suppress(OSError):
            documents[path] = _parse(path.read_bytes())
    current = next(filter(None, (text(it, "current-context") for it in documents.values())), "")
    _, context = _find_entry(documents, "context", access.context or current)
    found: list[CertificateSource] = []
    for use, (kind, key) in _KEYS.items():
        file, entry = _find_entry(documents, kind, text(context, kind))
        if file is not None and text(entry, f"{key}-data"):
            with suppress(ValueError):
                pem = b64decode(text(entry, f"{key}-data")).decode(errors="replace")
                found.append(CertificateSource(file=file, use=use, pem=pem))
        elif file is not None and text(entry, key):
            found.append(CertificateSource(file=file.parent / text(entry, key), use=use))
    return found


def _find_entry(
    documents: Mapping[Path, Mapping[str, object]], kind: str, name: str
) -> tuple[Path | None, Mapping[str, object]]:
    """Return the first cluster, user or context with that name, and its file."""
    for file, document in documents.items():
        for entry in rows(document, f"{kind}s"):
            if text(entry, "name") == name:
                return file, part(entry, kind)
    return None, {}


@lru_cache(maxsize=8)
def _parse(content: bytes) -> Mapping[str, object]:
    import yaml  # a Pod with a service account does not need it

    try:
        return part({"document": yaml.safe_load(content)}, "document")
    except yaml.YAMLError, ValueError, RecursionError:
        return {}
