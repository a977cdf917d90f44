"""`in_background` keeps working beside threads that hang."""

from threading import Event  # noqa: TID251 -- stands for a disk that does not answer

import pytest
from anyio import create_task_group, from_thread, to_thread

from kubevip import in_background

pytestmark = pytest.mark.anyio


async def test_cancelled_work_that_hangs_blocks_no_other():
    """A health check whose file is on a stalled disk is cancelled and repeated at every interval."""
    disk = Event()
    limiter = to_thread.current_default_thread_limiter()
    try:
        async with create_task_group() as tg:

            def read():
                from_thread.run_sync(tg.cancel_scope.cancel)
                disk.wait()

            tg.start_soon(in_background, read)
        assert limiter.borrowed_tokens == 0
    finally:
        disk.set()
