"""Signs a client certificate that belongs to no Kubernetes group, and writes it with its key and a kubeconfig."""

from __future__ import annotations

import json
from pathlib import Path

from cryptography import x509
from cryptography.hazmat.primitives.asymmetric import ec, rsa
from cryptography.hazmat.primitives.hashes import SHA256
from cryptography.hazmat.primitives.serialization import Encoding, NoEncryption, PrivateFormat, load_pem_private_key
from cryptography.x509.oid import ExtendedKeyUsageOID, NameOID

from kubevip import save_file


def sign_certificate(user: str, ca_cert: bytes, ca_key: bytes) -> tuple[bytes, bytes]:
    """Return a certificate for `user` and its new key, both PEM. It is valid for as long as the CA is.

    :param ca_cert: the CA of clients; the certificates above an intermediate CA may follow.
    :raises ValueError: the CA cannot be read, or the key is not its key.
    """
    try:
        signer = load_pem_private_key(ca_key, None)
    except TypeError:
        raise ValueError("the key has a password") from None
    if not isinstance(signer, rsa.RSAPrivateKey | ec.EllipticCurvePrivateKey):
        raise ValueError("expected a key of RSA or ECDSA")
    chain = x509.load_pem_x509_certificates(ca_cert)
    ca = next((it for it in chain if it.public_key() == signer.public_key()), None)
    if ca is None:
        raise ValueError("the key belongs to none of the certificates")
    key = ec.generate_private_key(ec.SECP256R1())
    certificate = (
        x509.CertificateBuilder()
        .subject_name(x509.Name([x509.NameAttribute(NameOID.COMMON_NAME, user)]))
        .issuer_name(ca.subject)
        .public_key(key.public_key())
        .serial_number(x509.random_serial_number())
        .not_valid_before(ca.not_valid_before_utc)
        .not_valid_after(ca.not_valid_after_utc)
        .add_extension(x509.BasicConstraints(ca=False, path_length=None), critical=True)
        .add_extension(x509.ExtendedKeyUsage([ExtendedKeyUsageOID.CLIENT_AUTH]), critical=False)
        .sign(signer, SHA256())
    )
    return certificate.public_bytes(Encoding.PEM), key.private_bytes(Encoding.PEM, PrivateFormat.PKCS8, NoEncryption())


def write_login(directory: Path, certificate: bytes, key: bytes, server_ca: str) -> None:
    """Write tls.crt, tls.key and a kubeconfig for this node's API server, readable only by root.

    :raises OSError: a file cannot be written.
    """
    cluster = {"server": "https://127.0.0.1:6443", "certificate-authority": server_ca}
    kubeconfig = {
        "apiVersion": "v1",
        "kind": "Config",
        "current-context": "kubevip",
        "contexts": [{"name": "kubevip", "context": {"cluster": "kubevip", "user": "kubevip"}}],
        "clusters": [{"name": "kubevip", "cluster": cluster}],
        "users": [{"name": "kubevip", "user": {"client-certificate": "tls.crt", "client-key": "tls.key"}}],
    }
    directory.mkdir(mode=0o700, parents=True, exist_ok=True)
    save_file(directory / "tls.key", key)
    save_file(directory / "tls.crt", certificate)
    save_file(directory / "kubeconfig", json.dumps(kubeconfig).encode())
