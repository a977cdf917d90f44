"""Reads passwords and tokens from files as editors save them: in UTF-8 or UTF-16, and with any line ends.

The module is in this package because cleanup actions need it, and must not import all of kubevip.
"""

from __future__ import annotations

import codecs

TYPE_CHECKING = False  # the module typing is not worth its memory here
if TYPE_CHECKING:
    from os import PathLike

#: No secret is longer. The limit protects against a path such as /dev/zero.
MAX_SECRET_BYTES = 64 << 10


def read_secret(
    path: str | PathLike[str], *, all_lines: bool = False, keeps_spaces: bool = False, keeps_mark: bool = False
) -> bytes:
    """Return the first line of a file, without a byte-order mark and without white space around it. Blocks.

    :param all_lines: return the whole file instead.
    :param keeps_spaces: remove only the line ends at the end, for a password that may begin or end with a space.
    :param keeps_mark: keep a byte-order mark and the encoding, for a peer that uses the bytes of the same file.
    :raises OSError: when the file cannot be read.
    """
    return parse_secret(read_content(path), all_lines=all_lines, keeps_spaces=keeps_spaces, keeps_mark=keeps_mark)


def read_content(path: str | PathLike[str]) -> bytes:
    """Return the unchanged bytes of a secret file. Blocks, and may raise `OSError`."""
    with open(path, "rb") as file:
        return file.read(MAX_SECRET_BYTES)


def parse_secret(
    content: bytes, *, all_lines: bool = False, keeps_spaces: bool = False, keeps_mark: bool = False
) -> bytes:
    """Return the secret in the content of a file. `read_secret` describes the options."""
    secret = content if keeps_mark else to_utf8(content)
    if secret and not all_lines:
        secret = secret.splitlines()[0]
    return secret.rstrip(b"\r\n") if keeps_spaces else secret.strip()


def to_utf8(content: bytes) -> bytes:
    """Return text that begins with a byte-order mark as UTF-8 without the mark. Other bytes are not changed."""
    if content.startswith((codecs.BOM_UTF16_LE, codecs.BOM_UTF16_BE)):
        return content.decode("utf-16", errors="ignore").encode()  # the caller may have read half a character
    return content.removeprefix(codecs.BOM_UTF8)
