"""The actions of `kubevip acme`, which ask for orders, and wait for their results."""

from __future__ import annotations

import time
from typing import TYPE_CHECKING

from kubevip.control import Client
from kubevip.errors import KubevipError
from kubevip.status import items, number, part, printable, text
from kubevip_acme._members import find_agent
from kubevip_acme._problems import format_time

if TYPE_CHECKING:
    from collections.abc import Mapping, Sequence

POLL_SECONDS = 0.5
#: How long the command waits for one name. The order goes on afterwards.
WAIT_SECONDS = 900.0
#: The daemon itself gives a request up after a minute.
ANSWER_SECONDS = 70.0


class _Agent:
    """The agent in the running daemon."""

    def __init__(self, daemon: Client) -> None:
        self._name = find_agent(part({"status": daemon.request("status")}, "status"))
        self._daemon = Client(daemon.path, timeout_seconds=ANSWER_SECONDS)

    def ask(self, verb: str, **args: str) -> Mapping[str, object]:
        return part({"answer": self._daemon.request(verb, args, ("agent", self._name))}, "answer")


def renew(names: Sequence[str], daemon: Client) -> int:
    """Renew the certificates one after another. Return the exit status."""
    agent = _Agent(daemon)
    for name in names:
        agent.ask("report", name=name)  # refuses an unknown name before anything is ordered
    status = 0
    for name in names:
        agent.ask("renew", name=name)
        status |= _wait_for_order(agent, name)
    return status


def replace_account(daemon: Client) -> int:
    """Replace the account, and renew all certificates. Return the exit status."""
    agent = _Agent(daemon)
    answer = agent.ask("replace-account")
    made_at = format_time(number(answer, "made_at") or 0.0)
    if answer.get("was_known"):
        print(f"Registered a new account, and deactivated the old one, whose key is from {made_at}.")
    else:
        print(f"Registered a new account. The CA does not accept the old key from {made_at}, so its account stays.")
        print("If the key was stolen, the thief may have changed it: tell the CA.")
    return max(_wait_for_order(agent, str(name)) for name in items(answer, "names"))


def _wait_for_order(agent: _Agent, name: str) -> int:
    """Print the result of a requested order. Return the exit status."""
    print(f"Waiting for the holder to order a certificate for {name}.", flush=True)
    deadline = time.monotonic() + WAIT_SECONDS
    state = agent.ask("report", name=name)
    while (expiry := number(state, "expires_at")) is None and not text(state, "reason"):
        if time.monotonic() > deadline:
            raise KubevipError(f"the order for {name} has not ended, and stays requested; see `kubevip status`")
        time.sleep(POLL_SECONDS)  # noqa: TID251 -- the command has no event loop
        state = agent.ask("report", name=name)
    if expiry is None:
        print(f"The order has failed: {printable(text(state, 'reason'))}\nTo fix it, {text(state, 'remedy')}.")
        return 1
    print(f"{name} has a new certificate, which is valid until {format_time(expiry)}.")
    return 0
