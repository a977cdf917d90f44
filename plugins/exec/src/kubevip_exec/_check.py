"""The check `exec`."""

from __future__ import annotations

from typing import TYPE_CHECKING

from kubevip import CheckResult
from kubevip_exec._commands import make_environment, run_command
from kubevip_exec._programs import CommandError

if TYPE_CHECKING:
    from kubevip import Host, Target
    from kubevip_exec._config import CheckConfig


class CommandCheck:
    """Passes while a command exits with status 0."""

    def __init__(self, config: CheckConfig, host: Host) -> None:
        self._words, self._environment = config.command, make_environment(host, config.environment)

    async def probe(self, target: Target) -> CheckResult:
        """Run the command; the core cancels it when its time is over."""
        try:
            await run_command(self._words, self._environment, None)
        except CommandError as error:
            return CheckResult(is_good=False, reason=str(error))
        return CheckResult(is_good=True)
