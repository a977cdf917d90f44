"""Writes the allocator's decisions into Kubernetes Services, and reports them in the log and as Events.

An `Outcome` is one decision: the addresses that a Service should have, or the reason why it gets none. Its `claim` is
the summary of the Service as it was before the decision.
"""

from __future__ import annotations

import logging
from datetime import UTC, datetime
from typing import TYPE_CHECKING

from kubevip_cloud_provider._allocation.claim import MANAGER, show_addresses
from kubevip_cloud_provider._allocation.patches import service_patch
from kubevip_k8s import (
    MERGE_PATCH,
    SERVICES,
    Conflict,
    Invalid,
    NotFound,
    Notice,
    as_sequence,
    fields,
)

if TYPE_CHECKING:
    from kubevip_cloud_provider._allocation.allocator import Outcome
    from kubevip_k8s import Api, ApiError, EventWriter, JsonObject

log = logging.getLogger("kubevip.cloud-provider")

REQUEST_SECONDS = 10.0


class ServiceWriter:
    """Patches Services. A patch applies only to the version that the decision was based on."""

    def __init__(self, api: Api, events: EventWriter) -> None:
        self._api = api
        self._events = events
        self.annotates = False
        """Whether the addresses are also written into kube-vip's annotation."""

    async def write(self, outcome: Outcome) -> bool:
        """Write an outcome unless the Service has it already; return False when the Service has changed since.

        :raises ApiError: the server does not answer, or refuses.
        """
        claim = outcome.claim
        patch = service_patch(outcome, now=_now(), annotates=self.annotates)
        try:
            if patch is not None:
                answer = await self._api.request(
                    "PATCH",
                    SERVICES.path(*claim.key, "status"),
                    query={"fieldManager": MANAGER},
                    body=patch,
                    content_type=MERGE_PATCH,
                    timeout_seconds=REQUEST_SECONDS,
                )
                if claim.is_served:
                    _check_condition(answer)
        except Conflict, NotFound:
            return False
        except Invalid as error:  # concerns this Service alone, until it changes
            self.report_refusal(outcome, error)
            return True
        self._report_outcome(outcome, is_written=patch is not None)
        return True

    def report_refusal(self, outcome: Outcome, error: ApiError) -> None:
        """Log the server's refusal of an outcome, and send it as an Event."""
        log.warning("Service %s: the server refuses the change: %s", outcome.claim.name, error)
        self._send_event(outcome, "AddressRefused", f"the server refuses the change: {error}", is_warning=True)

    def _report_outcome(self, outcome: Outcome, *, is_written: bool) -> None:
        """Report the addresses that a Service was given, and its problem; each once."""
        claim = outcome.claim
        addresses = show_addresses(outcome.addresses)
        if is_written and claim.in_use:
            note = f"another machine answers for {show_addresses(claim.in_use)}; take it out of the pool"
            log.warning("Service %s: %s", claim.name, note)
            self._send_event(outcome, "AddressInUse", note, is_warning=True)
        if is_written and outcome.addresses and outcome.addresses != claim.given:
            log.info("Service %s: gave it %s", claim.name, addresses)
            self._send_event(outcome, "AddressAllocated", f"has the address {addresses}", is_warning=False)
        elif is_written and claim.given and not outcome.addresses:
            log.info("Service %s: took back %s", claim.name, show_addresses(claim.given))
        if outcome.is_new_problem:
            log.warning("Service %s: %s", claim.name, outcome.problem)
            reason = "AddressRefused" if claim.asked or claim.request_problem else "AddressPending"
            self._send_event(outcome, reason, outcome.problem, is_warning=True)

    def _send_event(self, outcome: Outcome, reason: str, note: str, *, is_warning: bool) -> None:
        (namespace, name) = outcome.claim.key
        uid = outcome.claim.uid
        about = {"metadata": {"namespace": namespace, "name": name, "uid": uid}}
        self._events.send(Notice(about=about, kind=SERVICES.kind, reason=reason, note=note, is_warning=is_warning))


def _check_condition(answer: JsonObject) -> None:
    """Check that the server kept the condition.

    :raises Invalid: the server is older than the field, and drops it silently.
    """
    if not as_sequence(fields.inner(answer, "status").get("conditions")):
        raise Invalid(422, "", "the API server does not know status.conditions of Services: Kubernetes 1.20 is needed")


def _now() -> str:
    """Return wall-clock time, which is shown to people."""
    return datetime.now(UTC).isoformat(timespec="seconds").replace("+00:00", "Z")
