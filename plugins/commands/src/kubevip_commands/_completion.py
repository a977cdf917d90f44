"""`kubevip completion SHELL` prints a script that completes commands and options in bash, zsh or fish.

The script contains all commands and options, including those of the installed plugins, so pressing Tab does not start
Python. For other words, such as file names, the shell uses its default completion.
"""

from __future__ import annotations

import shlex
from typing import TYPE_CHECKING

if TYPE_CHECKING:
    from collections.abc import Callable, Iterable, Iterator, Mapping, Sequence

    from kubevip_commands._grammar import Syntax


def _paths(grammar: Iterable[Syntax]) -> list[str]:
    """Return every command as a user types it, such as "kubevip raft keys".

    `kubevip help` is omitted, so that the script completes the name of any command after `help`.
    """
    return [" ".join(syntax.path) for syntax in grammar if syntax.path[1:] != ("help",)]


def _values(syntax: Syntax) -> Iterator[tuple[Sequence[str], Sequence[str]]]:
    """For each option that takes a value, yield the option's names and its choices. The choices may be empty."""
    return ((option.names, option.choices) for option in syntax.options if option.value)


def bash(grammar: Sequence[Syntax]) -> str:
    """Return the script for bash."""
    lines = [
        "_kubevip() {",
        "    local at=kubevip i words= options=",
        "    local word=${COMP_WORDS[COMP_CWORD]} before=${COMP_WORDS[COMP_CWORD - 1]}",
        "    for ((i = 1; i < COMP_CWORD; i++)); do",
        '        case "$at ${COMP_WORDS[i]}" in',
        f'        {"|".join(map(shlex.quote, _paths(grammar)[1:]))}) at+=" ${{COMP_WORDS[i]}}" ;;',
        "        esac",
        "    done",
        '    case "$at $before" in',
    ]
    for syntax in grammar:
        for names, choices in _values(syntax):
            patterns = "|".join(shlex.quote(" ".join((*syntax.path, name))) for name in names)
            lines.append(f"    {patterns}) words={shlex.quote(' '.join(choices))} ;;")
    lines += ["    *)", '        case "$at" in']
    for syntax in grammar:
        words = [*syntax.commands, *(choice for it in syntax.arguments if not it.names for choice in it.choices)]
        options = " ".join(name for option in syntax.options for name in option.names if name.startswith("--"))
        command = shlex.quote(" ".join(syntax.path))
        lines.append(f"        {command}) words={shlex.quote(' '.join(words))} options={shlex.quote(options)} ;;")
    lines += [
        "        esac ;;",
        "    esac",
        "    [[ $word = -* ]] && words=$options",
        '    mapfile -t COMPREPLY < <(compgen -W "$words" -- "$word")',
        "}",
        "complete -o default -F _kubevip kubevip",
    ]
    return "\n".join(lines)


def zsh(grammar: Sequence[Syntax]) -> str:
    """Return the script for zsh. It works both when sourced and when saved as `_kubevip` in the `fpath`."""
    lines = [
        "#compdef kubevip",
        "_kubevip() {",
        "    local at=kubevip i",
        "    local -a commands options",
        "    for ((i = 2; i < CURRENT; i++)); do",
        '        case "$at ${words[i]}" in',
        f'        ({"|".join(map(shlex.quote, _paths(grammar)[1:]))}) at+=" ${{words[i]}}" ;;',
        "        esac",
        "    done",
        '    case "$at ${words[CURRENT - 1]}" in',
    ]
    for syntax in grammar:
        for names, choices in _values(syntax):
            patterns = "|".join(shlex.quote(" ".join((*syntax.path, name))) for name in names)
            act = f"compadd -- {shlex.join(choices)}" if choices else "_files"
            lines.append(f"    ({patterns}) {act}; return ;;")
    lines += ["    esac", '    case "$at" in']
    for syntax in grammar:
        commands = syntax.commands | {c: "" for it in syntax.arguments if not it.names for c in it.choices}
        options = {name: it.summary for it in syntax.options for name in it.names if name.startswith("--")}
        lines.append(f"    ({shlex.quote(' '.join(syntax.path))})")
        lines += [f"        commands=({_described(commands)})", f"        options=({_described(options)}) ;;"]
    lines += [
        "    esac",
        "    if [[ $PREFIX = -* ]]; then _describe option options; else _describe command commands || _files; fi",
        "}",
        "if [[ $funcstack[1] = _kubevip ]]; then _kubevip; else compdef _kubevip kubevip; fi",
    ]
    return "\n".join(lines)


def _described(words: Mapping[str, str]) -> str:
    return " ".join(shlex.quote(f"{word}:{summary}" if summary else word) for word, summary in words.items())


def fish(grammar: Sequence[Syntax]) -> str:
    """Return the script for fish."""
    lines = [
        "function __kubevip_at",
        "    set -l at kubevip",
        "    for word in (commandline -opc)[2..]",
        f'        contains -- "$at $word" {shlex.join(_paths(grammar)[1:])}; and set at "$at $word"',
        "    end",
        '    test "$at" = "$argv"',
        "end",
    ]
    for syntax in grammar:
        start = f"complete -c kubevip -n {shlex.quote('__kubevip_at ' + ' '.join(syntax.path))}"
        for command, summary in syntax.commands.items():
            lines.append(f"{start} -f -a {command} -d {shlex.quote(summary)}")
        for argument in syntax.arguments:
            for name in argument.names:
                kind = f"-l {name[2:]}" if name.startswith("--") else f"-s {name[1:]}"
                value = f" -x -a {shlex.quote(' '.join(argument.choices))}" if argument.choices else " -r"
                lines.append(f"{start} {kind}{value if argument.value else ''} -d {shlex.quote(argument.summary)}")
            if argument.choices and not argument.names:
                lines.append(f"{start} -f -a {shlex.quote(' '.join(argument.choices))}")
    return "\n".join(lines)


SHELLS: Mapping[str, Callable[[Sequence[Syntax]], str]] = {"bash": bash, "zsh": zsh, "fish": fish}
