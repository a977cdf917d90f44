"""Keeps threads that hang from blocking all other work in threads.

The core and the plugins share anyio's default limiter, which allows 40 threads. From anyio 4.17 on, and with trio, a
cancelled call keeps its token until its thread ends. A health check that hangs on a stalled disk leaves one such thread
at every interval. It would use up the limiter, and then stop the other checks and the hooks.
"""

from __future__ import annotations

from anyio import sleep, to_thread

#: A thread counts as hung if it has its token at two samples that are this far apart. Two such intervals have to fit
#: into a check's default timeout of 1 s, or healthy checks would time out while they wait for a token.
SAMPLE_SECONDS = 0.5


async def replace_hung_threads() -> None:
    """Add a token to the default limiter for each hung thread, for as long as it hangs. Run until cancelled.

    The limiter stays finite, because a thousand checks that start together would otherwise get a thread each.
    """
    limiter = to_thread.current_default_thread_limiter()
    earlier: set[object] = set()
    added = 0
    while True:
        borrowers = set(limiter.statistics().borrowers)
        hung = len(borrowers & earlier)
        limiter.total_tokens += hung - added
        added = hung
        earlier = borrowers
        await sleep(SAMPLE_SECONDS)
