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
from kubevip_source_k8s._objects.quorum.group import parse_object
from kubevip_source_k8s._objects.quorum.group_file import format_group_file

if TYPE_CHECKING:
    from pathlib import Path

    from kubevip_k8s import JsonObject


class GroupFiles:
    """The group file at `path`, and the files beside it. All methods raise `OSError`.

    `fields` is the content of the group file, and `secret_copy` this node's copy of the Secret.
    """

    def __init__(self, path: Path) -> None:
        self._path = path
        self._key_path = path.with_name("group.key")
        self._copy_path = path.with_name("group-secret.json")
        self._limiter = CapacityLimiter(1)
        self.fields: JsonObject = {}
        self.secret_copy = ""

    @property
    def is_suspended(self) -> bool:
        """Whether the group file tells the election to stay closed."""
        return self.fields.get("suspended") is True

    @property
    def needs_lease(self) -> bool:
        """Whether the group file makes the election depend on a lease."""
        return self.fields.get("needs_lease") is True

    @property
    def is_of_earlier_release(self) -> bool:
        """Whether the group file was last written by a release that does not record the voters on the Secret."""
        return bool(self.fields) and "epoch" not in self.fields

    async def load(self) -> None:
        """Read the files that an earlier process has left."""
        self.fields = parse_object(await to_thread.run_sync(_read_text, self._path, limiter=self._limiter))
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
        """Write the group file and the key where they have changed."""
        fields = {**fields, "ca_key": str(self._key_path)}
        await to_thread.run_sync(self._write, fields, key, limiter=self._limiter)
        self.fields = fields

    async def suspend(self) -> None:
        """Tell the election to stay closed."""
        fields = {**self.fields, "suspended": True}
        await to_thread.run_sync(save_file, self._path, format_group_file(fields), limiter=self._limiter)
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


def _read_text(path: Path) -> str:
    with suppress(FileNotFoundError, UnicodeDecodeError):
        return path.read_text()
    return ""
