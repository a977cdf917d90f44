"""The log of an address without a holder, and of the end of that state."""

from __future__ import annotations

import logging

import pytest
from anyio import sleep
from tests.daemon.process.holder_rig import logging_holders

from kubevip._runtime.reports.moves import Loss
from kubevip._runtime.reports.vacancies import LOST_SECONDS, UNKNOWN_SECONDS

pytestmark = [pytest.mark.anyio, pytest.mark.virtual_time]

ADDRESSES = {"api": ["192.168.0.75"], "web": ["192.168.0.76", "192.168.0.77"]}


def lose(log, group, explain, cause=""):
    log.elect(group, "n1")
    log.elect(group, None, explain=explain, loss=Loss(why_not_candidate=cause))


def alone() -> str:
    return "only 1 of 3 members is reachable, and a quorum needs 2"


def well() -> str:
    return ""


def told(caplog: pytest.LogCaptureFixture) -> list[str]:
    lines = [f"{it.levelname} {it.getMessage()}" for it in caplog.records if it.name == "kubevip.leadership"]
    caplog.clear()
    return lines


async def test_holder_says_what_it_gave_up_and_why(caplog: pytest.LogCaptureFixture) -> None:
    caplog.set_level(logging.INFO)
    async with logging_holders("n1", ADDRESSES) as log:
        lose(log, "api", alone)
        await sleep(LOST_SECONDS + 0.3)
        assert told(caplog) == [
            "WARNING group api: gave up 192.168.0.75: only 1 of 3 members is reachable, and a quorum needs 2"
        ]
        await sleep(11.2)
        log.elect("api", "n2", explain=well)
        await sleep(1)
        assert told(caplog) == ["INFO group api: n2 holds 192.168.0.75 now, after 12 s"]


async def test_holder_says_who_has_it_when_another_was_faster(caplog: pytest.LogCaptureFixture) -> None:
    async with logging_holders("n1", ADDRESSES) as log:
        lose(log, "web", well)
        log.elect("web", "n2", explain=well)
        await sleep(60)
        assert told(caplog) == [
            "WARNING group web: gave up 192.168.0.76, 192.168.0.77, n2 has it now: its lease expired before it was "
            "renewed"
        ]


async def test_takeover_elsewhere_is_no_vacancy(caplog: pytest.LogCaptureFixture) -> None:
    async with logging_holders("n1", ADDRESSES) as log:
        log.elect("api", None, explain=well)
        await sleep(UNKNOWN_SECONDS - 0.1)
        log.elect("api", "n2", explain=well)
        await sleep(60)
        assert told(caplog) == []


async def test_follower_says_when_no_holder_is_known(caplog: pytest.LogCaptureFixture) -> None:
    async with logging_holders("n1", ADDRESSES) as log:
        log.elect("api", None, explain=alone)
        log.elect("gone", None, explain=alone)
        log.holders.end_candidacy("gone")
        await sleep(60)
        assert told(caplog) == [
            "WARNING group api: no node is known to hold 192.168.0.75: only 1 of 3 members is reachable, "
            "and a quorum needs 2"
        ]


async def test_thousand_groups_share_one_line(caplog: pytest.LogCaptureFixture) -> None:
    caplog.set_level(logging.INFO)
    groups = [f"g{number:03}" for number in range(1000)]
    async with logging_holders(
        "n1", {group: [f"10.0.{int(group[1:]) // 250}.{int(group[1:]) % 250}"] for group in groups}
    ) as log:
        for group in groups:
            lose(log, group, alone)
        await sleep(10)
        for group in groups:
            log.elect(group, "n3", explain=well)
        await sleep(1)
        assert told(caplog) == [
            "WARNING groups g000, g001, g002 and 997 more: gave up 10.0.0.0, 10.0.0.1, 10.0.0.2 and 997 more: "
            "only 1 of 3 members is reachable, and a quorum needs 2",
            "INFO groups g000, g001, g002 and 997 more: n3 holds 10.0.0.0, 10.0.0.1, 10.0.0.2 and 997 more "
            "now, after 10 s",
        ]


async def test_groups_with_different_reasons_share_a_line(caplog):
    async with logging_holders("n1", {}) as log:
        for number in range(1000):
            lose(log, f"g{number}", well, cause=f"vip v{number}: no link")
        await sleep(1)
        (line,) = told(caplog)
        assert line.endswith(": vip v0: no link; vip v1: no link; vip v2: no link; and 997 more")
