"""The entry point of `python -m kubevip`, which does the same as the command `kubevip`.

For `run`, this process replaces itself with the keeper. The keeper then starts this module again as its child, with
`KEEPER_VARIABLE` set, and that child is the daemon itself. `--rehearse` is the trial start before an upgrade, which
needs no keeper.
"""

from __future__ import annotations

import os
import sys

from kubevip_keeper._protocol import KEEPER_VARIABLE


def main() -> int:
    """Run the command line of this process; return its exit status."""
    arguments = sys.argv[1:]
    if arguments[:1] == ["run"] and KEEPER_VARIABLE not in os.environ and "--rehearse" not in arguments:
        # exec drops the modules loaded so far, because the keeper runs as long as the daemon and must stay small.
        os.execv(sys.executable, [sys.executable, "-P", "-m", "kubevip_keeper", *arguments])
    from kubevip_daemon._cli.main import run_as_process

    return run_as_process(arguments)


if __name__ == "__main__":
    sys.exit(main())
