"""Downloads and unpacks Debian packages. It installs nothing, and needs no root.

`make setup` runs this module with the machine's own Python, so it keeps the syntax of Python 3.9.
"""

from __future__ import annotations

import os
import re
import shutil
import subprocess
import sys
import tempfile
from collections.abc import Generator, Iterator
from contextlib import contextmanager
from dataclasses import dataclass
from pathlib import Path

#: The most stable suite of Debian that has the bundled Python, and cffi's module for it. A suite that Debian has
#: released would also need the source of its security updates.
SUITE = "sid"
#: The keys with which Debian signs its suites, and apt's description of Debian. Ubuntu has packages of both, too.
KEYRING = Path("/usr/share/keyrings/debian-archive-keyring.gpg")
TEMPLATE = Path("/usr/share/python-apt/templates/Debian.info")

#: Separate lists, because this machine may have another architecture. The machine's hooks are for its own lists.
_SETTINGS = """\
#clear APT::Update::Pre-Invoke;
#clear APT::Update::Post-Invoke;
#clear APT::Update::Post-Invoke-Success;
#clear APT::Architectures;
APT::Architecture "{architecture}";
APT::Architectures {{ "{architecture}"; }};
APT::Install-Recommends "false";
APT::Update::Error-Mode "any";
APT::Sandbox::User "root";
Acquire::Languages "none";
Debug::NoLocking "true";
Dir::State "{work}";
Dir::State::status "/dev/null";
Dir::Cache "{work}";
"""
#: The machine's proxies apply to the suite. Its sources, its pins and its exceptions from signatures do not.
_SETTINGS_OF_SUITE = """\
#clear APT::Default-Release;
APT::Get::AllowUnauthenticated "false";
Acquire::AllowInsecureRepositories "false";
Acquire::AllowWeakRepositories "false";
Dir::Etc::SourceList "{work}/sources.list";
Dir::Etc::SourceParts "/dev/null";
Dir::Etc::Preferences "/dev/null";
Dir::Etc::PreferencesParts "/dev/null";
"""


@dataclass(frozen=True)
class Package:
    """A package that was unpacked."""

    name: str
    version: str
    source: str
    files: frozenset[Path]


def run(*command: str | Path, env: dict[str, str] | None = None) -> str:
    """Run a command, and return its output. Its errors go to the terminal."""
    return subprocess.run(command, env=env, stdout=subprocess.PIPE, text=True, check=True).stdout


@contextmanager
def make_work_directory(fallback: Path) -> Generator[Path]:
    """Yield a temporary directory in which programs can run. It is in `fallback` if /tmp is mounted `noexec`."""
    parent = Path(tempfile.gettempdir())
    if os.statvfs(parent).f_flag & os.ST_NOEXEC:
        parent = fallback
        parent.mkdir(parents=True, exist_ok=True)
    with tempfile.TemporaryDirectory(dir=parent) as work:
        yield Path(work).resolve()


class Apt:
    """The packages of one architecture. All its files are in the directory `work`."""

    def __init__(self, architecture: str, work: Path) -> None:
        self.architecture = architecture
        self._work = work
        self._apt_get = ("apt-get", "-qq", "--config-file", work / "apt.conf")

    def unpack(self, names: list[str], root: Path, *options: str) -> list[Package]:
        """Unpack packages and their dependencies into `root`."""
        self._provide_lists()
        archives = self._work / root.name
        (archives / "partial").mkdir(parents=True)
        root.mkdir(parents=True, exist_ok=True)
        run(*self._apt_get, f"-oDir::Cache::archives={archives}", *options, "--download-only", "install", *names)
        return [_unpack_file(it, root) for it in sorted(archives.glob("*.deb"))]

    def _provide_lists(self) -> None:
        if not self._work.exists():
            (self._work / "lists/partial").mkdir(parents=True)
            (self._work / "archives/partial").mkdir(parents=True)
            self._download_lists()

    def _download_lists(self) -> None:
        raise NotImplementedError

    def _try_update(self, settings: str) -> bool:
        (self._work / "apt.conf").write_text(settings.format(architecture=self.architecture, work=self._work))
        return subprocess.call((*self._apt_get, "update")) == 0


