"""Threads that hang do not count towards the limit of threads."""

from threading import Event  # noqa: TID251 -- stands for a disk that does not answer

import pytest
from anyio import create_task_group, to_thread
from attrs import fields
from tests.support.waiting import until

from kubevip import NodeCheck
from kubevip_daemon._process.scheduling import threads


@pytest.mark.anyio
async def test_limit_grows_only_while_threads_hang(monkeypatch):
    monkeypatch.setattr(threads, "SAMPLE_SECONDS", 0.01)
    disk = Event()
    limiter = to_thread.current_default_thread_limiter()
    limiter.total_tokens = 2
    async with create_task_group() as tg:
        tg.start_soon(threads.replace_hung_threads)
        try:
            for _ in range(5):
                tg.start_soon(to_thread.run_sync, disk.wait)
            await until(lambda: (limiter.borrowed_tokens, limiter.available_tokens), (5, 2))
        finally:
            disk.set()
        await until(lambda: (limiter.borrowed_tokens, limiter.available_tokens), (0, 2))
        tg.cancel_scope.cancel()


def test_hung_thread_is_replaced_within_a_checks_timeout():
    assert fields(NodeCheck).timeout_seconds.default >= 2 * threads.SAMPLE_SECONDS
