"""Copies Debian's Python into one directory, with its loader, its C libraries and their licences.

The interpreter names that loader and that directory, so it needs no file of the machine, and no environment variable
that a child process would inherit. Debian is the source because it fixes security bugs in all of these parts, and
builds them for all three architectures. conda-forge has no Python for armhf, and its Pythons lack os.memfd_create.

`make setup` runs this module with the machine's own Python, so it keeps the syntax of Python 3.9.
"""

from __future__ import annotations

import json
import shutil
import sys
from collections.abc import Sequence
from pathlib import Path

from package.debian import SuiteApt, find_library_directories, run

VERSION = (Path(__file__).parents[2] / ".python-version").read_text().strip()

#: Where Debian's Python looks for distributions, below its prefix.
SITE = "lib/python3/dist-packages"

#: Parts of the standard library that a daemon does not need. readline and _dbm would bring copyleft libraries.
_LEFT_OUT = shutil.ignore_patterns(
    *("test", "config-3.*", "sitecustomize.py", "EXTERNALLY-MANAGED", "_test*", "_ctypes_test*"),
    *("xx*.so", "readline.*", "_curses*", "_dbm.*"),
)

#: A manylinux wheel may use these without bringing them (PEP 599), also the wheel of a user's plugin.
_MANYLINUX = (
    *("libc.so.6", "libm.so.6", "libdl.so.2", "librt.so.1", "libpthread.so.0", "libutil.so.1", "libresolv.so.2"),
    *("libgcc_s.so.1", "libstdc++.so.6", "libz.so.1"),
)

#: The licence of the bundled files, by the name of Debian's source package without its version.
_LICENCES = {
    "bzip": "bzip2-1.0.6",
    "expat": "MIT",
    "gcc": "GPL-3.0-or-later WITH GCC-exception-3.1",
    "glibc": "LGPL-2.1-or-later",
    "libffi": "MIT",
    "libxcrypt": "LGPL-2.1-or-later",
    "libzstd": "BSD-3-Clause",
    "openssl": "Apache-2.0",
    "python": "Python-2.0",
    "python-cffi": "MIT",
    "sqlite": "blessing",
    "util-linux": "BSD-3-Clause",
    "xz-utils": "0BSD",
    "zlib": "Zlib",
}
#: Debian's copyright files refer to these texts, and do not repeat them.
_COMMON_LICENCES = ("Apache-2.0", "GPL-2", "GPL-3", "LGPL-2.1")


class Runtime:
    """Python for one architecture, in `directory`. `root` has all files of Debian's packages.

    :param patchelf: an environment that has the program patchelf.
    :param more_packages: further packages to unpack into `root`, such as that of the headers.
    """

    def __init__(
        self,
        apt: SuiteApt,
        work: Path,
        patchelf: dict[str, str],
        version: str = VERSION,
        more_packages: Sequence[str] = (),
    ) -> None:
        self.architecture = apt.architecture
        self.version = version
        self.directory = work / "directory"
        self.root = work / "debian"
        self._environment = patchelf
        self._packages = apt.unpack([f"python{version}", "libstdc++6", "base-files", *more_packages], self.root)
        self._interpreter = self.root / f"usr/bin/python{version}"
        self._loader = Path(self._patchelf("--print-interpreter", self._interpreter).strip()).name
        self._copied = {self._interpreter}
        self._copy_modules()
        self._copy_libraries()

    def write_interpreter(self, directory: Path, prefix: Path) -> None:
        """Write bin/python into a copy of the directory. It runs only when the copy is at `prefix`."""
        shutil.rmtree(directory / "bin", ignore_errors=True)  # its files may be hard links
        (directory / "bin").mkdir()
        python = shutil.copy(self._interpreter, directory / "bin/python")
        # RPATH, unlike RUNPATH, also applies to the libraries of extension modules.
        self._patchelf("--force-rpath", "--set-rpath", prefix / "lib", python)
        # In the other order, patchelf 0.18 writes a program that crashes.
        self._patchelf("--set-interpreter", prefix / "lib" / self._loader, python)

    def copy_licences(self) -> None:
        """Add the licences and the versions of the packages whose files were copied."""
        packages = [it for it in self._packages if it.files & self._copied]
        licences = self.directory / "licenses"
        licences.mkdir()
        for name in _COMMON_LICENCES:
            shutil.copy(self.root / "usr/share/common-licenses" / name, licences)
        for package in packages:
            shutil.copy(self.root / "usr/share/doc" / package.name / "copyright", licences / package.name)
        listed = [
            {"name": it.name, "version": it.version, "source": it.source, "license": _find_licence(it.source)}
            for it in packages
        ]
        (licences / "packages.json").write_text(json.dumps(listed, indent=1) + "\n")

    def _copy_modules(self) -> None:
        standard_library = f"lib/python{self.version}"
        source = self.root / "usr" / standard_library
        shutil.copytree(source, self.directory / standard_library, ignore=_LEFT_OUT, copy_function=self._copy)
        (self.directory / SITE).mkdir(parents=True)
        # One package of Debian has a module for each of the suite's Pythons.
        for module in (self.root / "usr" / SITE).glob(f"*.cpython-{self.version.replace('.', '')}-*.so"):
            self._copy(module, self.directory / SITE)

    def _copy_libraries(self) -> None:
        available = {it.name: it for each in find_library_directories(self.root) for it in each.iterdir()}
        programs = (self._interpreter, *self.directory.rglob("*.so"))
        wanted = [self._loader, *_MANYLINUX, *(name for it in programs for name in self._list_needed(it))]
        while wanted:
            copy = self.directory / "lib" / wanted.pop()
            if not copy.exists():
                self._copy(available[copy.name], copy)
                wanted += self._list_needed(copy)

    def _copy(self, source: str | Path, target: str | Path) -> None:
        self._copied.add(Path(source).resolve())
        shutil.copy(source, target)

    def _list_needed(self, file: Path) -> list[str]:
        return self._patchelf("--print-needed", file).split()

    def _patchelf(self, *arguments: str | Path) -> str:
        return run("patchelf", *arguments, env=self._environment)


def _find_licence(source: str) -> str:
    name = source.rstrip("-.0123456789")
    if name not in _LICENCES:
        sys.exit(f"Debian's Python needs a library of {source}; add its licence to _LICENCES in {__file__}")
    return _LICENCES[name]
