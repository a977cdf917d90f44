"""Build the packages that bring their own Python, from kubevip's wheels.

It runs on Debian or Ubuntu, without root, and bundles the Python of one suite of Debian. DEBIAN_SUITE, DEBIAN_MIRROR
and DEBIAN_KEYRING name another suite, mirror and keyring. DEBFULLNAME and DEBEMAIL name the maintainer, and COMPRESSION
is gzip's level.
"""

import argparse
import os
import shutil
import subprocess
import sys
from pathlib import Path

from package.debian import MachineApt, SuiteApt, make_work_directory
from package.formats import Formats, write_shared_files
from package.runtime import Runtime
from package.wheels import install_foreign, install_native, parse_extras, unpack_runtime

ARCHITECTURES = ("amd64", "arm64", "armhf")
FORMATS = ("deb", "rpm", "tar")


def build_packages(given: argparse.Namespace, work: Path) -> None:
    """Build each format for each architecture, and print the paths. The default is this machine's architecture."""
    out = given.directory.resolve()
    out.mkdir(parents=True, exist_ok=True)
    formats = given.formats
    extras = parse_extras(given.extras)
    machine = MachineApt(work / "apt")
    patchelf = machine.provide_program("patchelf", "patchelf")
    rpmbuild = machine.provide_program("rpmbuild", "rpm") if "rpm" in formats else {}

    def unpack(architecture: str) -> Runtime:
        apt = SuiteApt(architecture, work / f"apt-{architecture}", machine)
        return unpack_runtime(apt, work / architecture, patchelf)

    native = unpack(machine.architecture)
    install_native(native, (given.wheels or out).resolve(), extras)
    write_shared_files(native, work / "share")
    for architecture in dict.fromkeys(given.architectures or [native.architecture]):
        runtime = native
        if architecture != native.architecture:
            runtime = unpack(architecture)
            install_foreign(runtime, native)
        writer = Formats(runtime, work / "share", out, extras)
        if "deb" in formats:
            print(writer.write_deb())
        if "rpm" in formats:
            print(writer.write_rpm(rpmbuild))
        if "tar" in formats:
            print(writer.write_archive())


def main() -> None:
    """Run the command line."""
    parser = argparse.ArgumentParser(description=__doc__)
    parser.add_argument("directory", type=Path, help="where the packages go")
    parser.add_argument("--wheels", type=Path, help="the directory of tools/wheels; default: that of the packages")
    parser.add_argument("--formats", nargs="+", choices=FORMATS, default=FORMATS)
    parser.add_argument("--architectures", nargs="*", choices=ARCHITECTURES, help="default: that of this machine")
    parser.add_argument("--extras", default="", help="more extras, such as k8s,envoy")
    given = parser.parse_args()
    if not shutil.which("apt-get"):
        sys.exit("the packages are built on Debian or Ubuntu; elsewhere use a container of Debian, or `make wheels`")
    os.umask(0o022)
    with make_work_directory(given.directory) as work:
        try:
            build_packages(given, work)
        except subprocess.CalledProcessError as error:
            sys.exit(f"{error.cmd[0]} failed with status {error.returncode}, for the reason above")


if __name__ == "__main__":
    main()
