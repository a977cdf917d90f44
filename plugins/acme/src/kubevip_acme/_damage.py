"""Tests the parts of a record against each other, so that a damaged copy never replaces a good one.

OpenSSL loads a key whose secret part is damaged, because it compares only the public part with the certificate. So the
test is a whole handshake in memory. It does not depend on the clock, or on the CAs that this machine trusts.
"""

from __future__ import annotations

import ssl
from base64 import b64decode
from contextlib import suppress
from functools import lru_cache
from typing import TYPE_CHECKING

from kubevip_acme._config import is_valid_name
from kubevip_acme._records import ACCOUNT, MAX_PEM_LENGTH
from kubevip_dataplane.pem import opened
from kubevip_keeper.tls import make_tls_context
from kubevip_keeper.x509 import read_certificates

if TYPE_CHECKING:
    from kubevip_acme._records import Record

#: The end of the year 9999, in seconds since 1970.
_MAX_TIME = 253_402_300_799

_BEGIN = "-----BEGIN CERTIFICATE-----"
_END = "-----END CERTIFICATE-----"

# From OpenSSL's x509_vfy.h.
_NO_CHECK_TIME = 0x200000
_CERT_SIGNATURE_FAILURE = 7

#: A certificate in DER without names and a signature, before and after its public key, which is a point of P-256.
_BLANK_START = bytes.fromhex(
    "3081a130818e020101300a06082a8648ce3d0403023000301e170d3730303130313030303030305a170d3730303130313030303030305a"
    "30003059301306072a8648ce3d020106082a8648ce3d030107034200"
)
_BLANK_END = bytes.fromhex("300a06082a8648ce3d04030203020000")
_POINT_BYTES = 65
#: In PKCS #8, a P-256 key has these fixed bytes before and after its secret part. OpenSSL ignores some changes in them,
#: such as a wrong version number, which the ACME client refuses.
_KEY_START = bytes.fromhex("308187020100301306072a8648ce3d020106082a8648ce3d030107046d306b0201010420")
_KEY_MIDDLE = bytes.fromhex("a14403420004")


def find_damage(record: Record, intact_pem: str = "") -> str:
    """Return what is wrong with a record; "" if nothing is. Blocks for milliseconds.

    :param intact_pem: a text that has passed this test in a record of the same name.
    :raises OSError: when the test cannot be made, because no descriptor is free.
    """
    if not record.directory or not (record.name == ACCOUNT or is_valid_name(record.name)):
        return "it has no valid name"
    times = (record.not_before, record.not_after, record.retry_at or 0.0, record.retry_after_seconds)
    if not all(abs(it) <= _MAX_TIME for it in times) or min(record.revision, record.attempts) < 0:
        return "a number is out of range"
    if len(record.pem) > MAX_PEM_LENGTH or not record.pem.isascii():
        return "its PEM is too long, or not ASCII"
    if record.name != ACCOUNT and not record.pem:
        return "it has times, but no certificate" if record.not_before or record.not_after else ""
    contradiction = "" if record.name == ACCOUNT else _compare_with_certificate(record)
    if contradiction or (record.pem and record.pem == intact_pem):
        return contradiction
    try:
        if record.name == ACCOUNT:
            _verify_account_key(record.pem)
        else:
            _verify_chain_and_key(record.pem)
    except ssl.SSLError, ValueError:
        return "its key or its chain is invalid"
    return ""


def is_other_copy(first: Record, second: Record) -> bool:
    """Return whether two records have the same certificate in different texts, so that one of them is damaged.

    `find_damage` cannot tell which, because only the CA's root could verify the last certificate of a chain.
    """
    return first.pem != second.pem and first.pem.partition(_END)[:2] == second.pem.partition(_END)[:2]


def _compare_with_certificate(record: Record) -> str:
    chain = read_certificates(record.pem)
    if not chain or not len(chain) == record.pem.count(_BEGIN) == record.pem.count(_END):
        return "a certificate cannot be read"
    if record.name not in chain[0].names:
        return "the certificate is for another name"
    # `note_certificate` keeps the `not_before` of the previous certificate, if that is later.
    if not chain[0].not_before <= record.not_before <= record.not_after == chain[0].not_after:
        return "its times are not those of the certificate"
    return ""


def _verify_chain_and_key(pem: str) -> None:
    chain = [_BEGIN + it.partition(_END)[0] + _END + "\n" for it in pem.split(_BEGIN)[1:]]
    try:
        _shake_hands(pem, trusted=chain[-1])
    except ssl.SSLCertVerificationError as error:
        if error.verify_code == _CERT_SIGNATURE_FAILURE or len(chain) < 3:
            raise
        _shake_hands(pem, trusted="".join(chain[1:]))  # a CA may append certificates of another path (RFC 8555 9.1)


def _verify_account_key(pem: str) -> None:
    """An account has no certificate, so make one for the public part, with which the key ends (RFC 5915 3)."""
    encoded = b64decode("".join(line for line in pem.splitlines() if not line.startswith("-")))
    is_well_formed = encoded.startswith(_KEY_START) and encoded[: 1 - _POINT_BYTES].endswith(_KEY_MIDDLE)
    if "BEGIN PRIVATE KEY" in pem and not is_well_formed:
        raise ValueError("not a key of P-256")
    _shake_hands(ssl.DER_cert_to_PEM_cert(_BLANK_START + encoded[-_POINT_BYTES:] + _BLANK_END) + pem, trusted=None)


def _shake_hands(pem: str, trusted: str | None) -> None:
    """Raise `SSLError` unless a client that trusts these certificates accepts a server with `pem`."""
    server_context = make_tls_context(is_server=True)
    with opened(["pem"], {"pem": [pem]}) as (file,):
        server_context.load_cert_chain(file, password="")

    to_client = ssl.MemoryBIO()
    to_server = ssl.MemoryBIO()
    client = _make_client_context(trusted).wrap_bio(to_client, to_server)
    server = server_context.wrap_bio(to_server, to_client, server_side=True)
    for side in (client, server):
        with suppress(ssl.SSLWantReadError):
            side.do_handshake()
    client.do_handshake()


@lru_cache(maxsize=8)
def _make_client_context(trusted: str | None) -> ssl.SSLContext:
    context = make_tls_context(ca_text=trusted, verify=trusted is not None)
    context.check_hostname = False
    context.verify_flags |= _NO_CHECK_TIME
    context.set_groups("P-256")  # the default post-quantum exchange would double the time, and tests nothing
    return context
