"""The password of VRRP version 2, in the two spellings that peers may use.

kubevip up to 0.4 sends the byte-order mark of `passwordFile` as a part of the password, and ignores advertisements
without it. To prevent a split brain beside such a peer, a node accepts both spellings. If its own file has the mark
too, it sends the spelling that it heard last.
"""

from __future__ import annotations

from codecs import BOM_UTF8

from attrs import field, frozen

#: An advertisement has room for this much of a password (RFC 2338 5.3.10).
PASSWORD_BYTES = 8


@frozen
class Password:
    """A whole password, which is empty if there is none, and the byte-order mark of its file, if that has one."""

    text: bytes = field(repr=False)
    mark: bytes = b""

    def matches(self, heard: bytes) -> bool:
        """Return whether an advertisement's password is this one, in either spelling."""
        return bool(self.text) and heard in (self.text[:PASSWORD_BYTES], (BOM_UTF8 + self.text)[:PASSWORD_BYTES])
