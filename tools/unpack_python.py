#!/usr/bin/python3
"""Unpack the Python of kubevip's packages into a directory, with ensurepip and headers. It needs apt, and no root.

The machine's own Python runs this script, so it keeps the syntax of Python 3.9.
"""

from __future__ import annotations

import argparse
import os
import shlex
import shutil
import subprocess
import sys
from pathlib import Path

from package.debian import MachineApt, SuiteApt, make_work_directory
from package.runtime import VERSION, Runtime


def unpack_python(given: argparse.Namespace, work: Path) -> None:
    """Fill the directory. It appears only when it is complete."""
    directory = given.directory.resolve()
    prefix = given.prefix or directory
    machine = MachineApt(work / "apt-machine")
    patchelf = machine.provide_program("patchelf", "patchelf")
    apt = SuiteApt(given.architecture or machine.architecture, work / "apt", machine)
    more_packages = [f"python{given.version}-venv", f"libpython{given.version}-dev", "libffi-dev"]
    runtime = Runtime(apt, work / "python", patchelf, given.version, more_packages)
    runtime.write_interpreter(runtime.directory, prefix)
    add_development_files(runtime, prefix)
    partial = directory.with_name(f"{directory.name}.partial")
    shutil.rmtree(partial, ignore_errors=True)
    shutil.copytree(runtime.directory, partial, symlinks=True)
    partial.rename(directory)


def add_development_files(runtime: Runtime, prefix: Path) -> None:
    """Add what `venv` and the build of an extension module need, and tell `sysconfig` where it will be."""
    name = f"python{runtime.version}"
    headers = f"include/{name}"
    wheels = "share/python-wheels"
    for path in (headers, wheels):
        shutil.copytree(runtime.root / "usr" / path, runtime.directory / path)
    # Debian's pyconfig.h only includes that of the architecture, which a compiler would look for in /usr/include.
    (configuration,) = runtime.root.glob(f"usr/include/*/{name}/pyconfig.h")
    shutil.copy(configuration, runtime.directory / headers)
    # pip has to compile cffi on 32-bit ARM, where few machines have libffi-dev.
    for header in runtime.root.glob("usr/include/*/ffi*.h"):
        shutil.copy(header, runtime.directory / headers)
    (libffi,) = runtime.directory.glob("lib/libffi.so.*")
    libffi.with_name("libffi.so").symlink_to(libffi.name)
    library_option = " -L" + shlex.quote(str(prefix / "lib"))
    places = {"INCLUDEPY": headers, "CONFINCLUDEPY": headers, "WHEEL_PKG_DIR": wheels}
    variables = {variable: str(prefix / path) for variable, path in places.items()}
    changes = f"build_time_vars.update({variables!a})\nbuild_time_vars['LDSHARED'] += {library_option!a}\n"
    for module in runtime.directory.glob(f"lib/{name}/_sysconfigdata*.py"):
        module.write_text(f"{module.read_text()}\n{changes}")
    for command in ("python3", name):
        (runtime.directory / "bin" / command).symlink_to("python")


def main() -> None:
    """Run the command line."""
    parser = argparse.ArgumentParser(description=__doc__)
    parser.add_argument("directory", type=Path, help="a directory that does not exist yet")
    parser.add_argument("--version", default=VERSION, help="default: %(default)s")
    parser.add_argument("--architecture", help="Debian's name of it; default: that of this machine")
    parser.add_argument("--prefix", type=Path, help="the path at which it will run; default: the directory")
    given = parser.parse_args()
    if given.directory.exists():
        sys.exit(f"{given.directory} exists; remove it, and try again")
    os.umask(0o022)
    with make_work_directory(given.directory.parent) as work:
        try:
            unpack_python(given, work)
        except subprocess.CalledProcessError as error:
            sys.exit(f"{error.cmd[0]} failed with status {error.returncode}, for the reason above")


if __name__ == "__main__":
    main()
