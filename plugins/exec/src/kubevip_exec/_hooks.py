"""The observer `exec`: runs the commands for each change of a group."""

from __future__ import annotations

import logging
from typing import TYPE_CHECKING

from kubevip_exec._commands import make_environment, run_command
from kubevip_exec._programs import CommandError
from kubevip_observing.changes import DeliveryError

if TYPE_CHECKING:
    from collections.abc import Iterator

    from kubevip import Host
    from kubevip_exec._config import HookConfig, Words
    from kubevip_observing.changes import Change

logger = logging.getLogger("kubevip.exec")


class Hooks:
    """The commands of one observer."""

    def __init__(self, config: HookConfig, host: Host) -> None:
        self._config, self._host = config, host
        self._states: dict[str, str] = {}  # the last of keepalived's states that each group's script got

    async def deliver(self, change: Change) -> None:
        """Run the commands for `change`, the second one even if the first fails.

        :raises DeliveryError: when any has failed.
        """
        environment = make_environment(
            self._host,
            self._config.environment,
            event=change.event,
            group=change.group,
            addresses=" ".join(change.state.addresses),
            holder=change.state.holder,
            reason=change.state.reason,
        )
        failures: list[str] = []
        for words in self._commands_for(change):
            logger.info("running program=%s event=%s group=%s", words[0], change.event, change.group)
            try:
                await run_command(words, environment, self._config.timeout, is_privileged=self._config.privileged)
            except CommandError as error:
                failures.append(str(error))
        if failures:
            raise DeliveryError("; ".join(failures))

    def _commands_for(self, change: Change) -> Iterator[Words]:
        if words := self._config.commands.get(f"on{change.event.title()}"):
            yield words
        if self._config.arguments == "keepalived":
            if (state := keepalived_state(change)) != self._states.get(change.group):
                self._states[change.group] = state
                yield (*self._config.command, "INSTANCE", change.group, state, str(change.state.fitness))
        elif self._config.command:
            yield self._config.command


def keepalived_state(change: Change) -> str:
    """Return keepalived's word for the state after `change`. An unfit holder stays MASTER while it holds."""
    if change.event == "stopped":
        return "STOP"
    if change.state.is_held:
        return "MASTER"
    return "BACKUP" if change.state.fitness else "FAULT"
