"""When a certificate is ordered, and which record the members keep."""

from itertools import pairwise

import pytest
from hypothesis import given
from hypothesis import strategies as st

from kubevip_acme import _records as rules
from kubevip_acme._config import LETS_ENCRYPT, AcmeConfig
from kubevip_acme._problems import find_problems
from kubevip_acme._records import Record

HOUR, DAY, NOW = 3600, 86400, 1.8e9
SHOP = "shop.example.org"
CONFIG = AcmeConfig(names=(SHOP.upper(),), accept_terms=True)
EMPTY = Record(LETS_ENCRYPT, SHOP)


def issue(days, record=EMPTY, at=NOW):
    return rules.note_certificate(record, at, f"certificate of {at}", at, at + days * DAY)


def find_time(record):
    return rules.find_order_time(record, NOW)


def list_failed_attempts(record, seconds, *, is_interrupted=False):
    """Return the times of the attempts, from the first that is due."""
    times = []
    now = max(NOW, rules.find_order_time(record, NOW))
    while not times or now < times[0] + seconds:
        times.append(now)
        record = rules.begin_attempt(record, now)
        record = record if is_interrupted else rules.note_failure(record, now, "dns", "NXDOMAIN")
        now = rules.find_order_time(record, now)
    return times


@pytest.mark.parametrize("is_interrupted", [False, True])
@pytest.mark.parametrize("record", [EMPTY, issue(90), issue(6)], ids=["new", "90 days", "6 days"])
def test_wrong_name_stays_within_lets_encrypts_limits(record, is_interrupted):
    times = list_failed_attempts(record, 3650 * DAY, is_interrupted=is_interrupted)
    assert min(sixth - first for first, sixth in zip(times, times[5:], strict=False)) > HOUR
    assert len(times) - 3650 < 1152


@pytest.mark.parametrize("days", [0.001, 6, 45, 90])
def test_renewal_begins_at_two_thirds_and_has_tries(days):
    times = list_failed_attempts(issue(days), days * DAY / 3)
    assert times[0] == pytest.approx(NOW + days * DAY * 2 / 3, abs=0.01)
    assert len(times) >= 6


@pytest.mark.parametrize(("asked", "waited"), [(0, 120), (-5, 120), (HOUR, HOUR), (7 * DAY, 7 * DAY), (1e18, 8 * DAY)])
def test_retry_after_lengthens_the_delay(asked, waited):
    failed = rules.note_failure(rules.begin_attempt(EMPTY, NOW), NOW, "rateLimited", "", asked)
    assert rules.find_order_time(failed, NOW) == NOW + waited


def test_short_certificate_recovers_soon_after_expiry():
    times = list_failed_attempts(issue(1), DAY)
    assert max(later - first for first, later in pairwise(times)) < 2 * HOUR


def test_outage_delays_all_names_but_only_briefly():
    other = Record(LETS_ENCRYPT, "other.example.org")
    failed = rules.note_failure(EMPTY._replace(attempts=30), NOW, "unreachable", "")
    assert rules.choose_next([failed, other], find_time) == (NOW + 960, other.name)
    assert rules.note_failure(rules.begin_attempt(failed, NOW), NOW, "validation", "").retry_at < NOW + HOUR
    assert rules.choose_next([failed, rules.request_order(other)], find_time)[0] < NOW
    assert rules.choose_next([rules.note_failure(failed, NOW, "rateLimited", "", DAY), other], find_time)[0] < NOW
    unavailable = rules.note_failure(failed, NOW, "unavailable", "", DAY)
    assert rules.choose_next([unavailable, other], find_time)[0] == NOW + DAY


@pytest.mark.parametrize("ahead", [600, DAY, 365 * DAY])
def test_attempt_with_a_wrong_clock_does_not_block(ahead):
    begun = rules.begin_attempt(issue(90), NOW + ahead)
    assert rules.find_order_time(begun, NOW, age_seconds=20) == NOW + 100
    refused = rules.note_failure(begun, NOW + ahead, "rateLimited", "", HOUR)
    assert rules.find_order_time(refused, NOW, age_seconds=20) == NOW + HOUR - 20


