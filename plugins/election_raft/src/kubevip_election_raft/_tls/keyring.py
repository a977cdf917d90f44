"""The certificates in use. They are reloaded when their files change, unless the new files are unusable."""

from __future__ import annotations

import logging
from hashlib import sha256
from pathlib import Path
from typing import Self

from kubevip_election_raft._tls.channel import Channel, PlainChannel, TlsChannel
from kubevip_election_raft._tls.keys import Keys, KeysError, load_keys, load_removed, stat_signature

logger = logging.getLogger("kubevip.raft.keys")


class Keyring:
    """Creates the channels of a member: TLS with the newest valid certificates, or plain TCP without any.

    `problem` says why the newest files are not in use, and is empty if they are.
    """

    def __init__(self, name: str, keys: Keys | None) -> None:
        """Begin with keys that are loaded already.

        :param keys: of the member called `name`; None for plain channels.
        """
        self._name = name
        self._keys = keys
        # Signatures of the files: of those that were last loaded, and of those that the last `refresh` saw.
        self._in_use = self._seen = () if keys is None else stat_signature(keys.directory)
        self._removed = frozenset[str]() if keys is None else load_removed(keys.directory)
        self.problem = ""

    @classmethod
    def load(cls, directory: Path, name: str) -> Self:
        """Return the keyring of a directory. May block.

        :raises KeysError: when the keys in it cannot be used.
        """
        keyring = cls(name, load_keys(directory, name))
        for warning in keyring.warnings:
            logger.warning("%s", warning)
        return keyring

    @property
    def is_plain(self) -> bool:
        """Whether the channels are plain TCP, without proof of names."""
        return self._keys is None

    @property
    def digest(self) -> str:
        """The SHA-256 of the `ca.crt` and the `tls.crt` in use; "" without certificates."""
        return "" if self._keys is None else sha256((self._keys.trusted + self._keys.certificate).encode()).hexdigest()

    @property
    def warnings(self) -> tuple[str, ...]:
        """Problems that need a remedy."""
        problem = (self.problem,) if self.problem else ()
        return problem if self._keys is None else (*problem, *self._keys.warnings)

    def channel(self, *, is_server: bool) -> Channel:
        """Return a new channel for one side of a connection."""
        if self._keys is None:
            return PlainChannel()
        context = self._keys.server if is_server else self._keys.client
        return TlsChannel(context, is_server=is_server, removed=self._removed)

    def refresh(self) -> bool:
        """Reload changed certificates, and return whether new ones are in use. May block.

        Files that changed since the last call are loaded only at the next call, because they may still be being copied.
        """
        if self._keys is None:
            return False
        self._removed = load_removed(self._keys.directory)
        seen = self._seen
        self._seen = stat_signature(self._keys.directory)
        if self._seen == self._in_use or self._seen != seen:
            return False
        self._in_use = self._seen  # evaluated once, also if they are unusable
        try:
            self._keys = load_keys(self._keys.directory, self._name)
        except KeysError as error:
            self.problem = f"new keys are not used: {error}; `kubevip check` says how to fix that"
            logger.error("%s", self.problem)
            return False
        self.problem = ""
        logger.info("uses new keys from=%s", self._keys.directory)
        return True
