"""`kubevip help --man`: the manual page, made of the same texts as `--help`; see man(7) for the language."""

from __future__ import annotations

from typing import TYPE_CHECKING

if TYPE_CHECKING:
    from collections.abc import Iterator, Sequence

    from kubevip_commands._grammar import Argument, Syntax

_DESCRIPTION = """\
kubevip keeps virtual IP addresses up on one of several machines, and balances connections to them. One daemon runs on
each machine, `kubevip run`; all other commands look at a file or speak to that daemon."""

_FILES = {
    "/etc/kubevip/config.yaml": "the configuration, where neither --config nor KUBEVIP_CONFIG names another one",
    "/etc/kubevip/pki": "the keys with which members of a raft group speak to each other",
    "/var/lib/kubevip": "the state of the daemon; that of another instance is in /var/lib/kubevip-INSTANCE",
}

_EXIT = {
    "0": "good",
    "1": "it ran, and the result is bad",
    "2": "the command line is wrong",
    "69": "no daemon answers",
    "77": "the machine does not permit it",
    "78": "the configuration or a plugin is refused",
}


def manual(grammar: Sequence[Syntax], version: str) -> str:
    """Return the page; `grammar` is that of the whole command, then of each subcommand."""
    return "\n".join(_page(grammar, version))


def _page(grammar: Sequence[Syntax], version: str) -> Iterator[str]:
    _, *commands = grammar
    yield f'.TH KUBEVIP 8 "" "kubevip {_text(version)}" "System Administration"'
    yield from (".SH NAME", "kubevip \\- virtual IP addresses that always have a holder, and load balancing")
    yield from (".SH SYNOPSIS", ".B kubevip", "COMMAND [OPTION]...")
    yield from (".SH DESCRIPTION", _text(_DESCRIPTION))
    yield ".SH COMMANDS"
    for syntax in commands:
        yield f".SS {_text(' '.join(syntax.path[1:]))}"
        yield _text(syntax.summary)
        for argument in syntax.arguments:
            if "--help" not in argument.names:
                yield from _argument(argument)
    for title, entries in (("FILES", _FILES), ("EXIT STATUS", _EXIT)):
        yield f".SH {title}"
        for name, meaning in entries.items():
            yield from (".TP", f".B {_text(name)}", _text(meaning))


def _argument(argument: Argument) -> Iterator[str]:
    yield ".TP"
    names = ", ".join(f"\\fB{_text(name)}\\fR" for name in argument.names)
    yield " ".join(filter(None, (names, f"\\fI{_text(argument.value)}\\fR" if argument.value else "")))
    yield _text(argument.summary) or "\\&"


def _text(text: str) -> str:
    """Escape text so that roff finds no command in it."""
    escaped = text.replace("\\", "\\e").replace("-", "\\-").replace("`", "\\(ga")
    return "\n".join(f"\\&{line}" if line[:1] in (".", "'") else line for line in escaped.splitlines())
