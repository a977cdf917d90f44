"""The password of VRRP version 2, in the two spellings that peers may use.

A peer may take the byte-order mark of its `passwordFile` for a part of the password, and ignore advertisements without
it. A backup is silent, so the holder cannot ask it. To prevent a split brain, a node therefore sends the bytes of its
file, until it hears a peer that sends the password without the mark. It accepts both spellings.
"""

from __future__ import annotations

from attrs import field, frozen

#: An advertisement has room for this much of a password (RFC 2338 5.3.10).
PASSWORD_BYTES = 8


@frozen
class Password:
    """A whole password, which is empty if there is none. `saved` is `text` with the mark and encoding of its file."""

    text: bytes = field(repr=False)
    saved: bytes = field(repr=False)

    def matches(self, heard: bytes) -> bool:
        """Return whether an advertisement's password is this one, however the peer's file was saved."""
        marked = "\N{BYTE ORDER MARK}" + self.text.decode(errors="replace")
        spellings = (self.text, self.saved, marked.encode(), marked.encode("utf-16-be"))
        return bool(self.text) and any(heard == it[:PASSWORD_BYTES] for it in spellings)
