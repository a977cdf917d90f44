"""Writes ExaBGP's configuration into the current directory, which only its owner may enter: it has passwords."""

from __future__ import annotations

import sys
from typing import TYPE_CHECKING

from kubevip_announce_bgp._rules.session import write_configuration

if TYPE_CHECKING:
    from collections.abc import Iterable

    from kubevip_announce_bgp._rules.session import Session

FILE_NAME = "exabgp.conf"


def configure(sessions: Iterable[Session]) -> None:
    """Replace the file. ExaBGP reads it only when it is told to."""
    with open(FILE_NAME, "w", encoding="utf-8") as file:
        file.write(write_configuration(sys.executable, sessions))
