"""The keys of the check, the observer and the announcer `exec`. A command is a list of words, the program first."""

from __future__ import annotations

from collections.abc import Mapping
from typing import Literal

from attrs import field, frozen

from kubevip import CommandLine, Duration, GroupName, Secret

Words = CommandLine


def _check_command(_: object, __: object, words: Words) -> None:
    if any("\0" in word for word in words):
        raise ValueError("a word contains a NUL character")
    if words and not words[0].startswith("/") and (not words[0] or "/" in words[0] or " " in words[0]):
        raise ValueError(
            f"expected a program's name or absolute path first, got {words[0][:80]!r}; write each argument as a word "
            "of its own: [systemctl, start, nginx]"
        )


def _check_timeout(_: object, __: object, seconds: float) -> None:
    if not 0.1 <= seconds <= 3600:
        raise ValueError(f"expected 100ms-1h, got {seconds:g} s")


def _check_environment(_: object, __: object, variables: Mapping[str, str]) -> None:
    for name, value in variables.items():
        if not name.isidentifier():  # the name is not shown: it may be "NAME=secret"
            raise ValueError("expected names of variables with letters, digits and _, like {PGUSER: postgres}")
        if "\0" in value:
            raise ValueError(f"the value of {name[:80]} contains a NUL character")


@frozen(kw_only=True)
class CheckConfig:
    """A command has to exit with status 0. Its timeout is that of the health check."""

    command: Words = field(validator=_check_command)
    """The program and its arguments."""
    environment: Mapping[str, Secret] = field(factory=dict[str, str], validator=_check_environment, repr=False)
    """Further variables. A command inherits none of kubevip's own."""
    privileged: bool = False
    """Whether the command runs as root's own shell would run it: with capabilities, and outside the unit's sandbox."""

    def __attrs_post_init__(self) -> None:
        if not self.command:
            raise ValueError("command: expected a program and its arguments")

    @property
    def commands(self) -> Mapping[str, Words]:
        """The command, by its key."""
        return {"command": self.command}


@frozen(kw_only=True)
class HookConfig:
    """Commands that run when a group changes here: first the one for the event, then `command`."""

    command: Words = field(default=(), validator=_check_command)
    """Runs for every event."""
    on_started: Words = field(default=(), validator=_check_command)
    """Runs when a group is first seen, and not held here."""
    on_gained: Words = field(default=(), validator=_check_command)
    """Runs when this node has announced a group."""
    on_lost: Words = field(default=(), validator=_check_command)
    """Runs when this node has withdrawn a group."""
    on_unfit: Words = field(default=(), validator=_check_command)
    """Runs when this node can hold no address of a group any more."""
    on_fit: Words = field(default=(), validator=_check_command)
    """Runs when this node can hold a group's addresses again."""
    on_stopped: Words = field(default=(), validator=_check_command)
    """Runs when kubevip stops, or the group has left the configuration."""
    on_master: Words = field(default=(), validator=_check_command)
    """Runs when keepalived's state would become MASTER: this node holds the group."""
    on_backup: Words = field(default=(), validator=_check_command)
    """Runs when that state would become BACKUP: this node could hold the group, and does not."""
    on_fault: Words = field(default=(), validator=_check_command)
    """Runs when that state would become FAULT: this node is unfit, and does not hold the group."""
    arguments: Literal["none", "keepalived", "keepalived-group"] = "none"
    """Call `command` as keepalived calls the `notify` of an instance, or of a sync group."""
    called_as: str = ""
    """The name that `command` then gets; empty: that of the group."""
    groups: tuple[GroupName, ...] = ()
    """The groups of interest; empty: all."""
    timeout: Duration = field(default=Duration(10.0), validator=_check_timeout)
    """How long the next command waits for this one."""
    when_late: Literal["kill", "continue"] = "kill"
    """After `timeout`, kubevip kills a command, or lets it go on beside the next."""
    environment: Mapping[str, Secret] = field(factory=dict[str, str], validator=_check_environment, repr=False)
    """As in `CheckConfig`."""
    privileged: bool = False
    """As in `CheckConfig`."""

    def __attrs_post_init__(self) -> None:
        if not self.commands:
            raise ValueError("expected command, or one of onStarted, onGained, onLost, onUnfit, onFit, onStopped")
        _check_command(None, None, ("true", self.called_as))
        if self.arguments != "none" and not self.command:
            raise ValueError("arguments: also set command, which gets them")

    @property
    def commands(self) -> Mapping[str, Words]:
        """The commands that are set, by their keys."""
        events = ("started", "gained", "lost", "unfit", "fit", "stopped", "master", "backup", "fault")
        found = {f"on{event.title()}": getattr(self, f"on_{event}") for event in events} | {"command": self.command}
        return {key: words for key, words in found.items() if words}


@frozen(kw_only=True)
class AnnouncerConfig:
    """Commands that a group waits for."""

    before: Words = field(default=(), validator=_check_command)
    """A command that has to succeed before the announcers that follow this one begin."""
    after: Words = field(default=(), validator=_check_command)
    """Runs after these announcers have withdrawn or `before` has failed, and at the start to clean up after a crash."""
    timeout: Duration = field(default=Duration(30.0), validator=_check_timeout)
    """How long each command may take before it is killed."""
    reserve: Duration = field(default=Duration(5.0))
    """With raft, how long the next holder waits for `after` at most. It waits as long for a machine that is lost."""
    environment: Mapping[str, Secret] = field(factory=dict[str, str], validator=_check_environment, repr=False)
    """As in `CheckConfig`."""
    privileged: bool = False
    """As in `CheckConfig`."""

    def __attrs_post_init__(self) -> None:
        if not self.commands:
            raise ValueError("expected before, after, or both")
        if self.reserve > 60:
            raise ValueError(f"reserve: expected at most 1m, got {self.reserve:g} s")

    @property
    def commands(self) -> Mapping[str, Words]:
        """The commands that are set, by their keys."""
        return {key: words for key, words in (("before", self.before), ("after", self.after)) if words}
