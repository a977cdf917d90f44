"""Validates the configuration keys of a command. Each function raises `ValueError`."""

from __future__ import annotations

from typing import TYPE_CHECKING

if TYPE_CHECKING:
    from collections.abc import Mapping, Sequence


def check_command(words: Sequence[str]) -> None:
    """Validate a program and its arguments."""
    if any("\0" in word for word in words):
        raise ValueError("a word contains a NUL character")
    if words and not words[0].startswith("/") and (not words[0] or "/" in words[0] or " " in words[0]):
        raise ValueError(
            f"expected a program's name or absolute path first, got {words[0][:80]!r}; write each argument as a word "
            "of its own: [systemctl, start, nginx]"
        )


def check_timeout(seconds: float) -> None:
    """Validate the time limit of a command."""
    if not 0.1 <= seconds <= 3600:
        raise ValueError(f"expected 100ms-1h, got {seconds:g} s")


def check_environment(variables: Mapping[str, str]) -> None:
    """Validate the variables of a command."""
    for name, value in variables.items():
        if not name.isidentifier():  # the name is not shown: it may be "NAME=secret"
            raise ValueError("expected names of variables with letters, digits and _, like {PGUSER: postgres}")
        if "\0" in value:
            raise ValueError(f"the value of {name[:80]} contains a NUL character")
