"""The log of an address without a holder, and of the end of that state."""

from __future__ import annotations

import logging
from typing import Any

import pytest
from anyio import create_task_group, sleep

from kubevip_daemon._process.events.unheld_groups import LOST_SECONDS, UNKNOWN_SECONDS, UnheldGroupsLog

pytestmark = pytest.mark.anyio

ADDRESSES = {"api": ["192.168.0.75"], "web": ["192.168.0.76", "192.168.0.77"]}


@pytest.fixture
def anyio_backend(virtual_time: tuple[str, dict[str, Any]]) -> tuple[str, dict[str, Any]]:
    return virtual_time


def log_of(addresses) -> UnheldGroupsLog:
    async def look():
        return addresses

    return UnheldGroupsLog(look)


def alone() -> str:
    return "only 1 of 3 members is reachable, and a quorum needs 2"


def well() -> str:
    return ""


def told(caplog: pytest.LogCaptureFixture) -> list[str]:
    lines = [f"{record.levelname} {record.getMessage()}" for record in caplog.records]
    caplog.clear()
    return lines


async def test_holder_says_what_it_gave_up_and_why(caplog: pytest.LogCaptureFixture) -> None:
    caplog.set_level(logging.INFO)
    log = log_of(ADDRESSES)
    async with create_task_group() as tg:
        tg.start_soon(log.run)
        log.follow("api", "n1", well)
        log.follow("api", None, alone, is_lost=True)
        await sleep(LOST_SECONDS + 0.3)
        assert told(caplog) == [
            "WARNING group api: gave up 192.168.0.75: only 1 of 3 members is reachable, and a quorum needs 2"
        ]
        await sleep(11.2)
        log.follow("api", "n2", well)
        await sleep(1)
        assert told(caplog) == ["INFO group api: n2 holds 192.168.0.75 now, after 12 s"]
        tg.cancel_scope.cancel()


async def test_holder_says_who_has_it_when_another_was_faster(caplog: pytest.LogCaptureFixture) -> None:
    log = log_of(ADDRESSES)
    async with create_task_group() as tg:
        tg.start_soon(log.run)
        log.follow("web", None, well, is_lost=True)
        log.follow("web", "n2", well)
        await sleep(60)
        assert told(caplog) == [
            "WARNING group web: gave up 192.168.0.76, 192.168.0.77, n2 has it now: its lease expired before it was "
            "renewed"
        ]
        tg.cancel_scope.cancel()


async def test_takeover_elsewhere_is_no_vacancy(caplog: pytest.LogCaptureFixture) -> None:
    log = log_of(ADDRESSES)
    async with create_task_group() as tg:
        tg.start_soon(log.run)
        log.follow("api", None, well)
        await sleep(UNKNOWN_SECONDS - 0.1)
        log.follow("api", "n2", well)
        await sleep(60)
        assert told(caplog) == []
        tg.cancel_scope.cancel()


async def test_follower_says_when_no_holder_is_known(caplog: pytest.LogCaptureFixture) -> None:
    log = log_of(ADDRESSES)
    async with create_task_group() as tg:
        tg.start_soon(log.run)
        log.follow("api", None, alone)
        log.follow("gone", None, alone)
        log.forget("gone")
        await sleep(60)
        assert told(caplog) == [
            "WARNING group api: no node is known to hold 192.168.0.75: only 1 of 3 members is reachable, "
            "and a quorum needs 2"
        ]
        tg.cancel_scope.cancel()


async def test_thousand_groups_share_one_line(caplog: pytest.LogCaptureFixture) -> None:
    caplog.set_level(logging.INFO)
    groups = [f"g{number:03}" for number in range(1000)]
    log = log_of({group: [f"10.0.{int(group[1:]) // 250}.{int(group[1:]) % 250}"] for group in groups})
    async with create_task_group() as tg:
        tg.start_soon(log.run)
        for group in groups:
            log.follow(group, None, alone, is_lost=True)
        await sleep(10)
        for group in groups:
            log.follow(group, "n3", well)
        await sleep(1)
        assert told(caplog) == [
            "WARNING groups g000, g001, g002 and 997 more: gave up 10.0.0.0, 10.0.0.1, 10.0.0.2 and 997 more: "
            "only 1 of 3 members is reachable, and a quorum needs 2",
            "INFO groups g000, g001, g002 and 997 more: n3 holds 10.0.0.0, 10.0.0.1, 10.0.0.2 and 997 more "
            "now, after 10 s",
        ]
        tg.cancel_scope.cancel()


async def test_groups_with_different_reasons_share_a_line(caplog):
    log = log_of({})
    async with create_task_group() as tg:
        tg.start_soon(log.run)
        for number in range(1000):
            log.follow(f"g{number}", None, well, is_lost=True, cause=f"vip v{number}: no link")
        await sleep(1)
        (line,) = told(caplog)
        assert line.endswith(": vip v0: no link; vip v1: no link; vip v2: no link; and 997 more")
        tg.cancel_scope.cancel()
