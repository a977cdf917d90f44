"""Reads and writes the history file, which has one JSON object per line, oldest first. Invalid lines are skipped."""

from __future__ import annotations

import json
import os
from typing import TYPE_CHECKING

from kubevip import save_file
from kubevip.status import HistoryRow, read_row, row_to_json

if TYPE_CHECKING:
    from collections.abc import Iterable, Iterator, Sequence
    from pathlib import Path

FILE_NAME = "history.jsonl"

#: The history keeps the newest records that fit both limits. Only records of thousands of groups reach MAX_BYTES.
MAX_RECORDS = 1000
MAX_BYTES = 4 << 20


def read_records(path: Path) -> list[HistoryRow]:
    """Return the newest records in the file, or an empty list if the file is missing. This function blocks.

    :raises OSError: when the file cannot be read.
    """
    try:
        with path.open("rb") as file:
            file.seek(max(0, os.fstat(file.fileno()).st_size - MAX_BYTES))
            lines = file.read(MAX_BYTES).splitlines()
    except FileNotFoundError:
        return []
    return [*_parse(lines)][-MAX_RECORDS:]


def _parse(lines: Iterable[bytes]) -> Iterator[HistoryRow]:
    for line in lines:
        try:
            record = read_row(HistoryRow, json.loads(line))
        except ValueError, RecursionError:  # a power failure or a full disk left an incomplete line
            continue
        if record.kind:
            yield record


def write_json(record: HistoryRow) -> str:
    """Return a record as one line of JSON, without a line feed."""
    return json.dumps(row_to_json(record))


class HistoryFile:
    """Appends records to the history file. Its methods block.

    When the file has grown to twice the size of the history, it is rewritten with only the newest records.
    """

    def __init__(self, path: Path) -> None:
        self.path = path
        self._appended = MAX_RECORDS  # the file's length is unknown, so make the first append trim the file

    def append(self, records: Sequence[HistoryRow]) -> None:
        """Append `records`, and return when they are synced to the disk.

        :raises OSError: when the file cannot be written.
        """
        if self._appended >= MAX_RECORDS or (self.path.exists() and self.path.stat().st_size > 2 * MAX_BYTES):
            save_file(self.path, _encode(read_records(self.path)))
            self._appended = 0
        descriptor = os.open(self.path, os.O_WRONLY | os.O_APPEND | os.O_CREAT | os.O_NOFOLLOW, 0o600)
        length = os.fstat(descriptor).st_size
        try:
            data = memoryview(_encode(records))
            while data:
                data = data[os.write(descriptor, data) :]
            os.fsync(descriptor)
        except OSError:
            os.ftruncate(descriptor, length)  # undo a partial write, or the retry would duplicate records
            raise
        finally:
            os.close(descriptor)
        self._appended += len(records)


def _encode(records: Iterable[HistoryRow]) -> bytes:
    return "".join(f"{write_json(it)}\n" for it in records).encode()
