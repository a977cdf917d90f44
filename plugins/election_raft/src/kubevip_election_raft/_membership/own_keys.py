"""Finds a member's certificates: in a directory that an operator has filled, or derived from a shared key.

A *shared key* is a private key that all machines of the cluster have, such as that of the Kubernetes CA (the setting
`caKey`). Each machine derives the same CA from it, and issues its own certificate.
"""

from __future__ import annotations

import json
import logging
import os
import sys
from collections.abc import Mapping
from hashlib import sha256
from pathlib import Path
from typing import cast

from anyio import CapacityLimiter, sleep, to_thread
from attrs import frozen

from kubevip import Host
from kubevip.errors import Awaited, ElectionError, Permanent, how_to_install
from kubevip_election_raft._config import RaftConfig
from kubevip_election_raft._membership.discovery import Discovery
from kubevip_election_raft._tls.keyring import Keyring
from kubevip_election_raft._tls.keys import CERTIFICATE_FILE, MADE_BY, KeysError, NoKeysError, WrongKeysError

logger = logging.getLogger("kubevip.raft")

#: The time limit for deriving certificates. An SD card needs several seconds to read a hundred modules.
MAKING_SECONDS = 30

#: The directory, in the state directory, of the keys that a member made itself.
OWN_KEYS = "raft-keys"

#: How often a member checks whether the shared key has changed.
WATCH_SECONDS = 5.0


class AwaitedKeysError(Awaited, ElectionError):
    """There are no keys yet: their directory may be mounted later, or an operator copies them there."""


class RefusedError(Permanent, ElectionError):
    """This member cannot run with this configuration."""


class AnotherKeyError(ElectionError):
    """The shared key has changed, so the member must restart with new certificates."""


@frozen(kw_only=True)
class OwnKeys:
    """A member's keyring, and the cluster that it is valid for. `shared` is the key that it was derived from."""

    keyring: Keyring
    cluster: str
    shared: SharedKey | None = None
    directory: Path | None = None
    """The directory of the certificates. Set only if the configuration lists no members."""


@frozen(kw_only=True)
class SharedKey:
    """A key that all machines of a cluster have: its file, and its SHA-256, which reveals nothing of the key."""

    path: Path
    hex: str

    @classmethod
    def read(cls, path: Path) -> SharedKey:
        """Return the key that is at `path` now. May block.

        :raises OSError: when it cannot be read.
        """
        return cls(path=path, hex=sha256(path.read_bytes()).hexdigest())

    async def watch(self) -> None:
        """Wait until the file has another key; the same one may be written again, as k3s does at each start.

        :raises AnotherKeyError: always, at that time.
        """
        limiter = CapacityLimiter(1)
        while True:
            await sleep(WATCH_SECONDS)
            try:
                now = await to_thread.run_sync(SharedKey.read, self.path, limiter=limiter)
            except OSError:
                continue  # the file is being replaced, or this machine is leaving its cluster
            if now != self:
                raise AnotherKeyError(f"{self.path} has another key now: this member joins the cluster of that key")


def find_keys(config: RaftConfig, host: Host, discovery: Discovery | None) -> OwnKeys:
    """Return this member's certificates; none if plain TCP is allowed or the member is alone. May block.

    :raises AwaitedKeysError: when there are none yet.
    :raises RefusedError: when they cannot be used.
    """
    if discovery is not None:
        directory = config.pki_directory
        if discovery.ca_key is not None:
            return _make_keys(config, discovery.ca_key, host)
        return OwnKeys(
            keyring=_load(config, directory, host.node_name), cluster=cluster_of(config, directory), directory=directory
        )
    if len(config.members) == 1:
        return OwnKeys(keyring=Keyring(host.node_name, None), cluster=config.cluster)
    if config.insecure or host.allow_insecure:
        logger.warning(
            "members use plain TCP, without certificates: any program that connects from a member's address can vote"
        )
        return OwnKeys(keyring=Keyring(host.node_name, None), cluster=config.cluster)
    return OwnKeys(keyring=_load(config, config.pki_directory, host.node_name), cluster=config.cluster)