def test_record_of_0_7_0_keeps_its_retry_after():
    stored = rules.note_failure(EMPTY, NOW, "rateLimited", "", DAY)._asdict()
    del stored["retry_after_seconds"]
    assert find_time(rules.read_record(stored)) == NOW + DAY


def test_certificate_that_is_due_at_once_makes_no_loop():
    record = rules.note_certificate(rules.begin_attempt(EMPTY, NOW), NOW, "pem", NOW - 80 * DAY, NOW + 10 * DAY)
    assert (record.pem, record.error, rules.find_order_time(record, NOW)) == ("pem", "clock", NOW + 120)


@pytest.mark.parametrize(("start", "end", "day"), [(-2, 0, -1), (10, 20, 15), (0, 90, None), (70, 80, None)])
def test_window_of_the_ca_can_only_advance(start, end, day):
    chosen = rules.choose_earlier_time(issue(90), NOW + start * DAY, NOW + end * DAY, 0.5)
    assert chosen == (day and NOW + day * DAY)


@given(st.lists(st.sampled_from(["request", "begin", "fail", "issue", "backdate"]), max_size=8))
def test_each_change_outranks_the_record_before(steps):
    record = EMPTY
    for number, step in enumerate(steps):
        now = NOW + number
        changed = {
            "request": rules.request_order(record),
            "begin": rules.begin_attempt(record, now),
            "fail": rules.note_failure(record, now, "dns", ""),
            "issue": issue(90, record, now),
            "backdate": issue(90, record, now - HOUR),
        }[step]
        assert changed.rank > record.rank
        assert changed.digest != record.digest
        record = changed


def test_later_certificate_and_older_account_win():
    assert issue(90, at=NOW + 1).rank > issue(90)._replace(revision=50).rank
    older, newer = (Record(LETS_ENCRYPT, pem="key", not_before=NOW + it) for it in (0, 1))
    assert older.rank > newer.rank


def test_stored_record_keeps_its_fields_and_digest():
    stored = {"directory": "https://ca/", "name": "a.org", "pem": "p", "not_before": 1.0, "not_after": 2.0}
    stored |= {"revision": 3, "attempts": 4, "retry_at": 5.0, "error": "dns", "reason": "r"}
    record = rules.read_record(stored | {"of_a_later_version": 1})
    assert (record._asdict(), record.digest) == (stored | {"retry_after_seconds": 8 * DAY}, "75656eb15b18")


def test_replaced_account_outranks_all_earlier_ones():
    first, unseen = (Record(LETS_ENCRYPT, pem="key", not_before=it) for it in (NOW, 0.0))
    second = rules.replace_account(first, "second", NOW)
    third = rules.replace_account(second, "third", NOW - DAY)  # with a clock that is behind
    assert third.not_before < second.not_before < unseen.not_before
    assert third.rank > second.rank > unseen.rank > first.rank


def test_old_ca_serves_until_the_new_one_has_issued():
    old = issue(90, Record("https://staging/", SHOP))
    assert rules.choose_served([old, rules.begin_attempt(EMPTY, NOW)], CONFIG) == {SHOP: old}
    assert rules.choose_served([issue(6), old], CONFIG) == {SHOP: issue(6)}


FAILED = rules.note_failure(rules.begin_attempt(issue(90), NOW), NOW, "dns", "NXDOMAIN")


@pytest.mark.parametrize(
    ("record", "day", "expected"),
    [
        (issue(90), 65, []),
        (rules.begin_attempt(EMPTY, NOW), 0, [("acme-missing", True)]),
        (FAILED, 65, [("acme-failed", False)]),
        (FAILED, 91, [("acme-failed", True)]),
    ],
)
def test_problem_is_urgent_if_clients_notice_it(record, day, expected):
    found = list(find_problems(CONFIG, {record.key: record}, NOW + day * DAY, find_time))
    assert [(it.kind, it.is_urgent) for it in found] == expected
    assert all(it.objects == (SHOP,) and it.remedy for it in found)
    assert "certificate of 1" not in repr([found, record])
