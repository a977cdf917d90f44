"""Makes the TLS context for the Kubernetes API server, and explains why a server's certificate was rejected.

The certificates and the key are passed to OpenSSL in memory. No file is written, because the root file system may be
read-only, and because a private key could later be recovered from the disk.
"""

from __future__ import annotations

import os
import ssl
from contextlib import contextmanager
from typing import TYPE_CHECKING

from kubevip import make_tls_context
from kubevip_keeper.memory import open_memory

if TYPE_CHECKING:
    from collections.abc import Generator

    from kubevip_k8s._access import Credentials

# X509_V_ERR_* of OpenSSL's x509_vfy.h; the module ssl has no names for them.
_NOT_YET_VALID = 9
_EXPIRED = 10
_OTHER_HOST = 62
_OTHER_ADDRESS = 64


def describe_distrust(error: ssl.SSLCertVerificationError, credentials: Credentials) -> str:
    """Return the fault of the server's certificate, and the remedy."""
    what = f"the certificate of {credentials.server} is not trusted: {error.verify_message.rstrip('.')}"
    match error.verify_code:
        case code if code in (_OTHER_HOST, _OTHER_ADDRESS):
            return f"{what}; set `tlsServerName` to a name that it has, or `server` to another address"
        case code if code in (_NOT_YET_VALID, _EXPIRED):
            return f"{what}; renew it, or set this machine's clock (CAs: {credentials.trust})"
        case _:
            return (
                f"{what} by the CAs of {credentials.trust}: put the cluster's own CA there (kubeadm has it in "
                "/etc/kubernetes/pki/ca.crt), or ask another server"
            )


def tls_context(credentials: Credentials) -> ssl.SSLContext:
    """Return a context that trusts the CA of `credentials` alone and shows the client's certificate, if there is one.

    :raises OSError: the CA, the certificate or its key is broken (`ssl.SSLError`).
    :raises ValueError: the CA has no certificate in it.
    """
    context = make_tls_context(ca_text=credentials.authority, verify=credentials.is_verified)
    if credentials.certificate:
        # OpenSSL takes certificates of a client from a file only
        with _in_memory(credentials.certificate) as certificate, _in_memory(credentials.key) as key:
            context.load_cert_chain(certificate, key, password="")  # "": never ask a terminal
    return context


@contextmanager
def _in_memory(text: str) -> Generator[str]:
    """Yield the path of a file with `text` that exists only in memory, and only inside the block."""
    descriptor = open_memory()
    try:
        with os.fdopen(os.dup(descriptor), "w", encoding="ascii") as file:
            file.write(text)
        yield f"/proc/self/fd/{descriptor}"
    finally:
        os.close(descriptor)
