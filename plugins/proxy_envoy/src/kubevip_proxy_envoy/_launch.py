"""Starts Envoy by exec: `python -P -m kubevip_proxy_envoy._launch ENVOY ARGUMENTS...`, run as a `WorkerProcess`.

Before that it asks the kernel to end the process when its parent ends. Standard library only.
"""

from __future__ import annotations

import os
import sys

from kubevip_dataplane.worker import settle

if __name__ == "__main__":
    *command, descriptor, parent = sys.argv[1:]
    os.close(int(descriptor))  # Envoy is configured by files alone
    settle(int(parent))
    os.execv(command[0], command)
