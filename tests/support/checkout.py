"""The directories of this checkout that hold a distribution."""

from pathlib import Path

ROOT = Path(__file__).parents[2]
CORE = ROOT / "core"
LIBRARIES = tuple(sorted(file.parent for file in ROOT.glob("libs/*/pyproject.toml")))
PLUGINS = tuple(sorted(file.parent for file in ROOT.glob("plugins/*/pyproject.toml")))
PARTS = (CORE, *LIBRARIES, *PLUGINS)


def list_sources(part):
    """Return the source directories of a distribution."""
    return [ROOT / name / "src" for name in ("core", "daemon", "testkit")] if part == CORE else [part / "src"]


def find_in_sources(part, pattern):
    return sorted(path for source in list_sources(part) for path in source.glob(pattern))
