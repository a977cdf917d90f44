"""`kubevip help --man` generates the manual page from the `--help` texts. man(7) describes the output format."""

from __future__ import annotations

from typing import TYPE_CHECKING

if TYPE_CHECKING:
    from collections.abc import Iterator, Sequence

    from kubevip_commands._grammar import Argument, Syntax

_DESCRIPTION = """\
kubevip keeps virtual IP addresses up on one of several machines, and balances connections to them. `kubevip run` starts
the daemon, which runs on each machine. Most other commands read a configuration file or talk to that daemon."""

_FILES = {
    "/etc/kubevip/config.yaml": "the configuration, unless --config or KUBEVIP_CONFIG names another file",
    "/etc/kubevip/pki": "the certificates with which the members of a raft cluster authenticate each other",
    "/var/lib/kubevip": "the state directory of the daemon; another instance uses /var/lib/kubevip-INSTANCE",
}

_EXIT = {
    "0": "the command succeeded",
    "1": "the command ran, but found a problem or was rejected",
    "2": "the command line is invalid",
    "69": "the daemon does not respond",
    "77": "the machine does not permit the operation",
    "78": "kubevip rejected the configuration or a plugin",
}


def manual(grammar: Sequence[Syntax], version: str) -> str:
    """Return the manual page as roff source. `grammar` is the result of `read_grammar`."""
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
    """Escape `text`, so that roff prints it literally."""
    escaped = text.replace("\\", "\\e").replace("-", "\\-").replace("`", "\\(ga")
    return "\n".join(f"\\&{line}" if line[:1] in (".", "'") else line for line in escaped.splitlines())
