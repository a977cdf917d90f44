"""Makes the TLS contexts for all peers outside kubevip, by one policy that is the same on every Python.

`ssl.create_default_context` changes its rules between Python versions. The policy here is that of curl and of Go's
clients, with which operators test their certificates:

- TLS 1.2 or later, only ciphers with forward secrecy, and RSA keys of at least 2048 bits.
- Every certificate among the given CAs is trusted, also that of an intermediate CA.
- A CA needs no keyUsage and no key identifiers. `openssl req -x509` writes none, and many clusters have such CAs.

This module imports only the standard library, so that workers and cleanup actions can use it. Other code uses it as
`kubevip.make_tls_context`.
"""

from __future__ import annotations

import os

TYPE_CHECKING = False  # the module typing is not worth its memory here
if TYPE_CHECKING:
    import ssl

#: The ciphers of TLS 1.2, and OpenSSL's security level. Debian builds Python with OpenSSL's much longer list.
_CIPHERS = "@SECLEVEL=2:ECDH+AESGCM:ECDH+CHACHA20:ECDH+AES:DHE+AES:!aNULL:!eNULL:!aDSS:!SHA1:!AESCCM"

#: Where distributions keep the CAs that a machine trusts.
CA_BUNDLES = (
    "/etc/ssl/certs/ca-certificates.crt",  # Debian, Ubuntu, Alpine, Arch, Gentoo
    "/etc/pki/ca-trust/extracted/pem/tls-ca-bundle.pem",  # RHEL, Fedora
    "/etc/pki/tls/certs/ca-bundle.crt",  # their older releases
    "/etc/ssl/ca-bundle.pem",  # SUSE
    "/etc/ssl/cert.pem",
)

#: The entry of the state directory whose files `*.pem` are the automatic certificates, each with its private key.
#: kubevip deletes files there, so the name is one that users do not give to a directory of their own certificates.
AUTOMATIC_DIRECTORY = "automatic-certificates"


def make_tls_context(
    *,
    ca_file: str | os.PathLike[str] | None = None,
    ca_text: str | None = None,
    verify: bool = True,
    is_server: bool = False,
) -> ssl.SSLContext:
    """Return a context that trusts the given CAs. The caller adds its own certificate, if it has one.

    The context is for a TLS client unless `is_server` is true. If you pass neither `ca_file` nor `ca_text`, a client
    context trusts the CAs of the machine, and a server context asks for no client certificate. If you pass CAs for a
    server context, it requires a client certificate, unless `verify` is false. This function reads files, so it may
    block.

    :param ca_text: certificates in PEM format.
    :param verify: whether to verify the peer's certificate. If it is false, a client accepts any server.
    :raises OSError: when the CAs cannot be read, or are no certificates.
    """
    import ssl  # it takes 6 MB, and most commands load this module without needing it

    context = ssl.SSLContext(ssl.PROTOCOL_TLS_SERVER if is_server else ssl.PROTOCOL_TLS_CLIENT)
    context.minimum_version = max(context.minimum_version, ssl.TLSVersion.TLSv1_2)
    context.set_ciphers(_CIPHERS)
    context.options |= ssl.OP_NO_COMPRESSION | ssl.OP_CIPHER_SERVER_PREFERENCE
    context.verify_flags |= ssl.VERIFY_X509_PARTIAL_CHAIN
    if not verify:
        context.check_hostname = False
        context.verify_mode = ssl.CERT_NONE
    elif ca_file or ca_text:
        context.load_verify_locations(cafile=ca_file or None, cadata=ca_text or None)
        context.verify_mode = ssl.CERT_REQUIRED
    elif not is_server:
        context.load_default_certs()
        bundle = _find_foreign_bundle()
        if bundle:
            context.load_verify_locations(cafile=bundle)
    return context


def list_ciphers(text: str) -> list[str]:
    """Return the names of the ciphers that an OpenSSL cipher list allows; none if OpenSSL refuses the list."""
    import ssl

    context = ssl.SSLContext(ssl.PROTOCOL_TLS_CLIENT)
    try:
        context.set_ciphers(text)
    except ssl.SSLError, ValueError:
        return []
    return [cipher["name"] for cipher in context.get_ciphers()]


def _find_foreign_bundle() -> str | None:
    """Return the machine's CA bundle if OpenSSL finds none, as when Python was built for another distribution."""
    import ssl

    paths = ssl.get_default_verify_paths()
    is_chosen = paths.openssl_cafile_env in os.environ or paths.openssl_capath_env in os.environ
    if is_chosen or paths.cafile:
        return None
    return next(filter(os.path.isfile, CA_BUNDLES), None)
