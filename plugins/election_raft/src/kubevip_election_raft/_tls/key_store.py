"""The directory that `kubevip raft keys` maintains: the CA, and for each member a directory to copy to that member.

`_ca/ca.crt` and `_ca/ca.key` sign the certificates; no member needs that key. `_ca/next.crt` and `_ca/next.key` exist
while the CA is being replaced. `NAME/` has the `ca.crt`, `tls.crt` and `tls.key` of the member NAME.

The CA is replaced in three steps, and the operator copies the directories to all members after each step. First the
members trust both CAs. Then the new CA signs their certificates. Finally they trust only the new CA. So all members
trust each other at all times, in whatever order the copies arrive. The files show which step is next.
"""

from __future__ import annotations

import enum
import re
from collections.abc import Sequence
from pathlib import Path

from kubevip import save_file
from kubevip_election_raft._tls.authority import Issued, is_issued_by, issue, new_authority
from kubevip_election_raft._tls.keys import CA_FILE, CA_KEY_FILE, CERTIFICATE_FILE, KEY_FILE, KeysError

#: No node name begins with an underscore.
CA_DIRECTORY = "_ca"

_NEXT_CERTIFICATE = "next.crt"
_NEXT_KEY = "next.key"
_NAME = re.compile(r"[A-Za-z0-9][A-Za-z0-9._-]{0,62}")


class Step(enum.Enum):
    """A step towards a new CA."""

    TRUSTED = 1
    """Both are trusted."""
    SIGNED = 2
    """All certificates are signed by the new one."""
    ALONE = 3
    """The new one alone is trusted; the old one is gone."""


class KeyStore:
    """The CA and the certificates of a cluster, on the machine where they are created."""

    def __init__(self, directory: Path) -> None:
        """Use `directory`. Nothing is read yet.

        :param directory: the parent of the directories of the CA and of the members.
        """
        self.directory = directory
        self.ca_directory = directory / CA_DIRECTORY  # no member needs it

    def create(self, names: Sequence[str]) -> None:
        """Create a CA, and a certificate for each of these members.

        :raises KeysError: when a CA exists already, or a name is invalid or repeated.
        """
        if not names or len(set(names)) < len(names):
            raise KeysError(f"expected names of nodes, each once, got {','.join(names)!r}")
        for name in names:
            _check_name(name)
        if self.ca_directory.exists():
            raise KeysError(f"{self.directory}: there are keys already; `add` makes some for one more member")
        self.directory.mkdir(mode=0o700, parents=True, exist_ok=True)
        self.ca_directory.mkdir(mode=0o700)
        self._write_ca(new_authority(), CA_FILE, CA_KEY_FILE)
        for name in names:
            self.add(name)

    @property
    def members(self) -> tuple[str, ...]:
        """The members that have keys, by name."""
        found = (path.parent.name for path in self.directory.glob(f"*/{CERTIFICATE_FILE}"))
        return tuple(sorted(name for name in found if _NAME.fullmatch(name)))

    def add(self, name: str) -> Path:
        """Create the certificate of one more member, and return its directory.

        :raises KeysError: when the member has a certificate already, or the name is invalid.
        """
        _check_name(name)
        if name in self.members:
            raise KeysError(f"{self.directory / name}: {name} has keys already; `renew {name}` replaces them")
        return self._issue(name, self._signer())

    def renew(self, name: str) -> Path:
        """Replace the keys of a member; return its directory. The old ones are good as long as their CA is trusted.

        :raises KeysError: when it has none.
        """
        if name not in self.members:
            raise KeysError(f"{self.directory / name}: {name} has no keys; `add {name}` makes some")
        return self._issue(name, self._signer())

    def replace_authority(self) -> Step:
        """Do the next step towards a new CA; return which it was.

        :raises KeysError: when there is no CA.
        """
        self._current()
        following = self._next()
        if following is None:
            self._write_ca(new_authority(), _NEXT_CERTIFICATE, _NEXT_KEY)
            self._write_trusted()
            return Step.TRUSTED
        if not self._is_signed_by_next():
            for name in self.members:
                self._issue(name, following)
            return Step.SIGNED
        (self.ca_directory / _NEXT_CERTIFICATE).replace(self.ca_directory / CA_FILE)
        (self.ca_directory / _NEXT_KEY).replace(self.ca_directory / CA_KEY_FILE)
        self._write_trusted()
        return Step.ALONE

    # The CA, and the one after it

    def _current(self) -> Issued:
        """Return the current CA. First finish the last step of a replacement, if that step was interrupted."""
        if not (self.ca_directory / CA_KEY_FILE).exists():
            raise KeysError(
                f"{self.ca_directory / CA_KEY_FILE}: there is none; `init` makes keys, or name their directory: --out. "
                "In a cluster from `kubevip init`, run `renew --ca` on a member whose daemon runs"
            )
        if (self.ca_directory / _NEXT_KEY).exists() and not (self.ca_directory / _NEXT_CERTIFICATE).exists():
            (self.ca_directory / _NEXT_KEY).replace(self.ca_directory / CA_KEY_FILE)  # the last step was interrupted
            self._write_trusted()
        return self._read_ca(CA_FILE, CA_KEY_FILE)

    def _next(self) -> Issued | None:
        """Return the new CA during a replacement, and None at other times."""
        if (self.ca_directory / _NEXT_CERTIFICATE).exists() and (self.ca_directory / _NEXT_KEY).exists():
            return self._read_ca(_NEXT_CERTIFICATE, _NEXT_KEY)
        return None

    def _signer(self) -> Issued:
        """Return the signing CA: the new CA once it has signed all certificates, else the old CA."""
        current = self._current()
        following = self._next()
        return following if following is not None and self._is_signed_by_next() else current

    def _is_signed_by_next(self) -> bool:
        following = self._next()
        return following is not None and all(
            is_issued_by((self.directory / name / CERTIFICATE_FILE).read_bytes(), following.certificate)
            for name in self.members
        )

    def _trusted(self) -> bytes:
        """Return the content of a member's `ca.crt`: the current CA, and the new CA during a replacement."""
        following = self._next()
        return self._current().certificate + (b"" if following is None else following.certificate)

    def _read_ca(self, certificate: str, key: str) -> Issued:
        return Issued(
            certificate=(self.ca_directory / certificate).read_bytes(), key=(self.ca_directory / key).read_bytes()
        )

    def _write_ca(self, authority: Issued, certificate: str, key: str) -> None:
        save_file(self.ca_directory / certificate, authority.certificate)
        save_file(self.ca_directory / key, authority.key)

    # The members

    def _issue(self, name: str, authority: Issued) -> Path:
        directory = self.directory / name
        directory.mkdir(mode=0o700, exist_ok=True)
        issued = issue(authority, name)
        save_file(directory / CA_FILE, self._trusted())
        save_file(directory / KEY_FILE, issued.key)
        save_file(directory / CERTIFICATE_FILE, issued.certificate)
        return directory

    def _write_trusted(self) -> None:
        trusted = self._trusted()
        for name in self.members:
            save_file(self.directory / name / CA_FILE, trusted)


def _check_name(name: str) -> None:
    if not _NAME.fullmatch(name):
        raise KeysError(f"{name[:80]!r} is not a valid node name: 1 to 63 of A-Z, a-z, 0-9, '.', '_' and '-'")
