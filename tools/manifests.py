"""Write the packaged Helm chart, and a plain manifest of each shape, into a folder: tools/manifests.py FOLDER."""

from __future__ import annotations

import argparse
import gzip
import io
import sys
import tarfile
from pathlib import Path

from helm.chart import chart_files
from project import VERSION

from kubevip_control_plane._manifest import command, objects
from kubevip_control_plane._manifest.text import render

#: For each manifest its options, and what its user has to do.
SHAPES = {
    "services": ("--services --existing-pools", "Write your pools into the ConfigMap kubevip of this namespace."),
    "services-bgp": (
        "--services --existing-pools --bgp-as 64512 --bgp-peer 192.0.2.1=64513",
        "Replace 64512, 192.0.2.1 and 64513 with your own, and write your pools into the ConfigMap kubevip.",
    ),
    "metallb": ("--services --metallb", "It reads MetalLB's objects in metallb-system."),
    "control-plane": ("--election k8s --vip 192.0.2.75", "Replace 192.0.2.75 with the address of your API servers."),
}


def package(files: dict[str, str]) -> bytes:
    """Return a chart as `helm package` writes it; the same files always give the same bytes."""
    packed = io.BytesIO()
    with tarfile.open(fileobj=packed, mode="w") as archive:
        for name, text in files.items():
            entry = tarfile.TarInfo(f"kubevip/{name}")
            entry.size = len(text.encode())
            archive.addfile(entry, io.BytesIO(text.encode()))
    return gzip.compress(packed.getvalue(), mtime=0)


def plain_manifest(options: str, advice: str) -> str:
    """Return what `kubevip manifest daemonset` prints, below a comment."""
    parser = argparse.ArgumentParser()
    command.configure(parser)
    wanted = command.read_options(parser.parse_args(["daemonset", *options.split()]))
    return f"# kubevip manifest daemonset {options}\n# {advice}\n{render(*objects.daemonset(wanted))}"


def main(folder: Path) -> None:
    """Write all files, and print their paths."""
    files = {f"kubevip-{VERSION}.tgz": package(chart_files())}
    files |= {f"kubevip-{name}.yaml": plain_manifest(*shape).encode() for name, shape in SHAPES.items()}
    folder.mkdir(parents=True, exist_ok=True)
    for name, content in files.items():
        (folder / name).write_bytes(content)
        print(folder / name)


if __name__ == "__main__":
    if len(sys.argv) != 2 or sys.argv[1].startswith("-"):
        sys.exit(__doc__)
    main(Path(sys.argv[1]))
