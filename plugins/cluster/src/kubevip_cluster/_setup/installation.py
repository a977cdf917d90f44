"""The files that `init` and `join` write on this machine, and that `leave` removes."""

from __future__ import annotations

import os
import shutil
import subprocess
import sys
from contextlib import contextmanager, suppress
from pathlib import Path
from tempfile import TemporaryDirectory
from typing import TYPE_CHECKING

from attrs import frozen

from kubevip import save_file
from kubevip.cli import Options, options_from, read_machine
from kubevip.errors import KubevipError
from kubevip_cluster._channel.tls import CA_FILE, CERTIFICATE_FILE
from kubevip_cluster._config import ROLE_NAME
from kubevip_cluster._versions.store import STATE_NAME, Store
from kubevip_cluster._versions.version import COPIES
from kubevip_keeper.tls import AUTOMATIC_DIRECTORY
from kubevip_keeper.x509 import read_certificates

if TYPE_CHECKING:
    import argparse
    from collections.abc import Generator

    from kubevip_cluster._versions.version import Version

PKI_NAME = "pki"
CA_KEY_NAME = "cluster.key"

#: The entries of the state directory that tie a machine to one cluster.
_CLUSTER_STATE = ("raft", STATE_NAME, "last-good-*.yaml", "drained", "drained-backends.json", AUTOMATIC_DIRECTORY)


class SetupError(KubevipError):
    """A command refuses to change this machine, or could not finish."""


@frozen(kw_only=True)
class Authority:
    """The cluster's CA, as PEM."""

    certificate: str
    key: str


