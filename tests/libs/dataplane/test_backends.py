"""Passive health: which backend is chosen after which answers."""

from __future__ import annotations

from hypothesis import given
from hypothesis import strategies as st

from kubevip_dataplane.worker import RETRY_SECONDS, Backends, Target


def _targets(keys: str) -> list[Target]:
    return [Target(key, f"192.0.2.{index}", 80) for index, key in enumerate(keys, 1)]


def _turns(backends: Backends, now: float, count: int) -> str:
    turns = ""
    for _ in range(count):
        target = backends.choose(now)
        turns += target.key if target is not None else "-"
    return turns


def test_backends_take_turns() -> None:
    assert _turns(Backends(_targets("abc")), 0.0, 6) == "abcabc"


def test_backends_choose_nobody_when_there_is_none() -> None:
    assert Backends().choose(0.0) is None


def test_backends_choose_none_that_was_tried() -> None:
    backends = Backends(_targets("abc"))
    tried: list[Target] = []
    while (target := backends.choose(0.0, tried)) is not None:
        tried.append(target)
    assert "".join(target.key for target in tried) == "abc"


def test_backends_share_evenly_when_one_failed() -> None:
    a, *rest = _targets("abc")
    backends = Backends([a, *rest])
    backends.failed(a, "refused", 10.0)
    assert sorted(_turns(backends, 10.0, 6)) == list("bbbccc")
    assert backends.down() == {"a": "refused"}


def test_one_connection_tries_a_failed_backend_after_a_while() -> None:
    a, b = _targets("ab")
    backends = Backends([a, b])
    backends.failed(a, "no answer", 10.0, is_silent=True)
    assert set(_turns(backends, 10.0 + RETRY_SECONDS - 0.1, 4)) == {"b"}
    assert _turns(backends, 10.0 + RETRY_SECONDS, 6).count("a") == 1
    backends.answered(a)
    assert backends.down() == {}
    assert sorted(_turns(backends, 13.0, 4)) == list("aabb")


def test_failed_try_starts_the_pause_anew() -> None:
    a, b = _targets("ab")
    backends = Backends([a, b])
    backends.failed(a, "no answer", 10.0, is_silent=True)
    assert "a" in _turns(backends, 12.0, 3)
    backends.failed(a, "no answer", 13.0, is_silent=True)
    assert "a" not in _turns(backends, 13.0 + RETRY_SECONDS - 0.1, 4)
    assert "a" in _turns(backends, 13.0 + RETRY_SECONDS, 4)


def test_next_connection_tries_when_one_gave_up() -> None:
    a, b = _targets("ab")
    backends = Backends([a, b])
    backends.failed(a, "no answer", 10.0, is_silent=True)
    assert "a" in _turns(backends, 12.0, 3)
    backends.spared(a)
    assert "a" in _turns(backends, 12.0, 3)


def test_backends_choose_one_that_refused_when_all_are_down() -> None:
    a, b, c = _targets("abc")
    backends = Backends([a, b, c])
    for target, is_silent in ((a, False), (b, True), (c, False)):
        backends.failed(target, "down", 10.0, is_silent=is_silent)
    assert sorted(_turns(backends, 10.0, 4)) == list("aacc")
    silent = Backends([b])
    silent.failed(b, "no answer", 10.0, is_silent=True)
    assert _turns(silent, 10.0, 2) == "--"
    assert _turns(silent, 12.0, 2) == "b-"


def test_backends_remember_failures_when_the_list_changes() -> None:
    a, b = _targets("ab")
    backends = Backends([a, b])
    backends.failed(a, "refused", 10.0)
    backends.replace([*_targets("ab"), Target("c", "192.0.2.9", 80)])
    assert backends.down() == {"a": "refused"}
    assert set(_turns(backends, 10.0, 4)) == {"b", "c"}
    backends.replace([Target("a", "192.0.2.77", 80)])  # the name has another address now
    assert backends.down() == {}


def test_backends_never_choose_one_that_rests() -> None:
    backends = Backends([*_targets("ab"), Target("r", "192.0.2.9", 80, weight=0)])
    assert _turns(backends, 0.0, 4) == "abab"
    assert backends.keys == {"a", "b", "r"}
    backends.replace([Target("r", "192.0.2.9", 80, weight=0)])
    assert backends.choose(0.0) is None
    backends.replace([Target("r", "192.0.2.9", 80)])
    assert _turns(backends, 0.0, 2) == "rr"


def test_client_keeps_its_backend_while_that_is_up() -> None:
    backends = Backends(_targets("abc"))
    own = backends.choose(0.0, client="10.0.0.7")
    assert own is not None
    assert {backends.choose(0.0, client="10.0.0.7") for _ in range(5)} == {own}
    backends.failed(own, "refused", 0.0)
    (other,) = {backends.choose(1.0, client="10.0.0.7") for _ in range(5)}
    assert other not in (own, None)
    assert backends.choose(RETRY_SECONDS, client="10.0.0.7") is own
    backends.answered(own)
    assert {backends.choose(9.0, client="10.0.0.7") for _ in range(5)} == {own}


def test_backends_ignore_news_of_removed_ones() -> None:
    a, b = _targets("ab")
    backends = Backends([a, b])
    backends.replace([b])
    backends.failed(a, "refused", 10.0)
    backends.answered(a)
    assert backends.down() == {}
    assert _turns(backends, 10.0, 3) == "bbb"


@given(st.lists(st.tuples(st.integers(0, 3), st.sampled_from(["answered", "refused", "silent", "spared", "wait"]))))
def test_backends_count_those_that_are_down(events: list[tuple[int, str]]) -> None:
    """While a backend is up, one is chosen; a backend that is down is chosen only after its pause."""
    targets = _targets("abcd")
    backends = Backends(targets)
    now = 0.0
    for index, event in events:
        target = targets[index]
        match event:
            case "answered":
                backends.answered(target)
            case "spared":
                backends.spared(target)
            case "wait":
                now += 1.5
            case _:
                backends.failed(target, event, now, is_silent=event == "silent")
        assert backends._down == len(backends.down())
        chosen = backends.choose(now)
        if len(backends.down()) < 4:
            assert chosen is not None
            assert not chosen.reason or now >= chosen.down_until
        if chosen is not None:
            backends.spared(chosen)


def test_backup_is_chosen_while_no_other_is_up() -> None:
    targets = _targets("abz")
    targets[-1].is_backup = True
    backends = Backends(targets)
    assert {chosen.key for _ in range(6) if (chosen := backends.choose(0.0))} == {"a", "b"}
    for target in targets[:2]:
        backends.failed(target, "refused", 0.0)
    assert {chosen.key for _ in range(3) if (chosen := backends.choose(1.0))} == {"z"}
    assert backends.choose(RETRY_SECONDS) in targets[:2], "one connection finds out whether it is back"
    for target in targets[:2]:
        target.illness = "ill"
    backends.replace(targets)
    assert backends.choose(RETRY_SECONDS) is targets[-1]


def test_drained_backend_keeps_its_counts() -> None:
    """An operator waits for the backend's last connection to end."""
    backends = Backends(_targets("a"))
    target = backends.choose(0.0)
    backends.answered(target)
    target.connections = 3
    for weight in (0, 0, 1):
        backends.replace([Target("a", *target.address, weight=weight)])
        assert backends.traffic() == {"a": (3, 1, 0)}
    assert backends.choose(0.0) is target
