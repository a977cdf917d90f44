"""The configuration of members that get their certificates by a shared key."""

from __future__ import annotations

from ipaddress import IPv4Interface, IPv6Interface, ip_address
from pathlib import Path
from typing import Any

from cryptography.hazmat.primitives.asymmetric import ec
from cryptography.hazmat.primitives.asymmetric.types import PrivateKeyTypes
from cryptography.hazmat.primitives.serialization import (
    Encoding,
    KeySerializationEncryption,
    NoEncryption,
    PrivateFormat,
)

from kubevip import Interface, Machine

VIP = ip_address("192.168.0.75")


def pem(
    key: PrivateKeyTypes, form: PrivateFormat = PrivateFormat.PKCS8, how: KeySerializationEncryption | None = None
) -> bytes:
    return key.private_bytes(Encoding.PEM, form, how or NoEncryption())


def shared(folder: Path, key: bytes | None = None) -> Path:
    path = folder / "ca.key"
    path.write_bytes(key or pem(ec.generate_private_key(ec.SECP256R1())))
    return path


def machine(**devices: list[str]) -> Machine:
    made = {name: tuple(map(_interface, listed)) for name, listed in devices.items()}
    interfaces = tuple(Interface(name=name, addresses=addresses) for name, addresses in made.items())
    return Machine(interfaces=interfaces, default_device4="eth0", default_device6="eth0")


def _interface(text: str) -> Any:
    return IPv6Interface(text) if ":" in text else IPv4Interface(text)
