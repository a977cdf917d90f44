"""The saved addresses of a name last as long as a process looks that name up."""

import os
import time

import pytest

from kubevip_dataplane._control import saved_addresses
from kubevip_dataplane._control.saved_addresses import MAX_AGE_SECONDS, SavedAddresses

pytestmark = pytest.mark.anyio


async def test_only_addresses_that_are_not_looked_up_expire(tmp_path, monkeypatch):
    saved = SavedAddresses(tmp_path)
    long_ago = time.time() - 2 * MAX_AGE_SECONDS  # noqa: TID251 -- the age of a file
    with monkeypatch.context() as in_the_past:
        in_the_past.setattr(saved_addresses, "time", lambda: long_ago)
        await saved.save("used.example", ["192.0.2.1"])
        await saved.save("forgotten.example", ["192.0.2.2"])
    for file in tmp_path.iterdir():
        os.utime(file, (long_ago, long_ago))

    await saved.save("used.example", ["192.0.2.1"])
    await saved.remove_old()

    assert await saved.load("used.example") == ["192.0.2.1"]
    assert await saved.load("forgotten.example") == ()
