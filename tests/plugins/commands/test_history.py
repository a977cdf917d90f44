"""The observer "history", its file, and `kubevip history`."""

import errno
import json
import os
import threading  # noqa: TID251
import time

import anyio
import pytest
from tests.support.waiting import until

from kubevip import Event
from kubevip.status import HistoryRow
from kubevip.testing import make_host
from kubevip_commands._history import observer
from kubevip_commands._history.file import FILE_NAME, MAX_RECORDS, HistoryFile, read_records
from kubevip_commands._history.observer import open_history
from kubevip_daemon._cli.main import main

FAILOVER = Event(name="failover", message="web moved", fields={"groups": ("web",), "holder": "n1", "cause": "lost"})


def kinds(directory):
    return [it.kind for it in read_records(directory / FILE_NAME)]


@pytest.mark.anyio
async def test_history_survives_a_restart_and_a_torn_file(tmp_path):
    async with open_history(make_host(tmp_path)) as history:
        history.notify(FAILOVER)
        history.notify(Event(name="announced", message="no record"))
    with (tmp_path / FILE_NAME).open("ab") as file:
        file.write(b'\0\xff\n[1]\n{"kind": "failo')
    async with open_history(make_host(tmp_path)) as history:
        await until(lambda: len(history.history()) == 4)
        assert history.history()[1][1:7] == ("failover", "web moved", ("web",), None, "n1", "lost")
    assert kinds(tmp_path) == ["daemon", "failover", "daemon", "daemon", "daemon"]


@pytest.mark.anyio
async def test_fault_of_a_thousand_groups_is_one_record(tmp_path):
    async with open_history(make_host(tmp_path)) as history:
        for fields in ({"fitness": 0, "reason": "no link"}, {"fitness": 100}, {"fitness": 0, "is_drained": True}):
            for number in range(1000):
                history.notify(Event(name="fitness", message="", fields={"group": f"g{number}", **fields}))
    assert [it.message for it in read_records(tmp_path / FILE_NAME) if it.kind == "health"] == [
        "n1 is unfit for groups g0, g1, g2 and 997 more: no link",
        "n1 is healthy again for groups g0, g1, g2 and 997 more",
        "n1 is drained from groups g0, g1, g2 and 997 more",
    ]


@pytest.mark.anyio
async def test_reasons_that_name_their_address_share_a_record(tmp_path):
    async with open_history(make_host(tmp_path)) as history:
        for number in range(1000):
            fields = {"group": f"g{number}", "fitness": 46, "reason": f"vip v{number}: dead"}
            history.notify(Event(name="fitness", message="", fields=fields))
    assert [record.message for record in read_records(tmp_path / FILE_NAME) if record.kind == "health"] == [
        "n1 is less fit for groups g0, g1, g2 and 997 more: vip v0: dead; vip v1: dead; vip v2: dead; and 997 more"
    ]


@pytest.mark.anyio
async def test_records_are_saved_when_a_full_disk_has_room(tmp_path, monkeypatch, caplog):
    def fail(descriptor):
        raise OSError(errno.ENOSPC, os.strerror(errno.ENOSPC))

    async with open_history(make_host(tmp_path)) as history:
        await until(lambda: kinds(tmp_path))
        with monkeypatch.context() as full:
            full.setattr(os, "fsync", fail)
            history.notify(FAILOVER)
            await until(lambda: "No space left" in caplog.text)
            assert [it.kind for it in history.history()] == ["daemon", "failover"]
    assert kinds(tmp_path) == ["daemon", "failover", "daemon"]


@pytest.mark.anyio
async def test_hung_disk_delays_neither_events_nor_the_stop(tmp_path, monkeypatch):
    entered = threading.Event()
    released = threading.Event()
    monkeypatch.setattr(HistoryFile, "append", lambda self, records: (entered.set(), released.wait()))
    monkeypatch.setattr(observer, "CLOSE_SECONDS", 0.01)
    try:
        with anyio.fail_after(30):
            async with open_history(make_host(tmp_path)) as history:
                await until(entered.is_set)
                history.notify(FAILOVER)
        assert [it.kind for it in history.history()] == ["daemon", "failover", "daemon"]
    finally:
        released.set()


@pytest.mark.anyio
async def test_stop_is_recorded_while_an_earlier_write_syncs(tmp_path, monkeypatch):
    entered = threading.Event()
    released = threading.Event()

    def sync_slowly(descriptor):
        if "failover" in kinds(tmp_path):
            entered.set()
            released.wait()

    monkeypatch.setattr(os, "fsync", sync_slowly)
    try:
        async with open_history(make_host(tmp_path)) as history:
            history.notify(FAILOVER)
            await until(entered.is_set)
        await until(lambda: kinds(tmp_path) == ["daemon", "failover", "daemon"])
    finally:
        released.set()


def test_file_keeps_the_newest_records(tmp_path):
    file = HistoryFile(tmp_path / FILE_NAME)
    for start in range(0, 3500, 500):
        file.append([HistoryRow(time=number, kind="command") for number in range(start, start + 500)])
    assert [it.time for it in read_records(file.path)] == [*range(3500 - MAX_RECORDS, 3500)]
    assert len(file.path.read_text().splitlines()) <= 2 * MAX_RECORDS


@pytest.mark.parametrize(
    ("arguments", "messages"),
    [
        ([], ["old", "api", "web", "member"]),
        (["web"], ["old", "web", "member"]),
        (["--since", "2d"], ["api", "web", "member"]),
        (["--since", "1h30m", "api"], ["member"]),
        (["--since", "2001-01-01 03:00"], ["api", "web", "member"]),
    ],
)
def test_command_selects_records_without_a_daemon(arguments, messages, tmp_path, capsys):
    now = time.time()  # noqa: TID251
    records = [
        HistoryRow(1.0, "failover", "old", ("web",)),
        HistoryRow(now - 60, "move", "web", ("web",)),
        HistoryRow(now - 7200, "failover", "api", ("api",)),
        HistoryRow(now, "member", "member"),
    ]
    HistoryFile(tmp_path / FILE_NAME).append(records)
    command = ["history", "--state-dir", str(tmp_path), *arguments]
    assert main(command) == 0
    assert [line.split()[-1] for line in capsys.readouterr().out.splitlines()] == ["WHAT", *messages]
    assert main([*command, "--json"]) == 0
    assert [json.loads(line)["message"] for line in capsys.readouterr().out.splitlines()] == messages


@pytest.mark.parametrize(
    ("arguments", "status", "error"), [([], 1, "there is no history in"), (["--since", "last night"], 2, "an age like")]
)
def test_command_explains_bad_input(arguments, status, error, tmp_path, capsys):
    assert main(["history", "--state-dir", str(tmp_path), *arguments]) == status
    assert error in capsys.readouterr().err
