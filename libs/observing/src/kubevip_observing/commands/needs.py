"""Analyzes a user's command and its shell script to find the files, privileges and raw sockets that it needs.

The analysis is a heuristic. It covers typical health checks and notify scripts, so that `kubevip check` can predict
failures. If it misses a problem, the error at run time suggests the same fix.

A command's "words" are its program and arguments. An `Obstacle` is one reason why the command would fail in the sandbox
of kubevip's systemd unit.
"""

from __future__ import annotations

import os
import re
import shlex
import shutil
import stat
from contextlib import suppress
from pathlib import Path
from typing import TYPE_CHECKING, NamedTuple

from kubevip_netfilter.unit import Obstacle
from kubevip_observing.commands.programs import PATH, find_script

if TYPE_CHECKING:
    from collections.abc import Iterator, Mapping, Sequence

    from kubevip_netfilter.unit import Unit

REMEDY = "add `privileged: true` to its section"
SCRIPT_BYTES = 65536  # only this much of a script is read

_SHELL = re.compile(r"(ba|da|a|k|z)?sh")
_SHEBANG_OF_SHELL = re.compile(rf"#!.*\b{_SHELL.pattern}\b")
_PING = re.compile(r"\b(ping[46]?|fping6?|arping)\b")
_ASSIGNMENT = re.compile(r"([A-Za-z_]\w*)=(.*)")
_VARIABLE = re.compile(r"\$\{?([A-Za-z_]\w*)\}?")
#: Shell words that can precede a command name.
_KEYWORDS = ("if", "elif", "then", "else", "while", "until", "do", "!", "{")
_PREFIXES = (*_KEYWORDS, "exec", "command", "env", "export", "nohup", "nice", "time", "timeout")
_WRITERS = ("tee", "touch", "mkdir", "rm", "truncate")
#: Programs that need capabilities, each with the arguments that make it need them. An empty tuple means always.
_PRIVILEGED: Mapping[str, Sequence[str]] = {
    **dict.fromkeys(("sudo", "su", "runuser", "chown", "mount", "umount", "modprobe", "drbdadm"), ()),
    **dict.fromkeys(("mail", "mailx", "sendmail", "mutt"), ()),  # the mail server changes its user
    # A configuration test opens another user's log files.
    **dict.fromkeys(("nginx", "apachectl", "apache2ctl", "httpd"), ()),
    **dict.fromkeys(("iptables", "ip6tables", "nft", "ipset", "ipvsadm", "conntrack", "conntrackd", "wg-quick"), ()),
    **dict.fromkeys(("killall", "pkill"), ()),  # for the processes of other users
    "ip": ("add", "del", "delete", "replace", "change", "set", "flush"),
    "sysctl": ("-w", "-p"),
}


class _SimpleCommand(NamedTuple):
    """A simple shell command: its arguments, and the files to which it redirects output."""

    words: Sequence[str]
    outputs: Sequence[str] = ()


def sends_pings(program: str, words: Sequence[str]) -> bool:
    """Return whether a command or its script mentions ping, which needs a raw socket. Reads files."""
    return any(_PING.search(text) for text in (*words, _read_script(find_script(program, words) or Path(program))))


def find_obstacles(words: Sequence[str], environment: Mapping[str, str], unit: Unit | None) -> Iterator[Obstacle]:
    """Yield the reasons why a command would fail without privileges. Reads files.

    :param unit: the daemon's systemd unit, or None if it has none.
    """
    for simple in _list_commands(words, environment):
        name = Path(simple.words[0]).name if simple.words else ""
        arguments = simple.words[1:]
        program = shutil.which(simple.words[0], path=environment.get("PATH", PATH)) if simple.words else None
        is_known = name in _PRIVILEGED and (not _PRIVILEGED[name] or {*arguments} & {*_PRIVILEGED[name]})
        # A setuid program does not work without privileges either, except ping, which keeps CAP_NET_RAW.
        if is_known or (program and os.stat(program).st_mode & stat.S_ISUID and not _PING.fullmatch(name)):
            yield Obstacle(f"{name} needs privileges")
        if unit is not None:
            written = (*simple.outputs, *(arguments if name in _WRITERS else ()))
            obstacles = [unit.refuses_writing(Path(it)) for it in written if it.startswith("/")]
            read = (it for it in (program or "", *simple.words) if it.startswith("/") and it not in written)
            obstacles += [unit.refuses_reading(Path(it), with_capabilities=False) for it in read if os.path.exists(it)]
            yield from filter(None, obstacles)


def _list_commands(words: Sequence[str], environment: Mapping[str, str]) -> Iterator[_SimpleCommand]:
    """Yield the command itself, and then the commands in its shell script."""
    yield from _strip_prefixes([*words], [], dict(environment))
    program = shutil.which(words[0], path=environment.get("PATH", PATH)) or words[0]
    if not _SHELL.fullmatch(Path(program).name):
        text = _read_script(Path(program))
        text = text if _SHEBANG_OF_SHELL.match(text) else ""
    elif script := find_script(program, words):  # such as `sh script.sh`
        text = _read_script(script)
    else:  # such as `sh -c "commands"`
        text = next((word for word in words[1:] if not word.startswith("-")), "")
    yield from _parse(text, dict(environment))


def _read_script(path: Path) -> str:
    with suppress(OSError):
        if path.is_file():
            with path.open("rb") as file:
                data = file.read(SCRIPT_BYTES)
            return "" if b"\0" in data else data.decode(errors="replace")
    return ""


def _parse(script: str, variables: dict[str, str]) -> Iterator[_SimpleCommand]:
    """Yield the commands of a shell script line by line, expanding variables that have literal values."""
    for line in script.replace("\\\n", " ").splitlines():
        lexer = shlex.shlex(line.replace("`", ";"), posix=True, punctuation_chars=True)
        lexer.whitespace_split = True
        words = list[str]()
        outputs = list[str]()
        previous_token = ""
        with suppress(ValueError):  # a quoted string that continues on the next line
            for token in (*lexer, ";"):
                word = _VARIABLE.sub(lambda found: variables.get(found[1], found[0]), token)
                if token and not token.strip("();|&"):  # a separator, which ends a command
                    yield from _strip_prefixes(words, outputs, variables)
                    words = []
                    outputs = []
                elif token.strip("<>&|"):  # not a redirection operator
                    if previous_token.strip("&|") in (">", ">>"):
                        outputs.append(word)
                    else:
                        words.append(word)
                previous_token = token


def _strip_prefixes(words: list[str], outputs: list[str], variables: dict[str, str]) -> Iterator[_SimpleCommand]:
    """Yield a command without its leading keywords and assignments. Record the assignments in `variables`."""
    while words and ((assigned := _ASSIGNMENT.fullmatch(words[0])) or words[0] in _PREFIXES or words[0][:1].isdigit()):
        if assigned:
            variables[assigned[1]] = assigned[2]
        del words[0]
    if words or outputs:
        yield _SimpleCommand(words, outputs)
