"""Serves `/metrics`, `/livez` and `/readyz`."""

from __future__ import annotations

from typing import TYPE_CHECKING

from anyio import CapacityLimiter, to_thread

from kubevip.status import problems_of
from kubevip_observing.server import Answer

if TYPE_CHECKING:
    from collections.abc import Awaitable, Callable, Mapping

    from kubevip_metrics._observer import Metrics
    from kubevip_observing.server import Request


class Pages:
    """Answers by path; `await status()` returns the JSON status."""

    def __init__(self, metrics: Metrics, status: Callable[[], Awaitable[Mapping[str, object]]]) -> None:
        self._metrics, self._status = metrics, status
        self._scrapes = CapacityLimiter(1)  # however many clients there are, one thread works for them

    async def answer(self, request: Request) -> Answer:
        """Return the page that is asked for, metrics in the newest format that the header `Accept` names."""
        match request.path:
            case "/metrics":
                status = await self._status()
                body, content_type = await to_thread.run_sync(
                    self._metrics.text, status, request.header("accept"), abandon_on_cancel=True, limiter=self._scrapes
                )
                return Answer(body=body, content_type=content_type)
            case "/livez" | "/healthz":  # the second is kube-vip's
                return Answer()
            case "/readyz":
                reasons = [it.message for it in problems_of(await self._status()) if it.is_unready]
                return (
                    Answer(status=503, body="".join(f"{it}\n" for it in reasons).encode(errors="replace"))
                    if reasons
                    else Answer()
                )
            case _:
                return Answer(status=404, body=b"there are /metrics, /livez and /readyz\n")
