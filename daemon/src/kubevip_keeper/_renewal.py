"""Upgrades the keeper to the installed version, without stopping the daemon.

The daemon asks for this when its own upgrade is complete. The keeper calls execve(2), so it keeps its PID, its child
and the lock of the state directory. It passes its state as one JSON object in a file in memory, and its descriptors
stay open. Signals are blocked until the new keeper can handle them.
"""

from __future__ import annotations

import json
import os

from kubevip_keeper._protocol import BEFORE_VARIABLE
from kubevip_keeper._signals import blocked
from kubevip_keeper.memory import open_memory

TYPE_CHECKING = False  # the module typing is not worth its memory here
if TYPE_CHECKING:
    from collections.abc import Mapping, MutableMapping, Sequence
    from typing import Any

FORMAT = 1


def become(program: str, arguments: Sequence[str], environment: Mapping[str, str], state: Mapping[str, Any]) -> None:
    """Replace this process with the keeper that is installed for the interpreter `program`. Never returns.

    :param state: the state for the new keeper; the numbers in "descriptors" stay open.
    :raises OSError: when the program cannot be run.
    """
    file = open_memory()
    descriptors = state["descriptors"]
    try:
        os.write(file, json.dumps({"format": FORMAT, **state}).encode())
        with blocked():
            for fd in (file, *descriptors):
                os.set_inheritable(fd, True)
            command = [program, "-P", "-m", "kubevip_keeper", *arguments]
            os.execve(program, command, {**environment, BEFORE_VARIABLE: str(file)})
    finally:
        for fd in descriptors:
            os.set_inheritable(fd, False)
        os.close(file)


def read_state(environment: MutableMapping[str, str]) -> dict[str, Any] | None:
    """Return the state of the previous keeper; None where there was none."""
    fd = environment.pop(BEFORE_VARIABLE, None)
    if fd is None:
        return None
    with os.fdopen(int(fd), "rb") as file:
        file.seek(0)
        state: dict[str, Any] = json.loads(file.read())
    return state
