"""Reads an API token from its file, for the daemon and for `kubevip check`."""

from __future__ import annotations

import re
from typing import TYPE_CHECKING

from kubevip_announce_cloud._driver import CloudError
from kubevip_keeper.secret_files import read_secret

if TYPE_CHECKING:
    from pathlib import Path


def read_token(file: Path) -> str:
    """Return the token in a file. Blocks.

    :raises CloudError: if the file cannot be read, or has anything but one token.
    """
    try:
        token = read_secret(file, all_lines=True)
    except OSError as error:
        raise CloudError(f"{file}: {error.strerror}; put the API token there") from error
    if not re.fullmatch(rb"[!-~]+", token):
        raise CloudError(f"{file} has to contain the API token, and nothing else")
    return token.decode()
