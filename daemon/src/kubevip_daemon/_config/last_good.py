"""Keeps a copy of the last configuration file that worked, so that a node can restart despite a typo in the file.

The daemon calls `choose` when it starts, and `save` whenever a new file is in effect. A node that starts with the copy
still watches the file: it reports the file's errors in the log and in the status, and applies the file when it is
fixed.
"""

from __future__ import annotations

import hashlib
import logging
import os
from contextlib import suppress
from typing import TYPE_CHECKING

from attrs import evolve

from kubevip._plugins.machine import read_machine
from kubevip.errors import ConfigError
from kubevip_daemon._config.loading import base_of, load, node_name
from kubevip_daemon._config.survey import ChangeValidator
from kubevip_daemon._config.validation import errors_of, validate
from kubevip_keeper._state.files import save_file

if TYPE_CHECKING:
    from kubevip._plugins.registry import PluginRegistry
    from kubevip_daemon._config.loading import Loaded
    from kubevip_daemon._config.options import Options

logger = logging.getLogger("kubevip.config")


class LastGood:
    """The copy in the state directory. All methods block.

    Its name is derived from the file's path, so a wrong `--config` never starts another file's configuration.
    """

    def __init__(self, options: Options, registry: PluginRegistry) -> None:
        self._options = options
        self._registry = registry
        digest = hashlib.sha256(os.fsencode(os.path.abspath(options.config or ""))).hexdigest()[:8]
        self.path = options.state_dir / f"last-good-{digest}.yaml"

    def choose(self) -> Loaded:
        """Return the configuration to start with: the file, or the copy if a running node would refuse the file.

        :raises ConfigError: when the file cannot be read, and there is no good copy.
        """
        try:
            loaded = load(self._options, self._registry)
        except ConfigError:
            kept = self.load()
            if kept is None:
                raise
        else:
            is_from_file = loaded.base == base_of(self._options.config)  # and not from environment variables
            kept = self.load(unless=loaded.file.text) if is_from_file else None
            if kept is None or not self._is_refused(loaded, kept):
                return loaded
        logger.error("%s is refused: starting with its last good version, %s", self._options.config, self.path)
        return kept

    def load(self, unless: bytes | None = None) -> Loaded | None:
        """Return the copy; None if there is none, it is refused as well, or its text is `unless`."""
        try:
            if self.path.read_bytes() == unless:
                return None
            kept = load(self._options._replace(config=self.path, is_config_named=True), self._registry)
        except OSError, ConfigError:
            return None
        kept = evolve(kept, base=base_of(self._options.config))
        return None if validate((kept.base,), kept.file, self._registry).errors else kept

    def save(self, text: bytes) -> None:
        """Replace the copy in one step, readable for this user alone: a file may contain secrets.

        :raises OSError: when the disk refuses; the old copy stays.
        """
        with suppress(OSError):
            if self.path.read_bytes() == text:
                return
        save_file(self.path, text)

    def _is_refused(self, loaded: Loaded, kept: Loaded) -> bool:
        """Return whether a node that runs with the copy `kept` would refuse a reload of the file `loaded`."""
        machine = read_machine()
        for file in (loaded.file, kept.file):  # a typo may be in this node's own entry
            with suppress(ConfigError):
                node = node_name(self._options, node_name=file.node_name, members=file.members, machine=machine)
                validate_change = ChangeValidator(options=self._options, registry=self._registry, node=node)
                return bool(errors_of(validate_change((loaded.base,), loaded.file, kept.file)))
        return bool(validate((loaded.base,), loaded.file, self._registry).errors)  # the machine has no address yet
