"""Whether a test can act as another user.

An ordinary user's tests run as root of a user namespace. That namespace has no other user, so the machine's
files seem to belong to a stranger, and kubevip refuses to run its programs as commands.
"""

import os
from contextlib import contextmanager
from functools import cache
from importlib import metadata
from pathlib import Path

import pytest


def can_change_user():
    if os.geteuid() != 0:
        return False
    uid_map = Path("/proc/self/uid_map")
    return not uid_map.exists() or sum(map(int, uid_map.read_text().split()[2::3])) > 1


needs_other_users = pytest.mark.skipif(not can_change_user(), reason="needs root, to act as another user; use sudo")
outside_user_namespace = pytest.mark.skipif(
    os.geteuid() == 0 and not can_change_user(),
    reason="a user namespace changes the owners and permissions of files; use sudo",
)


def remember_distributions(monkeypatch):
    """Let `ordinary_user` see the plugins that root has loaded, even in a checkout that only root may read."""
    found = list(metadata.distributions())
    monkeypatch.setattr(metadata.PathDistribution, "read_text", cache(metadata.PathDistribution.read_text))
    monkeypatch.setattr(metadata, "distributions", lambda: found)
    monkeypatch.setattr(metadata, "distribution", cache(metadata.distribution))


@contextmanager
def ordinary_user():
    """Run the body as an ordinary user. Run its code as root first, because that user may be unable to import it."""
    was = os.geteuid()
    if was == 0:
        os.seteuid(65534)
    try:
        yield
    finally:
        os.seteuid(was)