class MachineApt(Apt):
    """This machine's own sources. They provide what a build needs, and nothing that is bundled."""

    def __init__(self, work: Path) -> None:
        super().__init__(run("dpkg", "--print-architecture").strip(), work)

    def provide_program(self, program: str, package: str) -> dict[str, str]:
        """Return an environment that has `program` in its PATH, after unpacking `package` if the machine lacks it."""
        if shutil.which(program):
            return dict(os.environ)
        root = self._work / "programs" / program
        self.unpack([package], root, "-oDir::State::status=/var/lib/dpkg/status")  # only the missing dependencies
        return os.environ | {
            "PATH": f"{root}/usr/bin:{os.environ['PATH']}",
            "LD_LIBRARY_PATH": ":".join(map(str, find_library_directories(root))),
            "RPM_CONFIGDIR": f"{root}/usr/lib/rpm",
        }

    def provide_file(self, file: Path, package: str) -> Path:
        """Return `file`, or its copy from `package` if the machine lacks it."""
        if file.exists():
            return file
        root = self._work / "programs" / package
        if not root.exists():
            self.unpack([package], root)
        return root / file.relative_to("/")

    def list_debian_mirrors(self) -> list[str]:
        """Return the URIs of the sources that are mirrors of Debian. Ubuntu has none."""
        self._provide_lists()  # the machine's own lists may have been deleted
        query = ("indextargets", "--format", "$(REPO_URI)", "Created-By: Packages", "Label: Debian")
        return run(*self._apt_get, *query).split()

    def _download_lists(self) -> None:
        if not self._try_update(_SETTINGS):
            print("The build continues without the apt sources that have failed.", file=sys.stderr)


class SuiteApt(Apt):
    """One suite of Debian, with verified signatures. DEBIAN_SUITE, DEBIAN_MIRROR and DEBIAN_KEYRING can be set."""

    def __init__(self, architecture: str, work: Path, machine: MachineApt) -> None:
        super().__init__(architecture, work)
        self._machine = machine

    def _download_lists(self) -> None:
        suite = os.getenv("DEBIAN_SUITE") or SUITE
        keyring = self._find_keyring()
        for number, mirror in enumerate(self._list_mirrors()):
            if number:
                print(f"This machine's mirror has failed, so the build tries {mirror}.", file=sys.stderr)
            options = f"signed-by={keyring} target=Packages"
            if re.search(r"/\d{8}T\d{6}Z/?$", mirror):  # the lists of a dated snapshot expire a week after that date
                options += " check-valid-until=no"
            (self._work / "sources.list").write_text(f"deb [{options}] {mirror} {suite} main\n")
            if self._try_update(_SETTINGS + _SETTINGS_OF_SUITE):
                return
        sys.exit(
            f"apt cannot download and verify Debian's {suite} for {self.architecture}, for the reason above; "
            "try again, or name another mirror in DEBIAN_MIRROR. "
            "If a key is missing, name a newer debian-archive-keyring.gpg in DEBIAN_KEYRING."
        )

    def _find_keyring(self) -> Path:
        chosen = os.getenv("DEBIAN_KEYRING")
        if not chosen:
            return self._machine.provide_file(KEYRING, "debian-archive-keyring")
        copy = self._work / f"keyring{Path(chosen).suffix}"  # apt needs an absolute path without spaces
        try:
            return Path(shutil.copy(chosen, copy))
        except OSError as error:
            sys.exit(f"DEBIAN_KEYRING: cannot read {chosen}: {error.strerror}")

    def _list_mirrors(self) -> Iterator[str]:
        """Yield the mirrors to try. The machine's own may have only one release, so the public one follows."""
        if chosen := os.getenv("DEBIAN_MIRROR"):
            yield chosen
            return
        yield from self._machine.list_debian_mirrors()[:1]
        template = self._machine.provide_file(TEMPLATE, "python-apt-common").read_text()
        yield from re.findall(r"^BaseURI: (\S+/debian)/?$", template, re.MULTILINE)[:1]


def find_library_directories(root: Path) -> list[Path]:
    """Return the directories of shared libraries below `root`."""
    return [*root.glob("lib/*-linux-gnu*"), *root.glob("usr/lib/*-linux-gnu*")]


def _unpack_file(file: Path, root: Path) -> Package:
    fields = run("dpkg-deb", "--show", "--showformat=${Package}\n${Version}\n${Source}", file)
    name, version, source = fields.split("\n")
    files = run("dpkg-deb", "--vextract", file, root).splitlines()
    return Package(name, version, source.partition(" ")[0] or name, frozenset(root / it for it in files))
