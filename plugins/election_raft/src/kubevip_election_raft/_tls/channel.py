"""Encrypts and decrypts a connection with TLS, or passes plain bytes through. Uses no socket and no clock.

Both kinds are used alike: `shake` with the received bytes until it returns true, and send the bytes of `outgoing`
meanwhile; then `seal` the data to send, and `open` the received bytes. Every failure raises ChannelError, whose text
`kubevip status` shows; `outgoing` then gives an alert for the other side.
"""

from __future__ import annotations

import ssl
from typing import cast

#: A handshake takes two to four thousand bytes a side; an unknown client may send no more than this.
LARGEST_HANDSHAKE_BYTES = 64 * 1024

_RECORD_BYTES = 16 * 1024  # RFC 8446 5.1, at most
# RFC 8446 5.1, first byte of a record
_TLS_HANDSHAKE = 0x16
_TLS_ALERT = 0x15
#: RFC 8446 6.2, fatal protocol_version: the answer to a peer that speaks another protocol. OpenSSL says nothing then.
_NO_TLS = b"\x15\x03\x03\x00\x02\x02\x46"

# X509_V_ERR_CERT_NOT_YET_VALID, X509_V_ERR_CERT_HAS_EXPIRED
_NOT_YET_VALID = 9
_EXPIRED = 10


class ChannelError(Exception):
    """The channel cannot be used (any more); the text says why in a few words."""


class WrongCaError(ChannelError):
    """One side does not trust the CA that signed the other's certificate."""


class ExpiredError(ChannelError):
    """The other side's certificate has expired."""


class PlainChannel:
    """No protection: bytes are sent unchanged."""

    peer_names: tuple[str, ...] | None = None  # the other side proves no name

    def __init__(self) -> None:
        self._has_heard = False

    def shake(self, data: bytes) -> bool:
        """Return True, because plain TCP has no handshake."""
        return True

    def outgoing(self) -> bytes:
        """Return nothing."""
        return b""

    def seal(self, data: bytes) -> bytes:
        """Return `data`."""
        return data

    def open(self, data: bytes) -> bytes:
        """Return `data`.

        :raises ChannelError: when the other side speaks TLS.
        """
        if data and not self._has_heard:
            self._has_heard = True
            if data[0] in (_TLS_HANDSHAKE, _TLS_ALERT):  # a plain message starts with 0, the top byte of its length
                raise ChannelError("it uses TLS, but this member runs without certificates")
        return data


