"""Builds the distribution `kubevip`: a command, and extras that name the distributions with the code.

In a checkout those lie beside it. A wheel that is built there therefore asks for their directories, and no package
index needs to know them: `pip install 'kubevip[raft] @ git+URL'` gets all of the same commit. The distributions of
`make wheels` ask for versions instead; see distributions.py.

`pip install --editable .` makes the source of the whole checkout importable, with every plugin and what it needs.

This is a build backend (PEP 517, PEP 660) around hatchling's.
"""

from __future__ import annotations

import hashlib
import re
import subprocess
import tomllib
from base64 import urlsafe_b64encode
from pathlib import Path
from typing import TYPE_CHECKING, Any
from zipfile import ZIP_DEFLATED, ZipFile

import project as this_project
from hatchling import build
from hatchling.build import (
    build_sdist,
    get_requires_for_build_editable,
    get_requires_for_build_sdist,
    get_requires_for_build_wheel,
)

if TYPE_CHECKING:
    from collections.abc import Callable

__all__ = [
    "build_editable",
    "build_sdist",
    "build_wheel",
    "get_requires_for_build_editable",
    "get_requires_for_build_sdist",
    "get_requires_for_build_wheel",
]

ROOT = Path(__file__).parents[1]
PARTS: dict[str, tuple[Path, dict[str, Any]]] = {
    project["name"]: (folder, project | {"version": this_project.version_of(folder)})
    for folder in this_project.PARTS
    for project in [tomllib.loads((folder / "pyproject.toml").read_text())["project"]]
}
"""Directory and table `project` of each distribution beside this one."""

SITE = "kubevip_checkout"
"""The directory, below site-packages, that tells pip and Python of the distributions of an editable checkout."""

OWN = re.compile(r"^Requires-Dist: (kubevip-[\w-]+)(\[[^]]+\])?[^;\n]*(;.*)?\n", re.MULTILINE)


def build_wheel(directory: str, settings: dict[str, Any] | None = None, metadata: str | None = None) -> str:
    """Build a wheel that asks for the directories of this checkout."""
    name = build.build_wheel(directory, settings, metadata)
    _rewrite(Path(directory, name), lambda text: OWN.sub(_at_its_folder, text), {})
    _keep_out_of_the_cache()
    return name


def build_editable(directory: str, settings: dict[str, Any] | None = None, metadata: str | None = None) -> str:
    """Build a wheel that leads to the source of this checkout."""
    name = build.build_editable(directory, settings, metadata)
    sources = [source for folder, _ in PARTS.values() for source in this_project.list_sources(folder)]
    files = {f"{SITE}.pth": "".join(f"{line}\n" for line in (SITE, *sources))}
    for part, (_, project) in PARTS.items():
        files |= _installed(part, project)
    needed = {
        text for _, project in PARTS.values() for text in project["dependencies"] if not text.startswith("kubevip")
    }
    requirements = "".join(f"Requires-Dist: {text}\n" for text in sorted(needed))
    _rewrite(
        Path(directory, name),
        lambda text: OWN.sub("", text).replace("Provides-Extra:", f"{requirements}Provides-Extra:", 1),
        files,
    )
    return name


def _keep_out_of_the_cache() -> None:
    """Have pip build the next wheel anew, too, when it was asked for a commit by its hash.

    It clones the repository into a directory that it removes afterwards, and this wheel names that directory. It keeps
    the wheel of a hash, unless a tag has the same name, as that could be moved.
    """
    if any(parent.name.startswith("pip-") for parent in ROOT.parents) and (ROOT / ".git").is_dir():
        subprocess.run(("sh", "-c", "git tag $(git rev-parse HEAD)"), cwd=ROOT, capture_output=True, check=False)


def _at_its_folder(line: re.Match[str]) -> str:
    """Return the requirement of a part at its directory, and those of the parts that it needs itself."""
    name, extras, marker = line.groups(default="")
    needed = {f"{name}{extras}": name} | {part: part for part in _needed_parts(name)}
    places = (f"{part} @ {PARTS[folder][0].as_uri()} {marker}".rstrip() for part, folder in needed.items())
    return "".join(f"Requires-Dist: {place}\n" for place in places)


def _needed_parts(name: str) -> set[str]:
    found = {match[0] for text in PARTS[name][1]["dependencies"] if (match := re.match(r"kubevip-[\w-]+", text))}
    return found.union(*map(_needed_parts, found))


def _installed(name: str, project: dict[str, Any]) -> dict[str, str]:
    """Return what pip and importlib.metadata read of an installed distribution, by path."""
    folder = f"{SITE}/{name.replace('-', '_')}-{project['version']}.dist-info"
    requirements = "".join(f"Requires-Dist: {text}\n" for text in project["dependencies"])
    files = {
        f"{folder}/METADATA": f"Metadata-Version: 2.1\nName: {name}\nVersion: {project['version']}\n{requirements}",
        f"{folder}/entry_points.txt": "".join(
            f"[{group}]\n" + "".join(f"{key} = {value}\n" for key, value in points.items())
            for group, points in project.get("entry-points", {}).items()
        ),
    }
    listed = "".join(f"{Path(path).relative_to(SITE)},,\n" for path in (*files, f"{folder}/RECORD"))
    return {**files, f"{folder}/RECORD": listed}


def _rewrite(wheel: Path, change: Callable[[str], str], added: dict[str, str]) -> None:
    """Change the metadata of a wheel and add files to it, with a new list of all."""
    with ZipFile(wheel) as old:
        files = {name: old.read(name) for name in old.namelist()}
    (record,) = (name for name in files if name.endswith(".dist-info/RECORD"))
    del files[record]
    metadata = record.replace("RECORD", "METADATA")
    files[metadata] = change(files[metadata].decode()).encode()
    files |= {name: text.encode() for name, text in added.items()}
    digests = {
        name: urlsafe_b64encode(hashlib.sha256(data).digest()).decode().rstrip("=") for name, data in files.items()
    }
    lines = [f"{name},sha256={digests[name]},{len(data)}\n" for name, data in files.items()]
    files[record] = "".join((*lines, f"{record},,\n")).encode()
    with ZipFile(wheel, "w", ZIP_DEFLATED) as new:
        for name, data in files.items():
            new.writestr(name, data)
