"""Adds the daemon and the test kit to kubevip-core. A checkout has them beside the core, and an sdist in `src`."""

from pathlib import Path
from typing import Any

from hatchling.builders.hooks.plugin.interface import BuildHookInterface


class NeighboursHook(BuildHookInterface[Any]):
    """Includes the packages in `dev-mode-dirs`, because hatchling refuses `..` in its option `packages`."""

    def initialize(self, version: str, build_data: dict[str, Any]) -> None:
        """Add the packages to a wheel or an sdist. An editable wheel only points at their directories."""
        if version == "editable":
            return
        prefix = "src/" if self.target_name == "sdist" else ""
        for directory in self.build_config.dev_mode_dirs:
            if directory.startswith(".."):
                for package in Path(self.root, directory).glob("kubevip_*"):
                    build_data["force_include"][str(package)] = prefix + package.name
