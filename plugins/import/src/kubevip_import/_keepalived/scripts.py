"""Converts keepalived's scripts for `kubevip import`: tracked scripts become health checks, and notify scripts hooks.

A hook is an entry of type `exec` in the section `observers`, which runs a command when a group of virtual IPs moves. A
`Statement` is one line of keepalived.conf with its block, and a `Section` is a mapping of the YAML output. The `Draft`
is the configuration under construction, which also collects a remark for each changed or lost line.
"""

from __future__ import annotations

import re
import shlex
from typing import TYPE_CHECKING

from kubevip_import._draft import RemarkKind, make_name, without_empty, write_check_timing, write_duration

if TYPE_CHECKING:
    from collections.abc import Collection, Sequence

    from kubevip_import._draft import Draft, Section
    from kubevip_import._statement import Statement

#: Commands that test whether a process runs: by its full name, by part of its name, or by its systemd unit.
_IS_RUNNING = re.compile(
    r"(?:\S*/)?(?:(?:killall (?:-q )?-0|pidof(?: -s| -q)?|pgrep -x) (?P<name>\w[\w-]*)"
    r"|(?:pgrep|pkill -0) (?P<part>\w[\w.-]*)"
    r"|systemctl (?:-q |--quiet )?(?:is-active|status) (?:-q |--quiet )?(?P<unit>haproxy)(?:\.service)?)"
)
_OUTPUT_REDIRECTION = re.compile(r"(?: ?[12&]?> ?(?:/dev/null|&1))+$")
_UNPRIVILEGED_USERS = ("keepalived_script", "nobody")  # they own nothing that a script could need
#: The kernel tells keepalived of a lost link or an ended process, so a busy machine never looks like either. The checks
#: that replace these notifications therefore get enough time to finish on a busy machine.
_TRACKING_TIMEOUT_SECONDS = 10
_LATE = "keepalived ignores a check that is defined below the block that tracks it; to use it, move it up"
_STATES = {
    "notify_master": "onMaster",
    "notify_backup": "onBackup",
    "notify_fault": "onFault",
    "notify_stop": "onStopped",
    "notify": "command",
}


