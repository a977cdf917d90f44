"""A certificate authority of a test."""

from __future__ import annotations

import datetime
import ssl
from ipaddress import ip_address
from itertools import count
from pathlib import Path

from cryptography import x509
from cryptography.hazmat.primitives import hashes, serialization
from cryptography.hazmat.primitives.asymmetric import ec, rsa
from cryptography.x509.oid import NameOID

_serials = count(1)


class Authority:
    """Issues certificates; `file` is its own."""

    def __init__(self, folder: Path) -> None:
        self._directory, self._key = folder, ec.generate_private_key(ec.SECP256R1())
        self._name = x509.Name([x509.NameAttribute(NameOID.COMMON_NAME, "tests")])
        self._own = self._sign(self._name, self._key, x509.BasicConstraints(ca=True, path_length=0))
        self.file = folder / "ca.pem"
        self.file.write_bytes(self._own.public_bytes(serialization.Encoding.PEM))

    def _sign(
        self, name: x509.Name, key: ec.EllipticCurvePrivateKey, *extensions: x509.ExtensionType
    ) -> x509.Certificate:
        now = datetime.datetime.now(datetime.UTC)
        builder = (
            x509.CertificateBuilder()
            .subject_name(name)
            .issuer_name(self._name)
            .public_key(key.public_key())
            .serial_number(next(_serials))
            .not_valid_before(now - datetime.timedelta(days=1))
            .not_valid_after(now + datetime.timedelta(days=1))
        )
        for extension in extensions:
            builder = builder.add_extension(extension, critical=isinstance(extension, x509.BasicConstraints))
        return builder.sign(self._key, hashes.SHA256())

    def issue(self, name: str, *, is_rsa: bool = False) -> Path:
        """Return a file with a certificate for `name`, which may be an address, and its key."""
        file = self._directory / f"{name.replace('*', 'any')}{'-rsa' * is_rsa}.pem"
        if not file.exists():
            key = rsa.generate_private_key(65537, 2048) if is_rsa else ec.generate_private_key(ec.SECP256R1())
            subject = x509.Name([x509.NameAttribute(NameOID.COMMON_NAME, name)])
            known_as = x509.IPAddress(ip_address(name)) if name[-1].isdigit() else x509.DNSName(name)
            certificate = self._sign(subject, key, x509.SubjectAlternativeName([known_as]))
            encoding, no_encryption = serialization.Encoding.PEM, serialization.NoEncryption()
            file.write_bytes(
                certificate.public_bytes(encoding)
                + key.private_bytes(encoding, serialization.PrivateFormat.PKCS8, no_encryption)
            )
        return file

    def client(self) -> ssl.SSLContext:
        """Return the TLS context of a client that trusts this authority."""
        context = ssl.create_default_context(cafile=str(self.file))
        context.verify_flags &= ~ssl.VERIFY_X509_STRICT  # Python 3.13 demands key identifiers; browsers and curl do not
        return context

    def server(self, name: str) -> ssl.SSLContext:
        """Return the TLS context of a server called `name`."""
        context = ssl.SSLContext(ssl.PROTOCOL_TLS_SERVER)
        context.load_cert_chain(self.issue(name))
        return context
