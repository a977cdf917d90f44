"""Examines the installation of kubevip, which consists of several Python distributions (the core and its plugins).

`kubevip version` prints the commit. The daemon warns at its start if some distributions belong to another release.
"""

import json
import subprocess
import sys
from contextlib import suppress
from importlib import metadata
from pathlib import Path

from kubevip._version import CORE_VERSION, __version__

#: Distinguishes kubevip's own distributions from third-party plugins, which have their own version numbers.
AUTHOR = "the kubevip authors"

_IS_CHECKOUT = Path(__file__).parents[2].name == "src"


def find_commit() -> str:
    """Return the commit of a checkout, or of an installation from a git URL; "" for any other installation."""
    with suppress(OSError, KeyError, IndexError, metadata.PackageNotFoundError):
        git = Path(__file__).parents[4] / ".git"
        if git.exists() and _IS_CHECKOUT:
            ask = ("git", "--git-dir", git, "rev-parse", "--short=8", "HEAD")
            return subprocess.run(ask, capture_output=True, text=True, check=False).stdout.strip()
        origin = json.loads(metadata.distribution("kubevip").read_text("direct_url.json") or "{}")
        return str(origin["vcs_info"]["commit_id"][:8])
    return ""


def find_parts_of_other_releases() -> list[str]:
    """Return name and version of each of kubevip's own distributions that is not of this release."""
    if _IS_CHECKOUT:  # all parts are of one commit, even if their metadata was written before the version changed
        return []
    files = (it for path in sys.path for it in Path(path).glob("kubevip*.dist-info/METADATA"))
    found = (metadata.PathDistribution(it.parent) for it in files)
    others = (it.metadata for it in found if it.version not in (__version__, CORE_VERSION))
    return sorted({f"{it['Name']} {it['Version']}" for it in others if it.get_all("Author") == [AUTHOR]})
