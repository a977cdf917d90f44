"""Converts keepalived's scripts: tracked ones become health checks, and notify scripts become hooks."""

from __future__ import annotations

import re
import shlex
from typing import TYPE_CHECKING

from kubevip_import._draft import Fate, make_name, write_pace

if TYPE_CHECKING:
    from collections.abc import Collection, Sequence

    from kubevip_import._draft import Draft, Section
    from kubevip_import._statement import Statement

_IS_RUNNING = re.compile(
    r"(?:\S*/)?(?:(?:killall|pkill) (?:-q )?-0|pidof(?: -s| -q)?|pgrep(?: -x)?) (?P<name>\w[\w.+-]*)"
    r"|(?:\S*/)?systemctl (?:-q |--quiet )?(?:is-active|status) (?:-q |--quiet )?(?P<unit>haproxy|nginx)(?:\.service)?"
)
_SILENCED = re.compile(r"(?: ?[12&]?> ?(?:/dev/null|&1))+$")
_EVENTS = {
    "notify": ("command",),
    "notify_master": ("onGained",),
    "notify_backup": ("onLost", "onStarted"),
    "notify_fault": ("onUnfit",),
    "notify_stop": ("onStopped",),
}


class Trackers:
    """The `vrrp_script` and `vrrp_track_process` blocks of a file."""

    def __init__(self, root: Statement, draft: Draft) -> None:
        self._blocks, self._draft = root.take("vrrp_script", "vrrp_track_process"), draft
        self._used: set[Statement] = set()

    def convert(
        self, owners: Sequence[Statement], priority: int, devices: Collection[object]
    ) -> tuple[list[Section], int, int | None]:
        """Return the checks of a group, and the priority and weight that give keepalived's priority while all pass.

        :param owners: its instance, or its sync group and then the instances.
        :param devices: the devices that the group needs anyway.
        """
        has_weights = len(owners) < 3 or owners[0].last("sync_group_tracking_weight", "global_tracking")
        checks: list[Section] = []
        weights: dict[tuple[str, str], tuple[int, Statement]] = {}
        for kind in ("track_script", "track_process", "track_interface"):
            for entry in (entry for owner in owners for entry in owner.entries(kind)):
                if (kind, entry.word(0)) in weights or (found := self._read(kind, entry, devices)) is None:
                    continue
                check, weight = found
                if weight and not has_weights and kind != "track_interface":
                    self._draft.remark(Fate.LEFT_OUT, entry, "keepalived ignores a weighted script in a sync group")
                    continue
                weights[kind, entry.word(0)] = (weight if has_weights else 0), entry
                checks += [check] if check and check not in checks else []
        return checks, *self._weigh(priority, list(weights.values()))

    def drop_unused(self) -> None:
        """Remark on the blocks that no instance tracks."""
        for block in self._blocks:
            if block not in self._used:
                self._draft.drop(Fate.LEFT_OUT, block, "no instance tracks it, so keepalived does not run it either")

    def _weigh(self, priority: int, weighted: list[tuple[int, Statement]]) -> tuple[int, int | None]:
        weights = [weight for weight, _ in weighted]
        for entry in [entry for weight, entry in weighted if weight and priority == 255]:
            self._draft.remark(Fate.CHANGED, entry, "priority 255 takes no weight, as in keepalived: it moves nothing")
        if len(weights) <= 1 or not any(weights):
            return priority, sum(weights) or None
        fit = priority if priority == 255 else min(priority + sum(it for it in weights if it > 0), 254)
        if all(weights):
            reason = "weights do not add up: any failed check counts like the heaviest"
        else:
            reason = "one check has no weight, so there is no `weight`: any failed check makes the node unfit"
        if fit != priority:
            reason += "; `priority` includes the positive weights, as keepalived's does while all checks pass"
        for _, entry in weighted:
            self._draft.remark(Fate.CHANGED, entry, reason)
        return fit, -max(map(abs, weights)) if all(weights) else None

    def _read(self, kind: str, entry: Statement, devices: Collection[object]) -> tuple[Section, int] | None:
        """Return the check and the weight of a tracked item; an empty check if kubevip watches the item anyway."""
        name, draft = entry.word(0), self._draft
        weight = draft.read_integer(entry, -253, 253, at=2) if entry.word(1) == "weight" else None
        if entry.word(1) not in ("", "weight"):
            draft.remark(Fate.LOST, entry, "expected a name, and perhaps a weight")
        if kind == "track_interface":
            command = ["grep", "-qx", "1", f"/sys/class/net/{name}/carrier"]
            check = {"type": "exec", "command": command, **write_pace(1, None, rise=1, fall=1)}
            return ({} if name in devices else check, weight or 0) if weight or name not in devices else None
        opening = "vrrp_script" if kind == "track_script" else "vrrp_track_process"
        block = next((it for it in self._blocks if it.words[:2] == (opening, name)), None)
        if block is None:
            draft.remark(Fate.LEFT_OUT, entry, "it is not defined, so keepalived does not run it either")
            return None
        self._used.add(block)
        own = block.last("weight")
        if "reverse" in (*entry.words, *(own.words if own else ())):
            draft.lose(entry, "kubevip has no reversed weight")
            draft.lose(block, "kubevip has no reversed weight")
            return None
        weight = weight if weight is not None else draft.read_integer(own, -253, 253, at=1) or 0
        found = self._read_script(block) if kind == "track_script" else self._read_process(block)
        return None if found is None else (found, weight)

    def _read_script(self, block: Statement) -> Section | None:
        draft, script = self._draft, block.last("script")
        interval, timeout = (draft.read_number(block.last(key), 0, 86400) for key in ("interval", "timeout"))
        rise, fall = (draft.read_integer(block.last(key), 1, 100) or 1 for key in ("rise", "fall"))
        timeout = draft.limit_timeout(block.last("timeout"), timeout, interval or 1)
        pace = write_pace(interval or 1, timeout, rise=rise, fall=fall)
        if script is None or not (command := _read_command(script, " ".join(script.words[1:]), draft)):
            draft.lose(block, "a vrrp_script needs a script")
            return None
        if running := _IS_RUNNING.fullmatch(_SILENCED.sub("", " ".join(script.words[1:]))):
            return self._check_process(script, running["name"] or running["unit"], pace)
        if "HAProxy" in draft.formats and "haproxy" in script.word(1).lower():
            draft.remark(
                Fate.CHANGED, script, "kept; remove this check if it looks for HAProxy, which kubevip replaces"
            )
        draft.remark(
            Fate.CHANGED, script, "a check runs without capabilities: add `privileged: true` if it needs root's"
        )
        return {"type": "exec", "command": command, **pace}

    def _read_process(self, block: Statement) -> Section | None:
        process = block.last("process") or block
        if process.words[2:] or not process.word(1):
            self._draft.lose(block, "kubevip finds a process by its name alone")
            return None
        return self._check_process(process, process.word(1).rpartition("/")[2], write_pace(1, None, rise=1, fall=1))

    def _check_process(self, origin: Statement, name: str, pace: Section) -> Section:
        if name == "haproxy" and "HAProxy" in self._draft.formats:
            self._draft.remark(
                Fate.CHANGED, origin, "kubevip replaces HAProxy, and is unfit when its own listeners fail"
            )
            return {}
        return {"type": "process", "name": name, **({"immediate": False} if pace["fall"] > 1 else {}), **pace}


