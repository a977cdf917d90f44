"""The faults that a test can inject into requests to the fake Kubernetes API server, with `FakeCluster.fail`."""

from __future__ import annotations

from typing import TYPE_CHECKING

from attrs import field, frozen, mutable

if TYPE_CHECKING:
    from collections.abc import Callable

    from kubevip_k8s_testing._objects.requests import Request


@frozen(kw_only=True)
class Delay:
    """The request is carried out and answered `seconds` later."""

    seconds: float


@frozen(kw_only=True)
class Stall:
    """The request is never answered. `is_carried_out`: it takes effect all the same."""

    is_carried_out: bool = False


@frozen(kw_only=True)
class Drop:
    """The connection breaks. `is_carried_out`: the request takes effect, and only its answer is lost."""

    is_carried_out: bool = False


@frozen(kw_only=True)
class Fail:
    """The request is refused with an HTTP status (429, 500, 503), and Retry-After if that is given."""

    status: int = 500
    reason: str = "InternalError"
    message: str = "injected"
    retry_after_seconds: int | None = None


@frozen(kw_only=True)
class Raw:
    """Bytes that are no API answer, as a proxy between might send them."""

    status: int = 502
    body: bytes = b"<html>502 Bad Gateway</html>"
    content_type: str = "text/html"


Fault = Delay | Stall | Drop | Fail | Raw


@mutable(kw_only=True, eq=False)
class Rule:
    """A fault for the requests that `when` accepts, the next `times` of them (None: all)."""

    fault: Fault
    when: Callable[[Request], bool]
    times: int | None = None
    hits: int = field(default=0, init=False)

    def strikes(self, request: Request) -> bool:
        """Return whether the rule applies to this request; count it if so."""
        if (self.times is not None and self.hits >= self.times) or not self.when(request):
            return False
        self.hits += 1
        return True
