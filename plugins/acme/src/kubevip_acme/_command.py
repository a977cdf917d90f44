"""`kubevip acme renew` asks for an order, and waits for its result."""

from __future__ import annotations

import time
from typing import TYPE_CHECKING

from kubevip.errors import KubevipError
from kubevip.status import number, part, printable, text
from kubevip_acme._members import find_agent
from kubevip_acme._problems import format_time

if TYPE_CHECKING:
    from collections.abc import Mapping, Sequence

    from kubevip.control import Client

POLL_SECONDS = 0.5
#: How long the command waits for one name. The order goes on afterwards.
WAIT_SECONDS = 900.0


def renew(names: Sequence[str], daemon: Client) -> int:
    """Renew the certificates one after another. Return the exit status."""
    agent = find_agent(part({"status": daemon.request("status")}, "status"))

    def ask(verb: str, name: str) -> Mapping[str, object]:
        return part({"answer": daemon.request(verb, {"name": name}, ("agent", agent))}, "answer")

    for name in names:
        ask("report", name)  # refuses an unknown name before anything is ordered
    status = 0
    for name in names:
        state = ask("renew", name)
        print(f"Waiting for the holder to order a certificate for {name}.", flush=True)
        deadline = time.monotonic() + WAIT_SECONDS
        while (expiry := number(state, "expires_at")) is None and not text(state, "reason"):
            if time.monotonic() > deadline:
                raise KubevipError(f"the order for {name} has not ended, and stays requested; see `kubevip status`")
            time.sleep(POLL_SECONDS)  # noqa: TID251 -- the command has no event loop
            state = ask("report", name)
        if expiry is None:
            print(f"The order has failed: {printable(text(state, 'reason'))}\nTo fix it, {text(state, 'remedy')}.")
            status = 1
        else:
            print(f"{name} has a new certificate, which is valid until {format_time(expiry)}.")
    return status
