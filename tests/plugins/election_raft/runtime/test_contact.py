"""A member knows the holders while it knows a leader, and a little longer; in virtual time."""

from __future__ import annotations

import pytest
from anyio import create_task_group, current_time, sleep

from kubevip import Latest
from kubevip_election_raft._candidates import LEADERLESS_SECONDS, follow_contact
from kubevip_election_raft._consensus.values.entries import GroupState
from kubevip_election_raft._consensus.values.ready import Role, SoftState

pytestmark = [pytest.mark.anyio, pytest.mark.virtual_time]


def led_by(leader: str | None) -> SoftState:
    return SoftState(role=Role.FOLLOWER, term=1, leader=leader, holdings={}, leaving={}, agreed=GroupState())


async def test_contact_lasts_until_nobody_has_led_for_a_while() -> None:
    state = Latest(led_by(None))
    seen = []
    async with create_task_group() as tg:
        tg.start_soon(follow_contact, state, lambda: 0.18, seen.append)
        await sleep(10)
        assert seen == []  # the saved state does not show the present holders
        state.set(led_by("n1"))
        await sleep(1)
        state.set(led_by(None))
        await sleep(LEADERLESS_SECONDS / 2)
        state.set(led_by("n2"))
        await sleep(10)
        assert seen == [None]
        state.set(led_by(None))
        lost_at = current_time()
        await sleep(LEADERLESS_SECONDS + 0.1)
        assert seen == [None, lost_at]
        state.set(led_by("n2"))
        await sleep(1)
        assert seen == [None, lost_at, None]
        tg.cancel_scope.cancel()


async def test_long_promises_are_waited_for_longer() -> None:
    state = Latest(led_by("n1"))
    seen = []
    async with create_task_group() as tg:
        tg.start_soon(follow_contact, state, lambda: 1.2, seen.append)
        await sleep(1)
        state.set(led_by(None))
        lost_at = current_time()
        await sleep(3.5)
        assert seen == [None]
        await sleep(0.2)
        assert seen == [None, lost_at]
        tg.cancel_scope.cancel()
