"""The files of the agent `k8s-group` in the state directory, which let a node start without the API server.

The agent writes the group file (the nodes and the recorded voters), the key that the nodes share, and a copy of the
Secret that the key came from. While the agent runs, the election gets the group file's content in memory.
"""

from __future__ import annotations

from contextlib import suppress
from functools import partial
from typing import TYPE_CHECKING

from anyio import CapacityLimiter, to_thread

from kubevip import save_file
from kubevip_k8s.fields import text
from kubevip_source_k8s._group.rules.group import parse_object
from kubevip_source_k8s._group.rules.group_file import format_group_file

if TYPE_CHECKING:
    from pathlib import Path

    from kubevip_k8s import JsonObject

#: The note of a departure: the group file has its epoch under this name. Releases 0.3.0 and 0.4.0 obey the note too,
#: because they clear the voters and the leases of the record when they find a file without the field `epoch`.
DEPARTURE = "epoch_at_departure"


class GroupFiles:
    """The group file at `path`, and the files beside it. The methods raise `OSError`.

    `fields` is the content of the group file, `key` the shared key, and `secret_copy` this node's copy of the Secret.
    """

    def __init__(self, path: Path) -> None:
        self._path = path
        self._key_path = path.with_name("group.key")
        self._copy_path = path.with_name("group-secret.json")
        self._limiter = CapacityLimiter(1)
        self.fields: JsonObject = {}
        self.key = ""
        self.secret_copy = ""
        self.has_departure = False

    @property
    def is_suspended(self) -> bool:
        """Whether the group file tells the election to stay closed."""
        return self.fields.get("suspended") is True

    @property
    def needs_lease(self) -> bool:
        """Whether the group file makes the election depend on a lease."""
        return self.fields.get("needs_lease") is True

    @property
    def partner(self) -> str:
        """The node whose contact the election accepts instead of a renewal of the lease; "" if there is none."""
        return text(self.fields, "partner")

    @property
    def is_of_earlier_release(self) -> bool:
        """Whether the group file was last written by a release that does not record the voters on the Secret."""
        return bool(self.fields) and "epoch" not in self.fields

    async def load(self) -> None:
        """Read the files that an earlier process has left."""
        fields = parse_object(await to_thread.run_sync(_read_text, self._path, limiter=self._limiter))
        self.has_departure = DEPARTURE in fields
        self.fields = _rename(fields, DEPARTURE, "epoch")
        self.key = await to_thread.run_sync(_read_text, self._key_path, limiter=self._limiter)
        # Release 0.3.0 keeps the election's report there. After a rollback it must not find an outdated one.
        await to_thread.run_sync(
            partial(self._path.with_suffix(".member").unlink, missing_ok=True), limiter=self._limiter
        )
        self.secret_copy = await to_thread.run_sync(_read_text, self._copy_path, limiter=self._limiter)

    async def save_secret_copy(self, copy: str) -> None:
        """Keep a copy of the Secret."""
        await to_thread.run_sync(save_file, self._copy_path, copy.encode(), limiter=self._limiter)
        self.secret_copy = copy

    async def save(self, fields: JsonObject, key: str) -> None:
        """Write the group file and the key where they have changed. This erases the note of a departure."""
        fields = {**fields, "ca_key": str(self._key_path)}
        await to_thread.run_sync(self._write, fields, key, limiter=self._limiter)
        self.fields = fields
        self.key = key
        self.has_departure = False

    async def suspend(self) -> None:
        """Tell the election to stay closed."""
        await self._update({"suspended": True})

    async def end_lease(self) -> None:
        """Let the election give promises without a lease, even if the disk is full: the old file is only stricter."""
        with suppress(OSError):
            await self._update({"needs_lease": False})
        self.fields = {**self.fields, "needs_lease": False}

    async def note_departure(self) -> None:
        """Note that this node has to take its partner's lease out of the record; see `api_lease`."""
        self.has_departure = True
        await self._update({})

    async def _update(self, changes: JsonObject) -> None:
        fields = {**self.fields, **changes}
        content = format_group_file(_rename(fields, "epoch", DEPARTURE) if self.has_departure else fields)
        await to_thread.run_sync(save_file, self._path, content, limiter=self._limiter)
        self.fields = fields

    def _write(self, fields: JsonObject, key: str) -> None:
        """Write both files, in the order that the election needs.

        The first key is written before the file that names it. A later key is written last: the election starts again
        when it sees the key, and has to find in the file which node bootstraps the new cluster.
        """
        files = [(self._key_path, key.encode()), (self._path, format_group_file(fields))]
        if self._key_path.exists():
            files.reverse()
        for path, content in files:
            if not path.exists() or path.read_bytes() != content:
                save_file(path, content)


def _rename(fields: JsonObject, old: str, new: str) -> JsonObject:
    return {new if name == old else name: value for name, value in fields.items()}


def _read_text(path: Path) -> str:
    with suppress(FileNotFoundError, UnicodeDecodeError):
        return path.read_text()
    return ""
