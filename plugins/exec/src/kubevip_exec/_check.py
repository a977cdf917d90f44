"""The check `exec`, which runs a user's command to test this node's health."""

from __future__ import annotations

from typing import TYPE_CHECKING

from kubevip import CheckResult
from kubevip_observing.commands.programs import CommandError
from kubevip_observing.commands.running import make_environment, run_command

if TYPE_CHECKING:
    from kubevip import Host, Target
    from kubevip_exec._config import CheckConfig


class CommandCheck:
    """Passes while a command exits with status 0."""

    def __init__(self, config: CheckConfig, host: Host) -> None:
        self._words = config.command
        self._environment = make_environment(host, config.environment)
        self._is_privileged = config.privileged

    async def probe(self, target: Target) -> CheckResult:
        """Run the command. The core cancels this call when the check times out."""
        try:
            await run_command(self._words, self._environment, None, is_privileged=self._is_privileged)
        except CommandError as error:
            return CheckResult(is_good=False, reason=str(error))
        return CheckResult(is_good=True)
