"""The descriptors that the keeper holds for a process; the test has the keeper's end of the pair."""

from __future__ import annotations

import os
import socket
from typing import TYPE_CHECKING

import pytest

from kubevip_daemon._process.kept_descriptors import SCM_MAX_FD, KeptDescriptors

if TYPE_CHECKING:
    from collections.abc import Iterator


class Thing:
    """A pipe; it is released when no descriptor of its writing end is left."""

    def __init__(self) -> None:
        self._readable, self.fd = os.pipe()
        os.set_blocking(self._readable, False)

    @property
    def is_released(self) -> bool:
        try:
            return os.read(self._readable, 1) == b""
        except BlockingIOError:
            return False

    def close(self) -> None:
        os.close(self.fd)


class Process:
    """The kept descriptors, and the keeper's end of their pair."""

    def __init__(self) -> None:
        sending, held = socket.socketpair()
        self.keeper = held.dup()
        self.kept = KeptDescriptors(sending.detach(), held.detach())


@pytest.fixture
def process() -> Iterator[Process]:
    process = Process()
    yield process
    process.kept.close()
    process.keeper.close()


def test_descriptor_outlives_the_process_in_the_keeper(process: Process) -> None:
    things = [Thing(), Thing()]
    for thing in things:
        process.kept.keep(thing.fd)
    for thing in things:
        thing.close()
    process.kept.close()
    assert [thing.is_released for thing in things] == [False, False]
    process.keeper.close()
    assert [thing.is_released for thing in things] == [True, True]


def test_descriptor_is_released_when_it_is_let_go(process: Process) -> None:
    one = Thing()
    other = Thing()
    let_go = process.kept.keep(one.fd)
    process.kept.keep(other.fd)
    let_go()
    let_go()  # once more does nothing
    one.close()
    other.close()
    assert (one.is_released, other.is_released) == (True, False)


def test_descriptor_beyond_the_limit_is_released_as_ever(process: Process) -> None:
    thing = Thing()
    for _ in range(SCM_MAX_FD):
        process.kept.keep(thing.fd)
    more = Thing()
    process.kept.keep(more.fd)
    thing.close()
    more.close()
    assert (thing.is_released, more.is_released) == (False, True)


def test_descriptor_is_not_held_without_a_keeper(process: Process) -> None:
    thing = Thing()
    process.keeper.close()
    process.kept.close()
    process.kept.keep(thing.fd)()
    thing.close()
    assert thing.is_released
