"""Runs one privileged command outside the daemon's sandbox: systemd starts this module as a unit of its own.

The daemon writes the command to standard input, as one line of JSON, so that no argument or variable shows in
`systemctl status`. It keeps the pipe open. When the pipe closes, the daemon has given up or has died, and the command
is killed.
"""

from __future__ import annotations

import json
import os
import select
import signal
import subprocess
import sys
from contextlib import suppress

from kubevip_exec._programs import CommandError, find_program

CANNOT_RUN = 126  # as in a shell
_POLL_SECONDS = 0.02


def main() -> int:
    """Run the command; return its exit status, or 128 and the number of the signal that ended it."""
    words, environment = json.loads(sys.stdin.readline())
    try:
        program = find_program(words, environment)  # here, where no folder is hidden
        command = subprocess.Popen(
            words, executable=program, env=environment, cwd="/", stdin=subprocess.DEVNULL, start_new_session=True
        )
    except (CommandError, OSError) as error:
        print(error, file=sys.stderr)
        return CANNOT_RUN
    while (status := command.poll()) is None:
        if select.select([sys.stdin], [], [], _POLL_SECONDS)[0]:
            with suppress(ProcessLookupError):
                os.killpg(command.pid, signal.SIGKILL)
            return 128 + signal.SIGKILL
    return status if status >= 0 else 128 - status


if __name__ == "__main__":
    sys.exit(main())