class TlsChannel:
    """TLS 1.3 in which both sides show a certificate."""

    def __init__(self, context: ssl.SSLContext, *, is_server: bool, removed: frozenset[str] = frozenset()) -> None:
        """Begin a handshake.

        :param context: the server or client context from `Keys`. It requires a certificate from the other side.
        :param removed: the names that are refused even with a valid certificate.
        """
        self._removed = removed
        self._incoming = ssl.MemoryBIO()
        self._outgoing = ssl.MemoryBIO()
        self._tls = context.wrap_bio(self._incoming, self._outgoing, server_side=is_server)
        self._taken_bytes = 0
        self._alert = b""
        self.peer_names: tuple[str, ...] | None = None  # the DNS names of its certificate, after the handshake

    @property
    def valid_until(self) -> str:
        """When the other side's certificate expires, as ssl.cert_time_to_seconds reads it."""
        certificate = self._tls.getpeercert()
        return str(certificate["notAfter"]) if certificate else ""

    def shake(self, data: bytes) -> bool:
        """Feed received bytes (initially none) to the handshake. Return whether the other side has proven its names.

        A client finishes before the server has verified the client's certificate, so a refusal arrives with the first
        `open`.

        :raises ChannelError: when the other side cannot be trusted, or does not trust this one.
        """
        self._taken_bytes += len(data)
        if self._taken_bytes > LARGEST_HANDSHAKE_BYTES:
            raise ChannelError("the handshake does not end")
        self._incoming.write(data)
        try:
            self._tls.do_handshake()
        except ssl.SSLWantReadError:
            return False
        except ssl.SSLError as error:
            if _is_other_protocol(error):
                self._alert = _NO_TLS
            raise _translate(error) from None
        certificate = self._tls.getpeercert()
        assert certificate is not None  # the context demands one
        names = cast("tuple[tuple[str, str], ...]", certificate.get("subjectAltName", ()))
        self.peer_names = tuple(value for kind, value in names if kind == "DNS")
        if not self._removed.isdisjoint(self.peer_names):
            raise ChannelError(f"{self.peer_names[0]} was removed from the cluster")
        return True

    def outgoing(self) -> bytes:
        """Return the channel's own bytes to send: its part of the handshake, alerts."""
        return self._outgoing.read() or self._alert

    def seal(self, data: bytes) -> bytes:
        """Return the records that carry `data`. Send each result whole, and in the order of the calls."""
        self._tls.write(data)
        return self._outgoing.read()

    def open(self, data: bytes) -> bytes:
        """Return the plain text of the records that are complete now.

        :raises ChannelError: when the other side did not send them, or has ended the channel.
        """
        self._incoming.write(data)
        opened = b""
        try:
            while self._incoming.pending or self._tls.pending():  # avoids an exception at each heartbeat
                more = self._tls.read(_RECORD_BYTES)
                if not more:
                    raise ChannelError("it ended the connection")  # after the end, every read is empty
                opened += more
        except ssl.SSLWantReadError:
            pass
        except ssl.SSLError as error:
            raise _translate(error) from None
        return opened


Channel = PlainChannel | TlsChannel


def _translate(error: ssl.SSLError) -> ChannelError:
    """Describe a TLS error in a few words. OpenSSL's messages contain no secrets, but few people understand them."""
    code = error.verify_code if isinstance(error, ssl.SSLCertVerificationError) else None
    if code == _EXPIRED:
        return ExpiredError("its certificate has expired")
    if code == _NOT_YET_VALID:
        return ChannelError("its certificate is not valid yet")
    if code is None and _is_other_protocol(error):
        return ChannelError("no TLS")
    if code is not None or error.reason in _WRONG_CA:
        return WrongCaError("wrong CA")
    return ChannelError(_PROBLEMS.get(error.reason) or error.reason.replace("_", " ").lower())


def _is_other_protocol(error: ssl.SSLError) -> bool:
    """Return whether the other side speaks no TLS at all."""
    return not error.reason or error.reason in _OTHER_PROTOCOLS


_WRONG_CA = (
    "TLSV1_ALERT_UNKNOWN_CA",
    "TLSV1_ALERT_DECRYPT_ERROR",  # a CA of the same name with another key
    "SSLV3_ALERT_BAD_CERTIFICATE",
    "SSLV3_ALERT_CERTIFICATE_UNKNOWN",
)

_OTHER_PROTOCOLS = (
    "WRONG_VERSION_NUMBER",
    "HTTP_REQUEST",
    "HTTPS_PROXY_REQUEST",
    "RECORD_LAYER_FAILURE",
    "PACKET_LENGTH_TOO_LONG",
)


#: OpenSSL's name for each problem, and its meaning here. An ALERT is the other side's complaint about this side.
_PROBLEMS = {
    "SSLV3_ALERT_UNSUPPORTED_CERTIFICATE": "this member's certificate does not allow both client and server use",
    "SSLV3_ALERT_CERTIFICATE_EXPIRED": "this member's certificate has expired",
    "TLSV13_ALERT_CERTIFICATE_REQUIRED": "it requires a certificate",
    "PEER_DID_NOT_RETURN_A_CERTIFICATE": "no certificate",
    "TLSV1_ALERT_PROTOCOL_VERSION": "no TLS 1.3",
    "UNSUPPORTED_PROTOCOL": "no TLS 1.3",
    "UNEXPECTED_EOF_WHILE_READING": "it closed the connection",
}