def explain_missing_certificates(config: RaftConfig, name: str, error: KeysError) -> str:
    """Return why the member has no usable certificates, and how to fix that."""
    if config.is_from_init and isinstance(error, NoKeysError | WrongKeysError):
        return (
            f"{error}; if only the host name has changed, run `kubevip init` again with one of the virtual IPs. "
            "Otherwise restore the keys from this machine's backup, or run `kubevip leave --force` and then "
            "`kubevip join`"
        )
    if isinstance(error, WrongKeysError):
        return f"{error}; copy the whole directory that was made for {name}"
    if not isinstance(error, NoKeysError):
        return str(error)
    nested = config.pki_directory / name
    if os.path.isfile(nested / CERTIFICATE_FILE):  # `scp -r keys/n3 n3:pki` does this if pki exists
        return f"{error}: they are one directory too deep; run `mv {nested}/* {config.pki_directory}/`"
    names = ",".join(member.name for member in config.members) or "NAME,..."
    if config.join is not None:
        return (
            f"{error}: make them anywhere with `kubevip raft keys init --members {names} --out keys` and copy "
            f"keys/{name} there; or set `caKey`, so that each machine makes its own"
        )
    return (
        f"{error}: make them anywhere with `kubevip raft keys init --members {names} --out keys` and copy keys/{name} "
        "there; or start with --insecure (or `insecure: true`) if the network between members is trusted, to use "
        "plain TCP"
    )


def _load(config: RaftConfig, directory: Path, name: str) -> Keyring:
    try:
        return Keyring.load(directory, name)
    except NoKeysError as error:
        raise AwaitedKeysError(explain_missing_certificates(config, name, error)) from error
    except KeysError as error:
        raise RefusedError(explain_missing_certificates(config, name, error)) from error


def _make_keys(config: RaftConfig, shared: Path, host: Host) -> OwnKeys:
    """Return certificates that are derived from the key that all machines of the cluster share.

    The cluster's name includes the derived CA. So state or members left over from another cluster are not mistaken for
    this cluster.
    """
    directory = host.state_dir / OWN_KEYS
    try:
        found = SharedKey.read(shared)
    except FileNotFoundError:
        raise AwaitedKeysError(
            f"{shared}: does not exist yet; it is created when this machine becomes a node of the control plane"
        ) from None
    except OSError as error:
        raise RefusedError(f"{shared}: {error.strerror}") from error
    wanted = {"shared": found.hex, "name": host.node_name}
    if not wanted.items() <= _read_origin(directory).items():
        _run_key_derivation(shared, host.node_name, directory)
    made_by = _read_origin(directory)
    if not wanted.items() <= made_by.items():
        raise ElectionError(f"{shared} was replaced just now")
    keyring = _load(config, directory, host.node_name)
    return OwnKeys(keyring=keyring, cluster=cluster_of(config, directory), shared=found, directory=directory)


def _read_origin(directory: Path) -> Mapping[str, object]:
    """Return the record of the shared key that made the keys in `directory`; nothing for keys that were copied."""
    try:
        made: object = json.loads((directory / MADE_BY).read_text())
    except OSError, ValueError:
        return {}
    return cast("Mapping[str, object]", made) if isinstance(made, dict) else {}


def cluster_of(config: RaftConfig, directory: Path) -> str:
    """Return the cluster's name, followed by the CA's name if the certificates in `directory` are derived."""
    made_by = _read_origin(directory)
    return f"{config.cluster} {made_by['authority']}" if "authority" in made_by else config.cluster


def _run_key_derivation(shared: Path, name: str, directory: Path) -> None:
    """Derive the certificates in a separate process."""
    import subprocess

    command = [sys.executable, "-P", "-m", "kubevip_election_raft._tls.derived_keys", str(shared), name, str(directory)]
    try:
        made = subprocess.run(
            command, stdin=subprocess.DEVNULL, capture_output=True, text=True, timeout=MAKING_SECONDS, check=False
        )
    except (OSError, subprocess.TimeoutExpired) as error:
        raise ElectionError(f"cannot make the keys of this member: {error}") from error
    if made.returncode:
        last = (made.stderr.splitlines() or [f"status {made.returncode}"])[-1]
        if "No module named 'cryptography'" in last:
            raise RefusedError(f"caKey: making keys needs the library cryptography: {how_to_install('keys')}")
        raise RefusedError(f"cannot make keys by {shared}: {last}")
