"""Waits until a new link passes frames.

The kernel activates a link from a queue that all namespaces share (net/core/link_watch.c). Until then it drops the
link's frames. While other tests change their links, that can take seconds.
"""

import json
import subprocess

from tests.support.waiting import wait_until


def wait_for_link(name, *, is_up=True):
    """Return when the interface `name` of this thread's namespace is operational, or no longer is."""
    command = ["ip", "-json", "link", "show", "dev", name]
    wait_until(lambda: json.loads(subprocess.check_output(command))[0]["operstate"] == "UP", is_up)
