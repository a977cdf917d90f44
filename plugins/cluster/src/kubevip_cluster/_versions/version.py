"""A version of the cluster's configuration: the text of the file, and the files that it names. Does no I/O."""

from __future__ import annotations

import base64
import json
import re
from hashlib import sha256
from pathlib import PurePath
from typing import TYPE_CHECKING, NamedTuple

from attrs import field, frozen

from kubevip.errors import KubevipError
from kubevip.status import items, number, part, text
from kubevip_cluster._versions.document import encode_text

if TYPE_CHECKING:
    from collections.abc import Mapping

#: In a version's text, this path stands for the directory of the configuration file, wherever a member has it.
HOME = "/etc/kubevip"
#: On a member with another directory, a user may mean that very path. This spelling keeps it from being replaced.
_LITERAL_HOME = "/etc/./kubevip"
#: The subdirectory for copies of files from elsewhere. The daemon may write only to its configuration's directory.
COPIES = "files"
MAX_BYTES = 16 << 20
#: JSON cannot count exactly beyond this number (RFC 8259, 6).
MAX_NUMBER = 2**53 - 1


class VersionError(KubevipError):
    """A version cannot be read, or cannot be installed."""


class Rank(NamedTuple):
    """Orders versions: all members end with the highest. `time` decides if both halves of a cluster have made one."""

    number: int
    time: float
    digest: str

    @classmethod
    def from_json(cls, fields: Mapping[str, object]) -> Rank:
        """Read the result of `_asdict`."""
        return cls(int(number(fields, "number") or 0), number(fields, "time") or 0.0, text(fields, "digest"))


@frozen(kw_only=True)
class Version:
    """A version. Number 0 is a file that a member had before anything was applied.

    `named` has the files and directories that the text names and that travel with it, and `files` has their contents.
    Both use paths that are relative to the directory of the configuration file.
    """

    number: int = 0
    time: float = 0.0
    author: str = ""
    text: str = field(repr=False)
    named: tuple[str, ...] = ()
    files: Mapping[str, bytes] = field(factory=dict[str, bytes], repr=False)

    def compute_rank(self) -> Rank:
        """Return the rank. Its digest depends only on the text and the files."""
        hashes = {name: sha256(content).hexdigest() for name, content in self.files.items()}
        digest = sha256(json.dumps([self.text, hashes], sort_keys=True).encode()).hexdigest()
        return Rank(self.number, self.time, digest)

    def write_text(self, directory: PurePath, files_directory: PurePath | None = None) -> bytes:
        """Return the configuration file for a member that keeps it in `directory`.

        :param files_directory: where the version's own files are, if they are not installed yet.
        """
        staged = {f"{HOME}/{name}": str(files_directory / name) for name in self.named} if files_directory else {}
        return encode_text(relocate(self.text, {HOME: str(directory), _LITERAL_HOME: HOME}, staged))

    def to_json(self) -> dict[str, object]:
        """Return the version as it is sent and stored."""
        return {
            "number": self.number,
            "time": self.time,
            "author": self.author,
            "text": self.text,
            "named": list(self.named),
            "files": {name: base64.b64encode(content).decode() for name, content in self.files.items()},
        }

    @classmethod
    def from_json(cls, fields: Mapping[str, object]) -> Version:
        """Read the result of `to_json`.

        :raises VersionError: when it is malformed, or a file would lie outside the directory.
        """
        try:
            files = {name: base64.b64decode(str(it), validate=True) for name, it in part(fields, "files").items()}
        except ValueError:
            raise VersionError("the version has a file that is not in Base64") from None
        named = tuple(map(str, items(fields, "named")))
        for name in (*named, *files):
            if "\0" in name or {"", ".", ".."} & set(name.split("/")):
                raise VersionError(f"the version has a file outside the configuration's directory: {name[:200]!r}")
        if not text(fields, "text"):
            raise VersionError("the version has no configuration")
        rank = Rank.from_json(fields)
        if (rank.number, rank.time) != (fields.get("number"), fields.get("time")) or not 0 <= rank.number < MAX_NUMBER:
            raise VersionError("the version has no valid number or time")
        return cls(
            number=rank.number,
            time=rank.time,
            author=text(fields, "author"),
            text=text(fields, "text"),
            named=named,
            files=files,
        )


def make_portable(configuration: str, directory: PurePath) -> str:
    """Return a version's text for the file of a member that keeps it in `directory`. `write_text` reverses this."""
    return relocate(configuration, {HOME: _LITERAL_HOME, str(directory): HOME})


def relocate(configuration: str, trees: Mapping[str, str], exact: Mapping[str, str] | None = None) -> str:
    """Replace paths in a text: those in `trees` with all paths below them, and those in `exact` alone."""
    moves = {**trees, **(exact or {})}
    longest_first = sorted(moves, key=len, reverse=True)
    paths = "|".join(re.escape(path) + ("" if path in trees else r"(?!/[\w.-])") for path in longest_first)
    return re.sub(rf"(?<![\w./-])(?:{paths})(?![\w.-])", lambda found: moves[found[0]], configuration)