class Scripts:
    """The scripts of a file. `settings` has the lines of `global_defs`."""

    def __init__(self, root: Statement, settings: Statement, draft: Draft) -> None:
        self._blocks = root.take("vrrp_script", "vrrp_track_process")
        self._draft = draft
        self._user = settings.value("script_user")
        self._positions = {block: index for index, block in enumerate(root.children)}
        self._used: set[Statement] = set()
        self._late: set[Statement] = set()  # the blocks that are defined after a block that tracks them

    def convert_checks(
        self, blocks: Sequence[Statement], priority: int, interfaces: Collection[object]
    ) -> tuple[list[Section], int]:
        """Return a group's health checks with their weights, and its base priority.

        They come from blocks such as `track_script { chk_nginx weight -20 }` and `track_interface { eth1 }`.

        :param blocks: the group's instance, or its sync group followed by the instances.
        :param interfaces: the interfaces that the group already depends on.
        """
        all_have_weights = len(blocks) < 3 or blocks[0].last("sync_group_tracking_weight", "global_tracking")
        checks: dict[tuple[str, str], Section] = {}
        for kind in ("track_script", "track_process", "track_interface"):
            for owner, entry in ((block, it) for block in blocks for it in block.entries(kind)):
                # A sync group's own weights apply to all its instances.
                has_weights = all_have_weights or owner is blocks[0]
                if (kind, entry.word(0)) in checks:
                    continue
                found = self._read_tracked(kind, entry, owner, interfaces)
                if found is None:
                    continue
                check, weight = found
                if weight and not has_weights and kind != "track_interface":
                    self._draft.remark(
                        RemarkKind.LEFT_OUT,
                        entry,
                        "keepalived ignores the weighted script of an instance in a sync group",
                    )
                    continue
                if weight and priority == 255:
                    self._draft.remark(RemarkKind.CHANGED, entry, "priority 255 takes no weight, as with keepalived")
                checks[kind, entry.word(0)] = check | ({"weight": weight} if weight and has_weights else {})

        # An entry without a type needs no check in kubevip. It counts as passing, so its weight joins the priority.
        passing = sum(max(it.get("weight", 0), 0) for it in checks.values() if "type" not in it)
        return [it for it in checks.values() if "type" in it], min(priority + passing, max(priority, 254))

    def convert_hooks(self, group: str, blocks: Sequence[Statement], interval_seconds: float) -> None:
        """Add an observer for the notify scripts of each of a group's blocks.

        Example lines are `notify_master /etc/keepalived/master.sh`.

        :param interval_seconds: the group's advertisement interval.
        """
        # keepalived waits for no script. But it stays BACKUP for three to four intervals before it becomes MASTER, and
        # scripts rely on that time.
        timeout = write_duration(max(4 * interval_seconds, 1))
        observers = self._draft.sections["observers"]
        for owner in blocks:
            lines = {key: line for word, key in _STATES.items() if (line := owner.last(word))}
            hook: Section = {
                key: found for key, line in lines.items() if (found := self._read_command(line, line.word(1)))
            }
            if not hook:
                continue
            if "command" in hook:
                hook["command"] = _forward_arguments(hook["command"])
                hook["arguments"] = "keepalived-group" if owner.begins("vrrp_sync_group") else "keepalived"
                hook["calledAs"] = "" if owner.word(1) == group else owner.word(1)
            hook["privileged"] = any([self._is_root(line, line.word(2)) for line in lines.values()])
            hook |= {"timeout": timeout, "whenLate": "continue"}
            observers[make_name(group, observers)] = without_empty({"type": "exec", "groups": [group], **hook})

    def drop_unused(self) -> None:
        """Remark on the blocks that no instance tracks."""
        for block in self._blocks:
            if block not in self._used:
                reason = _LATE if block in self._late else "no instance tracks it, so keepalived does not run it either"
                self._draft.remark_block(RemarkKind.LEFT_OUT, block, reason)

    def _read_tracked(
        self, kind: str, entry: Statement, owner: Statement, interfaces: Collection[object]
    ) -> tuple[Section, int] | None:
        """Return the check and the weight of a tracked item; an empty check if kubevip watches the item anyway.

        `entry` is a line such as `chk_nginx weight -20`, in a block of the given `kind`, such as `track_script`.
        That block is part of `owner`, an instance or a sync group.
        """
        name = entry.word(0)
        draft = self._draft
        weight = draft.read_integer(entry, -253, 253, at=2) if entry.word(1) == "weight" else None
        if entry.word(1) not in ("", "weight"):
            draft.remark(RemarkKind.LOST, entry, "expected a name, and perhaps a weight")
        if kind == "track_interface":
            if name not in interfaces:
                return check_link(name), weight or 0
            return ({}, weight) if weight else None

        opening = "vrrp_script" if kind == "track_script" else "vrrp_track_process"
        block = next((it for it in self._blocks if it.words[:2] == (opening, name)), None)
        if block is None:
            draft.remark(RemarkKind.LEFT_OUT, entry, "it is not defined, so keepalived does not run it either")
            return None
        if self._positions[block] > self._positions[owner]:  # keepalived looks a name up as it reads the line
            self._late.add(block)
            draft.remark(RemarkKind.LEFT_OUT, entry, _LATE)
            return None
        self._used.add(block)
        own = block.last("weight")
        if "reverse" in (*entry.words, *(own.words if own else ())):
            draft.remark_lost(entry, "kubevip has no reversed weight")
            draft.remark_lost(block, "kubevip has no reversed weight")
            return None
        weight = weight if weight is not None else draft.read_integer(own, -253, 253, at=1) or 0
        found = self._read_script(block) if kind == "track_script" else self._read_process(block)
        return None if found is None else (found, weight)

    def _read_script(self, block: Statement) -> Section | None:
        """Return the check for a `vrrp_script`: {} if it is not needed, and None if it is invalid.

        The block has lines such as `script "killall -0 nginx"`, `interval 2` and `fall 3`.
        """
        draft = self._draft
        script = block.last("script")
        interval, timeout = (draft.read_number(block.last(key), 0, 86400) for key in ("interval", "timeout"))
        rise, fall = (draft.read_integer(block.last(key), 1, 100) or 1 for key in ("rise", "fall"))
        timing = write_check_timing(interval or 1, timeout, rise=rise, fall=fall)
        if script is None or not (command := self._read_command(script, " ".join(script.words[1:]))):
            draft.remark_lost(block, "a vrrp_script needs a script")
            return None
        user = block.value("user")
        start = block.last("init_fail")
        if start and rise > 1:
            draft.remark(RemarkKind.CHANGED, start, "after a start the first result counts by itself")
        running = _IS_RUNNING.fullmatch(_OUTPUT_REDIRECTION.sub("", " ".join(script.words[1:])))
        if running:
            if self._is_replaced(script, running["name"] or running["part"] or running["unit"]):
                return {}
            if running["part"]:  # pgrep needs no permission to signal the process
                return {"type": "exec", "command": ["pgrep", running["part"]], **timing}
            return _check_process(running["name"] or running["unit"], timing)
        if "HAProxy" in draft.formats and "haproxy" in script.word(1).lower():
            draft.remark(
                RemarkKind.LOST, script, "kept, but it may look for HAProxy, which kubevip replaces: then remove it"
            )
        return without_empty({"type": "exec", "command": command, "privileged": self._is_root(script, user), **timing})

    def _read_process(self, block: Statement) -> Section | None:
        """Return the check for a block such as `vrrp_track_process web { process nginx }`; see `_read_script`."""
        process = block.last("process") or block
        if process.words[2:] or not process.word(1):
            self._draft.remark_lost(block, "kubevip finds a process by its name alone")
            return None
        name = process.word(1).rpartition("/")[2]
        if self._is_replaced(process, name):
            return {}
        return _check_process(name, write_check_timing(1, _TRACKING_TIMEOUT_SECONDS, rise=1, fall=1))

    def _is_replaced(self, origin: Statement, process: str) -> bool:
        """Return whether `process` is an HAProxy that this import replaces, so that it needs no check."""
        is_replaced = process == "haproxy" and "HAProxy" in self._draft.formats
        if is_replaced:
            self._draft.remark(
                RemarkKind.CHANGED, origin, "kubevip replaces HAProxy, and is unfit when its listeners fail"
            )
        return is_replaced

    def _is_root(self, origin: Statement, own_user: str) -> bool:
        """Return whether keepalived runs a script as root, and add a remark on how kubevip will run it."""
        user = own_user or self._user
        is_root = user in ("", "root")
        if is_root:
            reason = "`privileged` gives it root's rights, as keepalived does; remove that key if it needs none"
        else:
            reason = "it runs as kubevip's user without capabilities, and not as the user that the file names"
        self._draft.remark(
            RemarkKind.CHANGED if is_root or user in _UNPRIVILEGED_USERS else RemarkKind.LOST, origin, reason
        )
        return is_root

    def _read_command(self, origin: Statement, text: str) -> list[str]:
        """Split a command into words. A command with shell syntax, such as a pipe, is wrapped in a shell."""
        try:
            words = shlex.split(text)
        except ValueError:
            words = []
        if words and text.isprintable() and re.search(r"[|&;<>`$]", text):
            return ["bash" if re.search(r"&>|</dev/tcp|\[\[", text) else "sh", "-c", text]
        if words and text.isprintable() and re.fullmatch(r"/\S+|[^/\s]+", words[0]):
            return words
        self._draft.remark(RemarkKind.LOST, origin, "expected a program's name or absolute path, and its arguments")
        return []


def check_link(interface: str) -> Section:
    """Return the check that an interface has a carrier."""
    command = ["grep", "-qx", "1", f"/sys/class/net/{interface}/carrier"]
    return {"type": "exec", "command": command, **write_check_timing(1, _TRACKING_TIMEOUT_SECONDS, rise=1, fall=1)}


def _check_process(name: str, timing: Section) -> Section:
    return {"type": "process", "name": name, **({"immediate": False} if timing["fall"] > 1 else {}), **timing}


def _forward_arguments(command: list[str]) -> list[str]:
    """Return a command that accepts extra arguments. keepalived appends them to the shell's command line."""
    if command[0] in ("sh", "bash") and len(command) == 3:
        shell, flag, script = command
        return [shell, flag, f'{script} "$@"', shell]
    return command
