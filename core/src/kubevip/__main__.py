"""`python -m kubevip` is the command `kubevip`.

`run` becomes the keeper, which starts this module again as its child, the control process.
"""

from __future__ import annotations

import os
import sys

from kubevip_keeper._protocol import KEEPER_VARIABLE


def main() -> int:
    """Run the command line of this process; return its exit status."""
    arguments = sys.argv[1:]
    if arguments[:1] == ["run"] and KEEPER_VARIABLE not in os.environ and "--rehearse" not in arguments:
        # Executed, not called: the keeper runs for as long as the daemon, and has to stay small.
        os.execv(sys.executable, [sys.executable, "-P", "-m", "kubevip_keeper", *arguments])
    from kubevip._cli.main import run_as_process

    return run_as_process(arguments)


if __name__ == "__main__":
    sys.exit(main())
