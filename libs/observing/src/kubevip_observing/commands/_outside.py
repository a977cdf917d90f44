"""Runs a user's command with `privileged: true` outside kubevip's sandbox, as a separate systemd unit.

The daemon writes the command to standard input as one line of JSON, which keeps arguments and variables out of
`systemctl status`. The daemon then keeps the pipe open. A closed pipe means that the daemon has cancelled the command
or has died, so this module kills the command.
"""

from __future__ import annotations

import json
import os
import select
import signal
import subprocess
import sys
from contextlib import suppress

from kubevip_observing.commands.programs import CommandError, find_program

CANNOT_RUN = 126  # as in a shell
_POLL_SECONDS = 0.02


def main() -> int:
    """Run the command. Return its exit status, or 128 plus the number of the signal that killed it."""
    words, environment = json.loads(sys.stdin.readline())
    try:
        program = find_program(words, environment)  # resolve it here, where the sandbox hides no directory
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
