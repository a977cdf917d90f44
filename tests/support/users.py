"""Whether a test can act as another user.

An ordinary user's tests run as root of a user namespace. That namespace has no other user, so the machine's
files seem to belong to a stranger, and kubevip refuses to run its programs as commands.
"""

import os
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
