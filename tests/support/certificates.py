"""Makes all certificates of the tests, except where a test is about what another program makes."""

import ssl
from datetime import UTC, datetime, timedelta
from ipaddress import ip_address

from attrs import frozen
from cryptography import x509
from cryptography.hazmat.primitives.asymmetric import ec, ed25519, rsa
from cryptography.hazmat.primitives.hashes import SHA256
from cryptography.hazmat.primitives.serialization import Encoding, NoEncryption, PrivateFormat, load_pem_private_key
from cryptography.x509.oid import ExtendedKeyUsageOID, NameOID

from kubevip_election_raft._tls.authority import new_authority
from kubevip_election_raft._tls.key_store import KeyStore

NAMES = ("n1", "n2", "n3")
DAY = timedelta(days=1)
SIGNS_CERTIFICATES = x509.KeyUsage(
    digital_signature=True,
    content_commitment=False,
    key_encipherment=False,
    data_encipherment=False,
    key_agreement=False,
    key_cert_sign=True,
    crl_sign=False,
    encipher_only=False,
    decipher_only=False,
)


@frozen
class KeyPair:
    """A certificate and its private key."""

    certificate: x509.Certificate
    key: object

    @property
    def pem(self):
        return self.certificate.public_bytes(Encoding.PEM)

    def key_pem(self, form=PrivateFormat.PKCS8):
        return self.key.private_bytes(Encoding.PEM, form, NoEncryption())

    def write(self, cert_file, key_file, form=PrivateFormat.PKCS8):
        """Write the two files, and return their paths."""
        cert_file.write_bytes(self.pem)
        key_file.touch(mode=0o600)
        key_file.write_bytes(self.key_pem(form))
        return cert_file, key_file


def make_rsa_key():
    return rsa.generate_private_key(public_exponent=65537, key_size=2048)


def make_certificate(
    common_name, *names, issuer=None, key=None, is_ca=False, has_key_usage=False, usages=(), first=None, last=None
):
    """Return a `KeyPair`. By default it is self-signed, has a P-256 key, and is valid from yesterday to tomorrow.

    Each of the alternative `names` is a DNS name, an address or a `GeneralName`. Like `openssl req -x509`, this gives a
    CA no key usage by default. Python and aioquic demand one.
    """
    now = datetime.now(UTC)
    key = key or ec.generate_private_key(ec.SECP256R1())
    signing_key = issuer.key if issuer else key
    subject = x509.Name([x509.NameAttribute(NameOID.COMMON_NAME, common_name)])
    builder = (
        x509.CertificateBuilder()
        .subject_name(subject)
        .issuer_name(issuer.certificate.subject if issuer else subject)
        .public_key(key.public_key())
        .serial_number(x509.random_serial_number())
        .not_valid_before(first or now - DAY)
        .not_valid_after(last or now + DAY)
        .add_extension(x509.BasicConstraints(ca=is_ca, path_length=None), critical=True)
        .add_extension(x509.SubjectKeyIdentifier.from_public_key(key.public_key()), critical=False)
        .add_extension(x509.AuthorityKeyIdentifier.from_issuer_public_key(signing_key.public_key()), critical=False)
    )
    if names:
        builder = builder.add_extension(x509.SubjectAlternativeName(map(_to_general_name, names)), critical=False)
    if has_key_usage:
        builder = builder.add_extension(SIGNS_CERTIFICATES, critical=True)
    if usages:
        builder = builder.add_extension(x509.ExtendedKeyUsage(usages), critical=False)
    digest = None if isinstance(signing_key, ed25519.Ed25519PrivateKey) else SHA256()
    return KeyPair(builder.sign(signing_key, digest), key)


def _to_general_name(name):
    if isinstance(name, x509.GeneralName):
        return name
    try:
        return x509.IPAddress(ip_address(name))
    except ValueError:
        return x509.DNSName(name)


class Authority:
    """A CA that writes the certificates that it issues into `directory`. With `root` it is an intermediate CA."""

    def __init__(self, directory, root=None, *, has_key_usage=False):
        directory.mkdir(parents=True, exist_ok=True)
        self.directory = directory
        name = "intermediate" if root else "tests"
        self.pair = make_certificate(name, issuer=root and root.pair, is_ca=True, has_key_usage=has_key_usage)
        self.file = directory / "ca.crt"
        self.key_file = directory / "ca.key"
        self.pair.write(self.file, self.key_file, PrivateFormat.TraditionalOpenSSL)

    def issue(self, name, *, is_rsa=False):
        """Return one file with a certificate for `name` and its key. The same name always gives the same file."""
        file = self.directory / f"{name.replace('*', 'any')}{'-rsa' * is_rsa}.pem"
        if not file.exists():
            pair = make_certificate(name, name, issuer=self.pair, key=make_rsa_key() if is_rsa else None)
            file.write_bytes(pair.pem + pair.key_pem())
        return file

    def issue_files(self, stem, *names, first=None):
        """Write a new STEM.crt and STEM.key, and return their paths. The first name is also the common name."""
        pair = make_certificate(names[0], *names, issuer=self.pair, first=first)
        return pair.write(self.directory / f"{stem}.crt", self.directory / f"{stem}.key")

    def client(self):
        """Return the TLS context of a client that trusts this CA."""
        context = ssl.create_default_context(cafile=str(self.file))
        context.verify_flags &= ~ssl.VERIFY_X509_STRICT  # browsers and curl do not demand a CA's key usage either
        return context

    def server(self, name):
        """Return the TLS context of a server called `name`."""
        context = ssl.SSLContext(ssl.PROTOCOL_TLS_SERVER)
        context.load_cert_chain(self.issue(name))
        return context


def make_keys(directory, names=NAMES):
    """Do what `kubevip raft keys init` does. Return `directory`, which has `_ca` and a directory for each member."""
    KeyStore(directory).create(names)
    return directory


def make_own(
    directory,
    *names,
    authority=None,
    first=datetime(1970, 1, 1, tzinfo=UTC),
    last=datetime(9999, 12, 31, 23, 59, 59, tzinfo=UTC),
    usages=(ExtendedKeyUsageOID.SERVER_AUTH, ExtendedKeyUsageOID.CLIENT_AUTH),
    alternative=x509.DNSName,
):
    """Write the three files of a raft member as another tool might, and return `directory`."""
    authority = authority or new_authority()
    issuer = KeyPair(x509.load_pem_x509_certificate(authority.certificate), load_pem_private_key(authority.key, None))
    common_name = names[0] if names else "n1"
    pair = make_certificate(common_name, *map(alternative, names), issuer=issuer, usages=usages, first=first, last=last)
    directory.mkdir(parents=True, exist_ok=True)
    (directory / "ca.crt").write_bytes(authority.certificate)
    pair.write(directory / "tls.crt", directory / "tls.key")
    return directory
