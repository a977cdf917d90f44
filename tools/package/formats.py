"""Wraps the finished directory as .deb, .rpm and .tar.gz."""

import gzip
import hashlib
import os
import shutil
from datetime import UTC, datetime
from email.utils import format_datetime
from pathlib import Path
from string import Template

from project import ROOT, URL, VERSION

from package.debian import run
from package.runtime import SITE, Runtime

FILES = Path(__file__).with_name("files")
MAINTAINER = f"{os.getenv('DEBFULLNAME', 'the kubevip authors')} <{os.getenv('DEBEMAIL', 'nobody@kubevip.invalid')}>"
#: gzip's level, from 1 (fast) to 9 (small).
COMPRESSION = os.getenv("COMPRESSION", "6")

_EPOCH = os.getenv("SOURCE_DATE_EPOCH")
_BUILD_TIME = datetime.fromtimestamp(int(_EPOCH), UTC) if _EPOCH else datetime.now(UTC)
#: Part of each package's version. A later build may have a security fix, so apt and rpm have to see it as an upgrade.
_BUILD_NUMBER = f"{_BUILD_TIME:%Y%m%d%H%M%S}"

_RPM_ARCHITECTURES = {"amd64": "x86_64", "arm64": "aarch64", "armhf": "armv7hl"}
_SUMMARY = "virtual IP addresses and load balancing"
_DESCRIPTION = (
    "kubevip keeps an IP address on one of several machines, and moves it when",
    "that machine fails. The machines elect the holder by raft, VRRP or etcd, and",
    "announce the address by ARP, NDP or BGP. It balances TCP, UDP and HTTP.",
)
_COMMAND = "from kubevip_keeper.__main__ import main\nraise SystemExit(main())\n"
_THIRD_PARTIES = f"""
The directory of this program also has Python and C libraries, whose licences
are in licenses/. Each Python library has its licence in
{SITE}/NAME.dist-info.
"""


def write_shared_files(native: Runtime, share: Path) -> None:
    """Write the manual page, the completions and the examples, as they belong below /usr/share."""
    printed = {
        "man/man8/kubevip.8.gz": "help --man",
        "bash-completion/completions/kubevip": "completion bash",
        "zsh/vendor-completions/_kubevip": "completion zsh",
        "fish/vendor_completions.d/kubevip.fish": "completion fish",
        "doc/kubevip/examples/config.yaml": "sample config --native",
        "doc/kubevip/examples/kubevip.schema.json": "sample schema",
    }
    for path, arguments in printed.items():
        _write(share / path, run(native.directory / "bin/python", "-I", "-B", "-m", "kubevip", *arguments.split()))
    for name in ("prometheus-rules.yaml", "grafana-dashboard.json"):
        _write(share / "doc/kubevip/examples" / name, (ROOT / "examples" / name).read_text())
    _write(share / "doc/kubevip/NEWS.gz", (ROOT / "CHANGELOG.md").read_text())
    _write(share / "doc/kubevip/copyright", (ROOT / "LICENSE").read_text() + _THIRD_PARTIES)


