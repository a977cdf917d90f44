"""Starts Envoy so that it cannot outlive kubevip: asks the kernel for a parent-death signal, and then execs Envoy.

`Engine` runs `python -P -m kubevip_proxy_envoy._launch ENVOY ARGUMENTS...` as a `WorkerProcess`, which appends two
arguments: the descriptor of a control socket, and the parent's pid. This module needs only the standard library.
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