def convert_hooks(group: str, owners: Sequence[Statement], draft: Draft) -> None:
    """Add an observer for the notify scripts of each of a group's blocks."""
    observers = draft.sections["observers"]
    for owner in owners:
        hook: Section = {}
        for word, keys in _EVENTS.items():
            if (line := owner.last(word)) is None:
                continue
            if command := _read_command(line, line.word(1), draft):
                hook |= dict.fromkeys(keys, command)
                draft.remark(
                    Fate.CHANGED, line, "a hook runs without capabilities: add `privileged: true` if it needs root's"
                )
            if line.words[2:]:
                draft.remark(Fate.CHANGED, line, "words after the script name a user, and are left out")
            if word == "notify" and len(owners) > 1:
                draft.remark(Fate.CHANGED, line, f"the script gets INSTANCE and the name {group}")
        hook |= {"arguments": "keepalived"} if "command" in hook else {}
        if hook and (section := {"type": "exec", "groups": [group], **hook}) not in observers.values():
            observers[make_name(group, observers)] = section


def _read_command(origin: Statement, text: str, draft: Draft) -> list[str]:
    """Return the words of a command; one with a pipe or the like gets a shell."""
    try:
        words = shlex.split(text)
    except ValueError:
        words = []
    if re.search(r"(^|\s)/(root|home)/", text):
        draft.remark(
            Fate.CHANGED, origin, "kubevip's unit hides /root and /home; move the script, or add `privileged: true`"
        )
    if words and text.isprintable() and re.search(r"[|&;<>`$]", text):
        return ["bash" if re.search(r"&>|</dev/tcp|\[\[", text) else "sh", "-c", text]
    if words and text.isprintable() and re.fullmatch(r"/\S+|[^/\s]+", words[0]):
        return words
    draft.remark(Fate.LOST, origin, "expected a program's name or absolute path, and its arguments")
    return []
