from __future__ import annotations

import pytest

from kubevip_dataplane._worker.checks import Verdict


@pytest.mark.parametrize(
    ("answers", "reasons"),
    [
        ("+", ["up"]),
        ("-", ["down"]),
        ("+--+---", ["up", "up", "up", "up", "up", "up", "down"]),
        ("-+-++", ["down", "down", "down", "down", "up"]),
    ],
)
def test_verdict_turns_after_answers_in_a_row(answers: str, reasons: list[str]) -> None:
    verdict = Verdict(rise=2, fall=3)
    seen: list[str] = []
    for answer in answers:
        verdict.record_answer("" if answer == "+" else "ill")
        seen.append("down" if verdict.reason else "up")
    assert seen == reasons


def test_verdict_of_a_predecessor_stands_until_it_turns() -> None:
    verdict = Verdict(rise=2, fall=3, reason="refused")
    assert not verdict.record_answer("")
    assert verdict.record_answer("silent")
    assert verdict.reason == "silent"
    assert [verdict.record_answer(""), verdict.record_answer("")] == [False, True]
    assert verdict.reason == ""
