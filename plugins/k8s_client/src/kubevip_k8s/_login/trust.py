"""Explains why a certificate is not trusted, and names the remedy."""

from __future__ import annotations

from typing import TYPE_CHECKING

if TYPE_CHECKING:
    import ssl

    from kubevip_k8s._access import Credentials

# X509_V_ERR_* of OpenSSL's x509_vfy.h; the module ssl has no names for them.
_NOT_YET_VALID, _EXPIRED, _OTHER_HOST, _OTHER_ADDRESS = 9, 10, 62, 64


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
