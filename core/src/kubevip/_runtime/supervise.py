"""Keeps a task running: logs each failure once, waits for a growing pause, and starts the task again.

Every task that runs plugin code is wrapped in `supervise`, so that a failing plugin affects only its own address,
listener or service.
"""

from __future__ import annotations

import logging
from typing import TYPE_CHECKING, cast

from anyio import current_time, sleep, sleep_forever

from kubevip.errors import Awaited, KubevipError, Permanent
from kubevip.status import redact
from kubevip_keeper._backoff import Backoff

if TYPE_CHECKING:
    from collections.abc import Awaitable, Callable
    from random import Random

logger = logging.getLogger("kubevip.supervise")

#: The pause between two tries after an `Awaited` error.
POLL_SECONDS = 1.0


def causes(error: BaseException) -> list[BaseException]:
    """Return the errors inside nested ExceptionGroups, or the error itself."""
    if isinstance(error, BaseExceptionGroup):
        inner = cast("BaseExceptionGroup[BaseException]", error)  # isinstance cannot check the type argument
        return [cause for one in inner.exceptions for cause in causes(one)]
    return [error]


def describe_error(error: BaseException) -> str:
    """Write an error as one line for people: the message of our own errors, type and message of others."""
    texts = (str(it) if isinstance(it, KubevipError) else f"{type(it).__name__}: {it}" for it in causes(error))
    return redact("; ".join(texts))


def is_permanent(error: BaseException) -> bool:
    """Return whether trying again cannot help."""
    return all(isinstance(cause, Permanent) for cause in causes(error))


def is_awaited(error: BaseException) -> bool:
    """Return whether the error means that this machine lacks something that may appear at any time."""
    return all(isinstance(cause, Awaited) for cause in causes(error))


async def supervise(
    what: str, body: Callable[[], Awaitable[None]], *, failed: Callable[[BaseException], None], rng: Random
) -> None:
    """Run `body` until it returns or this is cancelled; start it again when it raises.

    A permanent error is reported, and the body is not started again. After an `Awaited` error the body is retried once
    a second. After other errors the pause grows exponentially, and is reset when a run lasts longer than the next
    pause. A repeated error is logged only once until that reset. An error during cancellation is logged and not raised.

    :param what: the task's name in the log: "vip api4".
    :param failed: receives each error, before the pause; the task is down from then on.
    """
    backoff = Backoff()
    last_error = ""
    while True:
        started = current_time()
        try:
            await body()
        except Exception as error:  # the one place where an item's failure is handled
            failed(error)
            text = describe_error(error)
            unexpected = not all(isinstance(cause, KubevipError) for cause in causes(error))
            if is_permanent(error):
                logger.error("%s stopped, and will not be restarted: %s", what, text)
                await sleep_forever()
            if current_time() - started > backoff.next_seconds:
                last_error = ""
                backoff.reset()
            pause = POLL_SECONDS if is_awaited(error) else backoff.next(rng.random())
            if text == last_error:
                logger.debug("%s failed again, next try in %.1f s: %s", what, pause, text)
            else:
                logger.error(
                    "%s failed, next try in %.1f s: %s", what, pause, text, exc_info=error if unexpected else None
                )
            last_error = text
            await sleep(pause)
        except BaseExceptionGroup as group:  # cancelled, and something failed during the cleanup
            errors, cancellation = group.split(Exception)
            if errors is not None:
                failed(errors)
                logger.error("%s failed while it was stopping: %s", what, describe_error(errors))
            raise cancellation or group from None
        else:
            return
