"""The token with which a machine joins a cluster: `kv1.EXPIRY.SIGNATURE.CA`. Does no I/O.

As in kubeadm, the token has two parts. The hash of the CA lets the new machine verify the cluster before it sends
anything. The secret part proves to the cluster that a member has invited the machine. That part is an HMAC (RFC 2104)
of the expiry, so every member can verify a token that another member has made, and no member stores tokens.

The HMAC also covers how many machines the cluster has removed so far. That tells whether a token is older than a
removal.
"""

from __future__ import annotations

import hmac
import re
from hashlib import sha256

from attrs import field, frozen

from kubevip.errors import KubevipError

_DIGITS = 32  # 128 bits, half of the hash's output, as RFC 2104 5 recommends at least
_FORM = re.compile(rf"kv1\.([0-9]{{1,12}})\.([0-9a-f]{{{_DIGITS}}})\.([0-9a-f]{{{_DIGITS}}})")


class TokenError(KubevipError):
    """A token is malformed, wrong or expired. The message never contains the token."""


@frozen(kw_only=True)
class Token:
    """A token. `expires_at` is in seconds since 1970."""

    expires_at: int
    signature: str = field(repr=False)
    ca_hash: str

    @classmethod
    def issue(cls, ca_key: bytes, ca_certificate: str, expires_at: int, removals: int = 0) -> Token:
        """Return a token for the cluster of this CA."""
        return cls(expires_at=expires_at, signature=_sign(ca_key, expires_at, removals), ca_hash=_hash(ca_certificate))

    @classmethod
    def parse(cls, text: str) -> Token:
        """Read the result of `write`.

        :raises TokenError: for any other text.
        """
        found = _FORM.fullmatch(text.strip())
        if found is None:
            raise TokenError("the token is incomplete or mistyped: copy all of it, or run `kubevip token` on a member")
        return cls(expires_at=int(found[1]), signature=found[2], ca_hash=found[3])

    def write(self) -> str:
        """Return the token as one word."""
        return f"kv1.{self.expires_at}.{self.signature}.{self.ca_hash}"

    def is_for(self, ca_certificate: str) -> bool:
        """Return whether the token was made for the cluster of this CA."""
        return self.ca_hash == _hash(ca_certificate)

    def verify(self, ca_key: bytes, now: float, removals: int = 0) -> int:
        """Check that a member has made the token, and that it is still valid. Return the removals before it.

        :param removals: how many there have been until now.
        :raises TokenError: otherwise.
        """
        signatures = (_sign(ca_key, self.expires_at, count) for count in range(removals + 1))
        matches = [hmac.compare_digest(self.signature, signature) for signature in signatures]
        if not any(matches):
            raise TokenError("the token is wrong: run `kubevip token` on a member")
        if now >= self.expires_at:
            raise TokenError("the token has expired: run `kubevip token` on a member")
        return matches.index(True)


def _sign(ca_key: bytes, expires_at: int, removals: int) -> str:
    suffix = f" {removals}" if removals else ""  # earlier releases know only the form without it
    return hmac.new(ca_key, f"kubevip join token 1 {expires_at}{suffix}".encode(), sha256).hexdigest()[:_DIGITS]


def _hash(ca_certificate: str) -> str:
    return sha256(ca_certificate.encode(errors="replace")).hexdigest()[:_DIGITS]
