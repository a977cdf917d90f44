"""The directories of this checkout that hold a distribution."""

from pathlib import Path

ROOT = Path(__file__).parents[1]
CORE = ROOT / "core"
LIBRARIES = tuple(sorted(file.parent for file in ROOT.glob("libs/*/pyproject.toml")))
PLUGINS = tuple(sorted(file.parent for file in ROOT.glob("plugins/*/pyproject.toml")))
PARTS = (CORE, *LIBRARIES, *PLUGINS)