@frozen
class Installation:
    """The directories of one daemon. All methods block, and may raise `OSError`."""

    options: Options

    @classmethod
    def of(cls, parsed: argparse.Namespace) -> Installation:
        """Return the installation that a command line names."""
        return cls(options_from(vars(parsed), os.environ))

    @property
    def node(self) -> str:
        """The node name, as the daemon determines it."""
        return self.options.node or read_machine().host_name.lower()

    @property
    def config_file(self) -> Path:
        """The absolute path of the configuration file."""
        return Path(os.path.abspath(self.options.config or ""))

    @property
    def directory(self) -> Path:
        """The directory of the configuration file."""
        return self.config_file.parent

    def is_member(self) -> bool:
        """Return whether `init` or `join` has completed here."""
        return self.config_file.exists() and (self.directory / ROLE_NAME).exists()

    def read_role(self) -> str:
        """Return "first", "new", "member" or "witness"."""
        return (self.directory / ROLE_NAME).read_text(errors="replace").strip()

    def read_ca_certificate(self) -> str:
        """Return the certificate of the cluster's CA."""
        return (self.directory / PKI_NAME / CA_FILE).read_text(errors="replace")

    def with_certified_name(self) -> Installation:
        """Return a member's installation with the node name in its certificate. The host name may have changed.

        :raises SetupError: when the command line has another name.
        """
        pem = (self.directory / PKI_NAME / CERTIFICATE_FILE).read_text(errors="replace")
        names = [name for certificate in read_certificates(pem) for name in certificate.exact_names]
        if not names or self.node in names:
            return self
        if self.options.node:
            raise SetupError(f"this machine is the member {names[0]}: to rename it, run `kubevip leave` first")
        return Installation(self.options._replace(node=names[0]))

    def check_unused(self) -> None:
        """Check that `install` would overwrite nothing, except what an interrupted run has left.

        :raises SetupError: otherwise.
        """
        if os.path.lexists(self.config_file):
            raise SetupError(f"{self.config_file} exists: move it away, and later pass it to `kubevip apply`")
        if self._marker.exists():
            return
        for path in (*self._list_identity(), self.options.state_dir / "raft"):
            if path.is_file() or (path.is_dir() and any(path.iterdir())):
                raise SetupError(f"{path} is left from another cluster: move it away")

    @contextmanager
    def stage(self, version: Version, role: str, authority: Authority | None) -> Generator[Installation]:
        """Yield a complete installation in a temporary directory, on which the checks can run.

        :param authority: with None, a new CA is made.
        :raises SetupError: when the certificate cannot be made.
        """
        with TemporaryDirectory(prefix="kubevip-") as temporary:
            root = Path(temporary)
            config = root / "config" / self.config_file.name
            staged = Installation(self.options._replace(config=config, node=self.node, state_dir=root / "state"))
            Store(config, staged.options.state_dir).install(version)
            for record in (staged.options.state_dir / STATE_NAME).iterdir():  # `install` writes its own
                _remove(record)
            staged._make_keys(root / "keys", authority)
            save_file(staged.directory / ROLE_NAME, f"{role}\n".encode())
            for path in self.directory.glob("*"):  # the configuration may name a script that each machine has there
                with suppress(FileExistsError):
                    (staged.directory / path.name).symlink_to(path)
            yield staged

    def install(self, staged: Installation, version: Version) -> None:
        """Take the certificates, the role and the state from `staged`, and install the version.

        The configuration file comes last, so a machine that counts as a member has everything, also after a crash.
        """
        self.options.state_dir.mkdir(mode=0o700, parents=True, exist_ok=True)
        self.directory.mkdir(mode=0o755, parents=True, exist_ok=True)
        save_file(self._marker, b"")
        (self.directory / PKI_NAME).mkdir(mode=0o700, exist_ok=True)
        for path in (*(staged.directory / PKI_NAME).iterdir(), *staged._list_identity()):
            if path.is_file():
                save_file(self.directory / path.relative_to(staged.directory), path.read_bytes())
        state = self.options.state_dir / STATE_NAME
        _remove(state)
        state.mkdir(mode=0o700)
        for path in (staged.options.state_dir / STATE_NAME).iterdir():
            save_file(state / path.name, path.read_bytes())
        Store(self.config_file, self.options.state_dir).install(version)
        self._marker.unlink()

    def give_to(self, user: str) -> None:
        """Make `user` the owner of the files, for a daemon that does not run as root."""
        for top in (self.directory, self.options.state_dir):
            for path in (top, *top.rglob("*")):
                if not path.is_symlink():
                    shutil.chown(path, user)

    def uninstall(self) -> Path:
        """Remove the keys, the applied files and the state. Rename the configuration, and return its new path."""
        kept = self.config_file.with_name(f"{self.config_file.name}.old")
        save_file(self._marker, b"")
        Store(self.config_file, self.options.state_dir).remove_files()
        for pattern in _CLUSTER_STATE:
            for path in self.options.state_dir.glob(pattern):
                _remove(path)
        for name in (PKI_NAME, CA_KEY_NAME, COPIES):  # before the node stops counting as a member, in case of a crash
            _remove(self.directory / name)
        self.config_file.replace(kept)
        for path in (self.directory / ROLE_NAME, self._marker):
            _remove(path)
        return kept

    def run_command(self, *words: str) -> str:
        """Run a command of another plugin, and return its output.

        :raises SetupError: when it fails.
        """
        command = [sys.executable, "-P", "-m", "kubevip", *words, "--state-dir", str(self.options.state_dir)]
        done = subprocess.run(command, stdin=subprocess.DEVNULL, capture_output=True, text=True, check=False)
        if done.returncode:
            raise SetupError((done.stderr or done.stdout).strip().removeprefix("kubevip: "))
        return done.stdout

    @property
    def _marker(self) -> Path:
        """A file that exists while the installation is incomplete."""
        return self.directory / f".{self.config_file.name}.incomplete"

    def _list_identity(self) -> list[Path]:
        return [self.directory / name for name in (PKI_NAME, CA_KEY_NAME, ROLE_NAME)]

    def _make_keys(self, keys: Path, authority: Authority | None) -> None:
        """Let `kubevip raft keys` make this node's certificate in the directory `keys`, and move the results here."""
        ca = keys / "_ca"
        if authority is None:
            self.run_command("raft", "keys", "init", f"--members={self.node}", "--out", str(keys))
        else:
            ca.mkdir(parents=True)
            save_file(ca / CA_FILE, authority.certificate.encode())
            save_file(ca / "ca.key", authority.key.encode())
            self.run_command("raft", "keys", "add", self.node, "--out", str(keys))
        (keys / self.node).rename(self.directory / PKI_NAME)
        (ca / "ca.key").rename(self.directory / CA_KEY_NAME)


def _remove(path: Path) -> None:
    if path.is_dir() and not path.is_symlink():
        shutil.rmtree(path)
    else:
        path.unlink(missing_ok=True)