class Formats:
    """Writes the packages of one architecture into `out`.

    :param share: the files of `write_shared_files`.
    :param more_extras: the extras that the default package lacks. They are part of each file's name.
    """

    def __init__(self, runtime: Runtime, share: Path, out: Path, more_extras: list[str]) -> None:
        self._runtime = runtime
        self._share = share
        self._out = out
        self._variant = "+".join([VERSION, *more_extras])
        self._work = runtime.directory.parent
        #: The name of the installed directory. Two builds with different files never share it.
        self._build = f"{VERSION}-{_digest(runtime.directory / 'lib', runtime.directory / 'licenses', share, FILES)}"

    def write_deb(self) -> Path:
        """Write the package for Debian and Ubuntu."""
        root = self._make_root("dpkg", "lib/systemd/system")
        version = f"{VERSION}+{_BUILD_NUMBER}"
        date = format_datetime(_BUILD_TIME)
        changes = f"kubevip ({version}) unstable; urgency=medium\n\n  * See NEWS.gz.\n\n -- {MAINTAINER}  {date}\n"
        _write(root / "usr/share/doc/kubevip/changelog.gz", changes)
        _write(root / "usr/share/lintian/overrides/kubevip", (FILES / "lintian-overrides").read_text())
        files = _list_files(root)
        sums = "".join(f"{hashlib.md5(it.read_bytes()).hexdigest()}  {it.relative_to(root)}\n" for it in files)
        _write(root / "DEBIAN/md5sums", sums)
        for name in ("postinst", "prerm"):
            _write(root / "DEBIAN" / name, self._make_script(f"deb-{name}"), 0o755)
        _write(root / "DEBIAN/postrm", (FILES / "deb-postrm").read_text(), 0o755)
        fields = {
            "Package": "kubevip",
            "Version": version,
            "Architecture": self._runtime.architecture,
            "Maintainer": MAINTAINER,
            "Installed-Size": sum(it.stat().st_size // 1024 + 1 for it in files),
            "Homepage": URL,
            "Section": "net",
            "Priority": "optional",
            "Description": "\n ".join((_SUMMARY, *_DESCRIPTION)),
        }
        _write(root / "DEBIAN/control", "".join(f"{key}: {value}\n" for key, value in fields.items() if value))
        package = self._make_room(f"kubevip_{self._variant}_{self._runtime.architecture}.deb")
        run("dpkg-deb", "--root-owner-group", "-Zgzip", f"-z{COMPRESSION}", "--build", root, package)
        return package

    def write_rpm(self, rpmbuild: dict[str, str]) -> Path:
        """Write the package for RHEL and its relatives.

        :param rpmbuild: an environment that has the program rpmbuild.
        """
        root = self._make_root("rpm", "usr/lib/systemd/system")
        (root / "usr/share/zsh/vendor-completions").rename(root / "usr/share/zsh/site-functions")
        spec = Template((FILES / "kubevip.spec").read_text()).substitute(
            version=VERSION,
            release=_BUILD_NUMBER,
            url=f"URL: {URL}" if URL else "",
            maintainer=MAINTAINER,
            summary=_SUMMARY,
            description="\n".join(_DESCRIPTION),
            compression=COMPRESSION,
            posttrans=self._make_script("rpm-posttrans").replace("%", "%%"),
            preun=self._make_script("rpm-preun").replace("%", "%%"),
        )
        _write(self._work / "kubevip.spec", spec)
        architecture = _RPM_ARCHITECTURES[self._runtime.architecture]
        package = self._make_room(f"kubevip-{self._variant}.{architecture}.rpm")
        macros = {
            "_topdir": self._work,
            "_dbpath": self._work / "rpmdb",
            "_rpmdir": self._work,
            "_rpmfilename": "built.rpm",
            "files_root": root,
        }
        options = [f"--define={name} {value}" for name, value in macros.items()]
        run(
            "rpmbuild",
            "-bb",
            "--quiet",
            f"--target={architecture}-linux",
            *options,
            self._work / "kubevip.spec",
            env=rpmbuild,
        )
        shutil.move(self._work / "built.rpm", package)
        return package

    def write_archive(self) -> Path:
        """Write the archive for any Linux, which is unpacked in /opt."""
        root = self._work / "tar"
        directory = root / "kubevip" / self._build
        self._copy_directory(directory, Path("/opt/kubevip"), "tar")
        shutil.copytree(self._share, directory / "share")
        _write(directory / "share/kubevip.service", _read_unit())
        _write(directory / "share/kubevip.openrc", (FILES / "kubevip.openrc").read_text(), 0o755)
        _write(directory / "share/kubevip.logrotate", (FILES / "kubevip.logrotate").read_text())
        (root / "kubevip/current").symlink_to(self._build)
        package = self._make_room(f"kubevip-{self._variant}-linux-{self._runtime.architecture}.tar.gz")
        options = ("--owner=0", "--group=0", "--numeric-owner", "--sort=name", f"-Igzip -n{COMPRESSION}")
        # `current` comes last, so that it never names an incomplete directory.
        run("tar", "-cf", package, *options, "-C", root, f"kubevip/{self._build}", "kubevip/current")
        return package

    def _make_root(self, installer: str, units: str) -> Path:
        """Return a tree with the files that .deb and .rpm have in common."""
        root = self._work / installer
        self._copy_directory(root / "usr/lib/kubevip/package", Path("/usr/lib/kubevip"), installer)
        shutil.copytree(self._share, root / "usr/share")
        _write(root / "usr/bin/kubevip", (FILES / "kubevip").read_text(), 0o755)
        unit = _read_unit().replace("/opt/kubevip/current/bin/", "/usr/bin/")
        _write(root / units / "kubevip.service", unit.replace("\nWants=", "\nDocumentation=man:kubevip(8)\nWants=", 1))
        (root / "etc/kubevip").mkdir(parents=True)
        return root

    def _copy_directory(self, copy: Path, home: Path, installer: str) -> None:
        """Copy the directory so that it runs below `home`."""
        shutil.copytree(self._runtime.directory, copy, ignore=shutil.ignore_patterns("RECORD"), copy_function=os.link)
        self._runtime.write_interpreter(copy, home / self._build)
        _write(copy / "bin/kubevip", f"#!{home}/{self._build}/bin/python -P\n{_COMMAND}", 0o755)
        for file in (copy / SITE).glob("*.dist-info/INSTALLER"):  # kubevip.errors.how_to_install reads it
            file.unlink()
            file.write_text(f"{installer}\n")

    def _make_script(self, name: str) -> str:
        functions = (FILES / "functions.sh").read_text().replace("@BUILD@", self._build)
        return f"#!/bin/sh\n{functions}\n{(FILES / name).read_text()}"

    def _make_room(self, name: str) -> Path:
        """Remove the packages that differ only in their version or extras, and return the path for the new one."""
        for older in self._out.glob(name.replace(self._variant, "*")):
            older.unlink()
        return self._out / name


def _read_unit() -> str:
    text = (ROOT / "examples/kubevip.service").read_text()
    return text[text.index("[Unit]") :]


def _list_files(directory: Path) -> list[Path]:
    return sorted(it for it in directory.rglob("*") if it.is_file())


def _digest(*directories: Path) -> str:
    digest = hashlib.sha256()
    for directory in directories:
        for file in _list_files(directory):
            if file.name != "RECORD" and file.suffix != ".pyc":
                digest.update(bytes(file.relative_to(directory)) + file.read_bytes())
    return digest.hexdigest()[:8]


def _write(file: Path, text: str, mode: int = 0o644) -> None:
    file.parent.mkdir(parents=True, exist_ok=True)
    data = text.encode()
    if file.suffix == ".gz":
        data = gzip.compress(data, compresslevel=9, mtime=0)  # Debian's policy demands the highest level
    file.write_bytes(data)
    file.chmod(mode)
