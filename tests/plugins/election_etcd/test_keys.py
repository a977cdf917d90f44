"""The keys of the store, which are those of `etcdctl elect`."""

from __future__ import annotations

import pytest
from hypothesis import given
from hypothesis import strategies as st

from kubevip_election_etcd._election.keys import Keys, Subject, read_value, write_value

KEYS = Keys(prefix="/kubevip")


def test_keys_are_those_of_etcds_own_elections() -> None:
    assert KEYS.candidate("api", 0x694D77AA9E38260F) == b"/kubevip/api/694d77aa9e38260f"
    assert KEYS.candidate("default/web", 1) == b"/kubevip/default%2Fweb/1"
    assert KEYS.move("api") == b"/kubevip/api:move"


@pytest.mark.computing
@given(st.text(min_size=1), st.integers(1, 1 << 62))
def test_key_says_which_group_it_is_about(group: str, lease: int) -> None:
    try:
        group.encode()
    except UnicodeEncodeError:
        return
    assert KEYS.subject_of(KEYS.candidate(group, lease)) == Subject(group=group, is_move=False)
    assert KEYS.subject_of(KEYS.move(group)) == Subject(group=group, is_move=True)


@pytest.mark.parametrize("key", [b"/kubevip/", b"/kubevip/api", b"/kubevip/api/", b"\xff\xfe"])
def test_keys_of_others_mean_nothing(key: bytes) -> None:
    assert KEYS.subject_of(key) is None


@pytest.mark.parametrize(
    ("value", "meaning"),
    [
        (b"n1", ("n1", 100)),
        (b"n1 25", ("n1", 25)),
        (b"my own host", ("my own host", 100)),
        (b"n1 99999", ("n1 99999", 100)),
        (b"", ("", 100)),
        (b"x" * 1000, ("x" * 80, 100)),
    ],
)
def test_value_is_the_node_and_its_fitness(value: bytes, meaning: tuple[str, int]) -> None:
    assert read_value(value) == meaning


def test_value_is_read_as_it_was_written() -> None:
    assert [read_value(write_value("n1", fitness)) for fitness in (0, 25, 100)] == [("n1", 0), ("n1", 25), ("n1", 100)]
