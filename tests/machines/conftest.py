"""Tests on a virtual machine with Debian 12's own kernel and systemd. `make test-machines` runs them, as root.

The tests of a file build on each other. KEEP_MACHINES=1 leaves the nodes up.
"""

import os
from contextlib import ExitStack

import pytest
from tests.machines.machines import MEMBERS, Machines

_kept = []  # the programs of nodes that stay up


@pytest.fixture(scope="module")
def machines(tmp_path_factory):
    """A guest that has just been installed, two members that are only namespaces, and a client."""
    with ExitStack() as started:
        made = Machines("test", tmp_path_factory.mktemp("machines"), started)
        made.tool("down")
        try:
            for node in MEMBERS:
                made.tool("member", node)
            made.tool("guest", "n1")
            yield made
        finally:
            if os.environ.get("KEEP_MACHINES"):
                _kept.append(started.pop_all())
            else:
                made.tool("down")


def pytest_exception_interact(node, report):
    """Show the guest's log beside a failure."""
    if (made := getattr(node, "funcargs", {}).get("machines")) is not None:
        report.sections.append(("journal of n1", made.sh("n1", "journalctl --no-pager -u kubevip -n 60")))
