"""Makes the TLS contexts of the channel. All functions that read files may block."""

from __future__ import annotations

import ssl
from functools import lru_cache
from hashlib import sha256
from typing import TYPE_CHECKING

from kubevip import make_tls_context

if TYPE_CHECKING:
    from pathlib import Path

CA_FILE = "ca.crt"
CERTIFICATE_FILE = "tls.crt"
KEY_FILE = "tls.key"


def load_member_context(pki: Path, *, is_server: bool = False) -> ssl.SSLContext:
    """Return a context with this member's certificate, which trusts only the cluster's CA.

    The context is the same object while the files stay the same, so do not change it.

    :raises OSError: when the files cannot be used.
    """
    ca_certificates = (pki / CA_FILE).read_text(errors="replace")
    own_files = (pki / CERTIFICATE_FILE).read_bytes() + (pki / KEY_FILE).read_bytes()
    return _make_member_context(pki, ca_certificates, sha256(own_files).digest(), is_server)


@lru_cache(maxsize=2)  # the client's and the server's
def _make_member_context(pki: Path, ca_certificates: str, _digest: bytes, is_server: bool) -> ssl.SSLContext:
    context = _restrict(make_tls_context(ca_text=ca_certificates or "-", is_server=is_server))
    context.load_cert_chain(pki / CERTIFICATE_FILE, pki / KEY_FILE, password=b"")  # never ask a terminal
    if is_server:
        context.verify_mode = ssl.CERT_OPTIONAL  # a machine that wants to join has no certificate yet
        context.num_tickets = 0
    return context


def make_joining_context(ca_certificate: str | None) -> ssl.SSLContext:
    """Return a context without a certificate. With None it trusts any server, so use it only to ask for the CA."""
    return _restrict(make_tls_context(ca_text=ca_certificate, verify=ca_certificate is not None))


def has_several_cas(ca_certificates: str) -> bool:
    """Return whether the content of a `CA_FILE` has more than one CA, as it does while the CA is being replaced."""
    return ca_certificates.count(ssl.PEM_HEADER) > 1


def _restrict(context: ssl.SSLContext) -> ssl.SSLContext:
    context.minimum_version = ssl.TLSVersion.TLSv1_3
    context.check_hostname = False  # a node name need not be a valid host name, so the callers compare the names
    return context
