"""Print the components of the wheels in FOLDER as a CycloneDX bill of materials: components.py FOLDER.

These are kubevip's distributions, and all that their extras bring on this platform, in the tested versions. The image
and the packages have a part of them. The list also has the Python and the C libraries of each package in FOLDER. The
image's base system is not listed.
"""

import json
import re
import subprocess
import sys
import tarfile
import tempfile
from pathlib import Path
from typing import Any
from urllib.parse import quote

from project import URL, VERSION


def resolve(folder: Path) -> list[dict[str, Any]]:
    """Return the metadata of each distribution that pip would install for all of the wheels."""
    with tempfile.NamedTemporaryFile("r") as report:
        pip = (sys.executable, "-m", "pip", "install", "--quiet", "--dry-run", "--ignore-installed")
        wheels = [f"{it}[keys]" if "election_raft" in it.name else str(it) for it in folder.resolve().glob("*.whl")]
        subprocess.run([*pip, "--report", report.name, "-c", folder / "constraints.txt", *wheels], check=True)
        return [it["metadata"] for it in json.load(report)["install"]]


def describe(metadata: dict[str, Any]) -> dict[str, Any]:
    """Return a distribution as a component."""
    name = re.sub(r"[-_.]+", "-", metadata["name"]).lower()
    version = metadata["version"]
    component = {"type": "library", "name": name, "version": version, "purl": f"pkg:pypi/{name}@{version}"}
    if expression := metadata.get("license_expression"):
        return component | {"licenses": [{"expression": expression}]}
    # Older metadata has classifiers, or a text whose first line names the licence.
    names = [it.rpartition(" :: ")[2] for it in metadata.get("classifier", ()) if it.startswith("License ::")]
    names = names or metadata.get("license", "").strip().splitlines()[:1]
    return component | {"licenses": [{"license": {"name": it}} for it in names]}


def describe_runtime(archive: Path) -> list[dict[str, Any]]:
    """Return a component for each of Debian's packages of which an archive of packages.py has files."""
    architecture = archive.name.removesuffix(".tar.gz").rpartition("-")[2]
    with tarfile.open(archive) as files:
        listing = files.extractfile(next(it for it in files if it.name.endswith("/licenses/packages.json")))
        assert listing is not None
        packages: list[dict[str, str]] = json.load(listing)
    return [
        {
            "type": "library",
            "name": it["name"],
            "version": it["version"],
            "purl": f"pkg:deb/debian/{quote(it['name'])}@{quote(it['version'])}?arch={architecture}",
            "licenses": [{"expression": it["license"]}],
        }
        for it in packages
    ]


if __name__ == "__main__":
    if len(sys.argv) != 2:
        sys.exit(__doc__)
    product = {"type": "application", "name": "kubevip", "version": VERSION}
    links = {"externalReferences": [{"type": "website", "url": URL}]} if URL else {}
    components = sorted(map(describe, resolve(Path(sys.argv[1]))), key=lambda it: str(it["name"]))
    for archive in sorted(Path(sys.argv[1]).glob("kubevip-*-linux-*.tar.gz")):
        components += describe_runtime(archive)
    head = {"bomFormat": "CycloneDX", "specVersion": "1.5", "version": 1, "metadata": {"component": product | links}}
    print(json.dumps(head | {"components": components}, indent=1))
