"""The events of members, commands and pauses."""

import logging
from contextlib import suppress
from types import SimpleNamespace

import anyio
import pytest

from kubevip.control import Client
from kubevip.errors import ControlError
from kubevip_daemon._process.control_socket import parse_request
from kubevip_daemon._process.events import pauses
from kubevip_daemon._process.events.commands import CommandLog
from kubevip_daemon._process.events.members import MemberChanges


@pytest.mark.parametrize(
    ("looks", "changes"),
    [
        ("ab ab", []),
        ("aB aB ab", []),  # b starts later
        ("ab aB ab", []),
        ("ab aB aB aB ab ab", ["b stopped responding", "b responds again"]),
        ("ab abC abc ac", ["c was added", "b was removed"]),
    ],
)
def test_each_lasting_change_of_a_member_is_one_event(looks, changes):
    """A capital letter is a member that is not heard."""
    members = MemberChanges()
    found = [it for look in looks.split() for it in members.update({name.lower(): name.islower() for name in look})]
    assert [" ".join(it) for it in found] == changes


def command_log(events):
    async def carry_out(request):
        if request.args.get("to") == "n9":
            raise ControlError("n9 is no member")

    return CommandLog(carry_out, SimpleNamespace(notify=lambda name, message, **fields: events.append(message)))


@pytest.mark.anyio
@pytest.mark.parametrize(
    ("line", "logged"),
    [
        ('{"verb": "status"}', []),
        ('{"verb": "list", "target": {"kind": "election", "name": "raft"}}', []),
        ('{"verb": "drain", "args": {"undo": true}, "user": "ann"}', ["ann ran `kubevip drain --undo`"]),
        ('{"verb": "reload", "args": {"wait": true}}', ["uid 7 ran `kubevip reload`"]),
        ('{"verb": "backend", "args": {"name": "b1", "drain": true}}', ["uid 7 ran `kubevip backend drain b1`"]),
        (
            '{"verb": "add", "args": {"name": "n4", "port": 1}, "target": {"kind": "election", "name": "raft"}}',
            ["uid 7 ran `kubevip raft add n4 --port 1`"],
        ),
        (
            '{"verb": "move", "args": {"group": "web", "to": "n9"}, "user": "ann"}',
            ["ann ran `kubevip move web n9`", "`kubevip move web n9` of ann failed: n9 is no member"],
        ),
    ],
)
async def test_command_that_changes_something_is_logged(line, logged, caplog):
    caplog.set_level(logging.INFO, "kubevip.command")
    events = []
    with suppress(ControlError):
        await command_log(events).answer(parse_request(line.encode(), 7))
    assert caplog.messages == events == logged


@pytest.mark.anyio
async def test_offline_command_is_logged_once_by_the_next_daemon(tmp_path):
    Client(tmp_path).record_offline_command("kubevip raft recover --keep n1")
    events = []
    started = anyio.Event()
    started.set()
    for _ in range(2):
        await command_log(events).log_offline_commands(tmp_path, started)
    assert [it.partition(" ran ")[2] for it in events] == ["`kubevip raft recover --keep n1`"]


@pytest.mark.anyio
async def test_long_pause_of_the_process_is_one_event():
    delays = [0.5, 12.0, 0.0]
    events = []

    async def measure_delay():
        if not delays:
            scope.cancel()
        await anyio.lowlevel.checkpoint()
        return delays.pop(0)

    with anyio.CancelScope() as scope:
        observers = SimpleNamespace(notify=lambda *event, **fields: events.append((*event, fields)))
        await pauses.watch_pauses(SimpleNamespace(measure_delay=measure_delay), observers)
    [(kind, message, fields)] = events
    assert (kind, fields) == ("daemon", {"why": "frozen"})
    assert "12 s" in message
