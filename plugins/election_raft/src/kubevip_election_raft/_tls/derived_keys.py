"""Derives this member's certificate from a private key that all machines share, so that no files need copying.

Run as a program with the arguments KEY NAME DIRECTORY, it writes the files of the member NAME into DIRECTORY. It runs
in a separate process because the library `cryptography` uses about 15 MB that a process never frees.

The shared key, for example that of the Kubernetes CA, signs nothing here. A separate CA is derived from it (HKDF, RFC
5869), and members trust only that CA. So any machine with the shared key can be a member. Members do not accept the
certificates of kubelets and users, and Kubernetes does not accept the certificates of members.
"""

from __future__ import annotations

import json
import sys
from hashlib import sha256
from pathlib import Path

from cryptography.hazmat.primitives.asymmetric import ec, ed25519, rsa
from cryptography.hazmat.primitives.hashes import SHA256
from cryptography.hazmat.primitives.kdf.hkdf import HKDF
from cryptography.hazmat.primitives.serialization import load_pem_private_key

from kubevip import save_file
from kubevip_election_raft._tls.authority import Issued, authority_with, issue
from kubevip_election_raft._tls.keys import CA_FILE, CERTIFICATE_FILE, FILES, KEY_FILE, MADE_BY, PREVIOUS, KeysError

#: An input of the derivation. Never change it or `_secret_of`: members that differ in either do not trust each other.
PURPOSE = b"kubevip raft authority 1"

#: The order of the group of P-256 (SEC 2, 2.4.2): a private key is a number from 1 to P256_ORDER - 1.
P256_ORDER = 0xFFFFFFFF00000000FFFFFFFFFFFFFFFFBCE6FAADA7179E84F3B9CAC2FC632551

#: 64 bits more than the order has, so that no private key is likelier than another (FIPS 186-5 A.2.1).
_DERIVED_BYTES = 40


def derive_authority(shared: bytes) -> tuple[str, Issued]:
    """Return the CA that belongs to a private key, PEM, with its name; the same on every machine.

    :raises KeysError: when that is no private key, or it is encrypted.
    """
    derivation = HKDF(algorithm=SHA256(), length=_DERIVED_BYTES, salt=None, info=PURPOSE)
    number = int.from_bytes(derivation.derive(_secret_of(shared)), "big")
    key = ec.derive_private_key(number % (P256_ORDER - 1) + 1, ec.SECP256R1())
    point = key.public_key().public_numbers()
    name = sha256(f"{point.x:x} {point.y:x}".encode()).hexdigest()[:16]
    return name, authority_with(key, name)


def write_keys(shared: Path, name: str, directory: Path) -> None:
    """Write the certificate files of the member `name` into `directory`, and then a record of the shared key.

    Certificates from another shared key are copied to PREVIOUS first, because the cluster may still be using them.

    :raises KeysError: as `derive_authority`.
    :raises OSError: when a file cannot be read or written.
    """
    secret = shared.read_bytes()
    authority_name, authority = derive_authority(secret)
    issued = issue(authority, name)
    directory.mkdir(mode=0o700, exist_ok=True)
    _keep_previous(directory, authority_name)
    save_file(directory / CA_FILE, authority.certificate)
    save_file(directory / KEY_FILE, issued.key)
    save_file(directory / CERTIFICATE_FILE, issued.certificate)
    made_by = {"shared": sha256(secret).hexdigest(), "name": name, "authority": authority_name}
    save_file(directory / MADE_BY, json.dumps(made_by).encode())


def _keep_previous(directory: Path, authority_name: str) -> None:
    """Copy the certificates of another CA into PREVIOUS, unless it has older certificates that are still in use."""
    try:
        is_other = json.loads((directory / MADE_BY).read_text())["authority"] != authority_name
        files = {file: (directory / file).read_bytes() for file in (*FILES, MADE_BY)}
    except FileNotFoundError, ValueError, KeyError, TypeError:
        return
    if is_other and not (directory / PREVIOUS).exists():
        fresh = directory / f".{PREVIOUS}.new"
        fresh.mkdir(mode=0o700, exist_ok=True)
        for file, data in files.items():
            save_file(fresh / file, data)
        fresh.rename(directory / PREVIOUS)


def _secret_of(pem: bytes) -> bytes:
    """Return the numbers that a private key is made of, regardless of its file's format."""
    try:
        key = load_pem_private_key(pem, None)
    except ValueError, TypeError:  # TypeError: it is encrypted
        raise KeysError("there is no private key in it that can be read; expected PEM without a password") from None
    match key:
        case rsa.RSAPrivateKey():
            numbers = key.private_numbers()
            return f"rsa {min(numbers.p, numbers.q):x} {max(numbers.p, numbers.q):x}".encode()
        case ec.EllipticCurvePrivateKey():
            return f"ec {key.curve.name} {key.private_numbers().private_value:x}".encode()
        case ed25519.Ed25519PrivateKey():
            return b"ed25519 " + key.private_bytes_raw()
        case _:
            raise KeysError("expected a private key of RSA, ECDSA or Ed25519")


if __name__ == "__main__":
    try:
        write_keys(Path(sys.argv[1]), sys.argv[2], Path(sys.argv[3]))
    except (KeysError, OSError) as error:
        sys.exit(str(error))
