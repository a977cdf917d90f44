"""Reads a configuration file, and converts it into the desired state (`Desired`): what this node should run.

The result carries two digests. One is of the exact text, to detect a change of the file. The other is of the settings
that must be equal on all nodes, to detect a node with a different configuration.
"""

from __future__ import annotations

import hashlib
import os
import stat
from collections.abc import Mapping
from typing import TYPE_CHECKING, cast

from attrs import evolve

from kubevip import Desired, Place, Problem, Severity
from kubevip.errors import ConfigError
from kubevip_source_file._agreement import digest_of_agreement
from kubevip_source_file._formats import read_format, refuse_foreign
from kubevip_source_file._text.text import look_alike, may_have_hints, placeholder
from kubevip_source_file._text.yaml import MAX_FILE_BYTES, read_yaml

if TYPE_CHECKING:
    from collections.abc import Iterator, Sequence
    from pathlib import Path

    from kubevip import Places


#: The values of stat that reveal a change of a file: device, inode, modification time and size. stat follows links.
Identity = tuple[int, int, int, int]


def _identity(status: os.stat_result) -> Identity:
    return status.st_dev, status.st_ino, status.st_mtime_ns, status.st_size


def read_identity(path: Path) -> Identity | None:
    """Return the current `Identity` of the file, or None if the file is missing or inaccessible."""
    try:
        return _identity(os.stat(path))
    except OSError:
        return None


def read_file(path: Path) -> tuple[bytes, Identity]:
    """Return the content of a file and the identity that the file had just before the read.

    :raises ConfigError: when the file is missing, unreadable, or not a regular file.
    """
    try:
        # Use O_NONBLOCK, because opening a FIFO without a writer would block forever.
        with open(path, "rb", buffering=0, opener=lambda name, flags: os.open(name, flags | os.O_NONBLOCK)) as file:
            status = os.fstat(file.fileno())
            if not stat.S_ISREG(status.st_mode):
                raise _refusal(path, "is not a regular file")
            parts: list[bytes] = []
            while sum(map(len, parts)) <= MAX_FILE_BYTES and (part := file.read(MAX_FILE_BYTES + 1)):
                parts.append(part)
    except PermissionError as error:
        raise _refusal(
            path, f"cannot be read: {error.strerror}; run kubevip as root, or let its user read it"
        ) from None
    except OSError as error:
        raise _refusal(path, f"cannot be read: {error.strerror}") from None
    return b"".join(parts), _identity(status)


def digest_of_text(data: bytes) -> str:
    """Return a hash of the file's exact bytes, as eight hexadecimal digits."""
    return hashlib.sha256(data).hexdigest()[:8]


def read_configuration(data: bytes, file: str, environment: Mapping[str, str]) -> tuple[Desired, tuple[Problem, ...]]:
    """Parse the content of a configuration file. Return the desired state and any warnings.

    :param file: the file name to use in messages.
    :raises ConfigError: if the file is invalid. The error has all problems, and the part of the file that is valid.
    """
    refuse_foreign(data, file)
    document = read_yaml(data, file)
    value = document.value
    if value is None:
        raise ConfigError([Problem(place=Place(file=file), message="is empty")])
    if not isinstance(value, Mapping):
        raise ConfigError([document.places.problem("expected a mapping of keys at the top level")])
    mapping = cast("Mapping[str, object]", value)
    hints = tuple(_hints(mapping, document.places, ())) if may_have_hints(data) else ()
    try:
        desired, warnings = read_format(mapping, document.places, environment)
    except ConfigError as error:
        problems = [_explained(problem, hints) for problem in error.problems]
        if error.rest is None:
            raise ConfigError(problems) from None
        further = [hint for hint in hints if hint.place not in {problem.place for problem in problems}]
        raise ConfigError(problems, evolve(error.rest, problems=(*problems, *further))) from None
    digest = digest_of_agreement(desired)
    text_digest = digest_of_text(data)
    return evolve(desired, digest=digest, text_digest=text_digest, text=data), (*warnings, *hints)


def _hints(value: object, places: Places, path: tuple[str | int, ...]) -> Iterator[Problem]:
    """Yield a warning for each string with an unfilled template placeholder or a look-alike character.

    If such a string also causes an error, the warning explains the error better than the error's own message.
    """
    if isinstance(value, Mapping):
        for key, inner in cast("Mapping[str, object]", value).items():
            yield from _hints(inner, places, (*path, key))
    elif isinstance(value, list):
        for index, inner in enumerate(cast("list[object]", value)):
            yield from _hints(inner, places, (*path, index))
    elif isinstance(value, str) and (message := placeholder(value) or look_alike(value)):
        yield places.problem(message, *path, severity=Severity.WARNING)


def _explained(problem: Problem, hints: Sequence[Problem]) -> Problem:
    """Replace `problem` with the hint for the same key, if there is one. The severity stays."""
    hint = next((hint for hint in hints if hint.place == problem.place), None)
    return problem if hint is None else evolve(hint, severity=problem.severity)


def _refusal(path: Path, message: str) -> ConfigError:
    return ConfigError([Problem(place=Place(file=str(path)), message=message)])
