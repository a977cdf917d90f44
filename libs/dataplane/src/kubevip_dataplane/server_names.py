"""Decides which certificates serve the name that a client asks for (SNI). It does not load OpenSSL.

Worker processes select by it. `kubevip check` uses the same selection to warn about a certificate that no client can
get.
"""

from __future__ import annotations

from typing import TYPE_CHECKING, NamedTuple

from kubevip_keeper.x509 import read_certificates

if TYPE_CHECKING:
    from collections.abc import Sequence


class Identity(NamedTuple):
    """What the server selects a certificate by: its normalized DNS names, and the OID of its key algorithm."""

    names: Sequence[str]
    key_type: bytes


#: The results of `read_identity`, by the hash of the text, so that no old key stays in memory.
_identities: dict[int, Identity] = {}
_MAX_IDENTITIES = 50_000


class IdentifiedText(str):
    """The text of a PEM file that has been parsed. A worker has no time to parse thousands when a listener opens."""

    __slots__ = ("identity",)

    def __init__(self, text: str) -> None:
        self.identity: Identity = _parse_identity(text)


def read_identity(pem: str) -> Identity:
    """Return the identity of the first certificate in a PEM file. Wildcard names are returned unchanged."""
    if isinstance(pem, IdentifiedText):
        return pem.identity
    identity = _identities.get(hash(pem)) or _parse_identity(pem)
    if len(_identities) >= _MAX_IDENTITIES:
        _identities.clear()
    _identities[hash(pem)] = identity
    return identity


def _parse_identity(pem: str) -> Identity:
    first, end, _ = pem.partition("-----END CERTIFICATE-----")
    certificates = read_certificates(first + end)
    if not certificates:
        return Identity((), b"")
    return Identity(certificates[0].names, certificates[0].key_type)


class NameIndex:
    """Finds certificates by name, as their indexes in `identities`.

    A name gets its first certificate of each key type, and the client's ciphers decide among these.
    """

    def __init__(self, identities: Sequence[Identity]) -> None:
        self._by_key_type: dict[bytes, dict[str, int]] = {}
        for index, identity in enumerate(identities):
            by_name = self._by_key_type.setdefault(identity.key_type, {})
            for name in identity.names:
                by_name.setdefault(name, index)
        self.default: tuple[int, ...] = ()
        """The certificates for all other names: the first one, together with those that serve its first name."""
        if identities:
            names = identities[0].names
            self.default = self.find(names[0]) if names else (0,)

    def find(self, name: str) -> tuple[int, ...]:
        """Return the certificates that have a normalized name. A wildcard adds the key types that the name lacks."""
        wildcard = "*." + name.partition(".")[2]
        found = (by_name.get(name, by_name.get(wildcard)) for by_name in self._by_key_type.values())
        return tuple(index for index in found if index is not None)


def assign_names(identities: Sequence[Identity]) -> dict[str, tuple[int, ...]]:
    """Return the indexes of the certificates that serve each name; under "", those for all other names."""
    index = NameIndex(identities)
    assigned = {name: index.find(name) for identity in identities for name in identity.names}
    return assigned | {"": index.default} if identities else {}
