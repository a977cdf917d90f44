"""Answers the requests of the control socket that concern the process itself: its configuration file, and its end."""

from __future__ import annotations

import os
from pathlib import Path
from typing import TYPE_CHECKING

from anyio import CapacityLimiter

from kubevip._contract.toolbox.background import in_background
from kubevip.errors import ConfigError
from kubevip_daemon._config.loading import base_of, load
from kubevip_daemon._config.survey import Prediction
from kubevip_daemon._config.validation import errors_of

if TYPE_CHECKING:
    from collections.abc import Mapping

    from kubevip._contract.desired import Desired
    from kubevip_daemon._config.survey import ChangeValidator
    from kubevip_daemon._process.keeper import KeeperLink, NoKeeper


class Process:
    """This process, with the options and plugins that `validator` has."""

    def __init__(self, validator: ChangeValidator, link: KeeperLink | NoKeeper) -> None:
        self._validator = validator
        self._link = link
        self._thread = CapacityLimiter(1)

    @property
    def config_file(self) -> str | None:
        """The absolute path of the configuration file."""
        file = self._validator.options.config
        return None if file is None else os.path.abspath(file)

    async def validate(self, file: str, running: Desired) -> Mapping[str, object]:
        """Return the "errors" and "warnings" that a reload would report if `file` replaced the file of `running`.

        "cannot_hold" has the addresses that this node could not hold then. "sockets" has the TCP sockets of the file's
        load balancers, and if there are any, "running_sockets" has those of `running`.
        """
        return await in_background(lambda: self._validate(Path(file), running), self._thread)

    def stop(self) -> str:
        """Stop the daemon, as SIGTERM does."""
        self._link.request_stop()
        return "stopping"

    def _validate(self, file: Path, running: Desired) -> Mapping[str, object]:
        problems, cannot_hold, sockets = self._predict(file, running)
        errors = errors_of(problems)
        warnings = () if errors else problems
        known = (base_of(self._validator.options.config),)
        running_sockets = self._validator.predict(known, running, None).sockets if sockets else ()
        return {
            "errors": list(map(str, errors)),
            "warnings": list(map(str, warnings)),
            "cannot_hold": cannot_hold,
            "sockets": [it._asdict() for it in sockets],
            "running_sockets": [it._asdict() for it in running_sockets],
        }

    def _predict(self, file: Path, running: Desired) -> Prediction:
        options = self._validator.options
        try:
            loaded = load(options._replace(config=file, is_config_named=True), self._validator.registry)
        except ConfigError as error:
            return Prediction(tuple(error.problems))
        known = (base_of(options.config),)
        prediction = self._validator.predict(known, loaded.file, running)
        if errors_of(prediction.problems):
            return prediction
        # A node keeps running with such an error, but `apply` must not install it in another version.
        errors = self._validator.find_proxy_errors(known, loaded.file)
        return Prediction(errors) if errors else prediction
