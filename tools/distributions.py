"""Build the wheel and the sdist of every distribution: distributions.py FOLDER [wheel].

No pyproject.toml of the checkout names a version. Each is built from a copy that does: its own, and exactly that of
every other part that it needs. So an upgrade of one part takes the others along, and an sdist needs no other file.
"""

import re
import shutil
import sys
import tempfile
import tomllib
from pathlib import Path

from hatchling.builders.sdist import SdistBuilder
from hatchling.builders.wheel import WheelBuilder
from project import PARTS, ROOT, SETTINGS_FILE, URL, find_commit, list_sources, version_of

VERSIONS = {tomllib.loads((it / "pyproject.toml").read_text())["project"]["name"]: version_of(it) for it in PARTS}


def complete_pyproject(folder: Path) -> str:
    """Return the pyproject.toml of a directory with versions and URL, and without what needs the checkout."""
    text = (folder / "pyproject.toml").read_text().partition("[dependency-groups]")[0]
    text = re.sub(r'^build-backend = "checkout"\n.*', 'build-backend = "hatchling.build"', text, flags=re.MULTILINE)
    text = re.sub(r"^\[tool\.hatch\.version\]\n(.+\n)+\n", "", text, flags=re.MULTILINE)
    text = text.replace('dynamic = ["version"]', f'version = "{version_of(folder)}"')
    text = re.sub(r'(?<!name = )"(kubevip-[\w-]+)(\[[\w,]+\])?"', _pin, text)
    return f'{text}\n[project.urls]\nHomepage = "{URL}"\n' if URL else text


def _pin(requirement: re.Match[str]) -> str:
    name, extras = requirement.groups(default="")
    return f'"{name}{extras}=={VERSIONS[name]}"'


def copy_source(folder: Path, copy: Path, commit: str) -> None:
    """Copy what a distribution is built from."""
    if folder == ROOT:
        for name in ("README.md", "CHANGELOG.md", "LICENSE"):
            shutil.copy(folder / name, copy)
    else:
        shutil.copytree(
            folder, copy, ignore=shutil.ignore_patterns("src", "__pycache__", ".*", "dist"), dirs_exist_ok=True
        )
        for source in list_sources(folder):
            shutil.copytree(
                source, copy / "src", ignore=shutil.ignore_patterns("__pycache__", ".*"), dirs_exist_ok=True
            )
    (copy / "pyproject.toml").write_text(complete_pyproject(folder))
    if (ROOT / SETTINGS_FILE).is_relative_to(folder) and folder != ROOT:
        settings = copy / (ROOT / SETTINGS_FILE).relative_to(folder)
        settings.write_text(settings.read_text().replace('COMMIT = ""', f'COMMIT = "{commit}"'))


def build_all(out: Path, *, with_sdists: bool) -> None:
    """Build into `out`, and remove the distributions of other versions there: `install` takes every wheel."""
    out.mkdir(parents=True, exist_ok=True)
    for older in (*out.glob("kubevip*.whl"), *out.glob("kubevip*.tar.gz")):
        if "-linux-" not in older.name:  # an archive of packages.py
            older.unlink()
    commit = find_commit()
    for folder in (*PARTS, ROOT):
        with tempfile.TemporaryDirectory() as copy:
            copy_source(folder, Path(copy), commit)
            for builder in (WheelBuilder, SdistBuilder) if with_sdists else (WheelBuilder,):
                list(builder(copy).build(directory=str(out.resolve()), versions=["standard"]))


if __name__ == "__main__":
    if len(sys.argv) < 2:
        sys.exit(__doc__)
    build_all(Path(sys.argv[1]), with_sdists=sys.argv[2:] != ["wheel"])
