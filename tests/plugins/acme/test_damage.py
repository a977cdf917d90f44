"""Which records count as damaged."""

import math

import pytest
from tests.support.acme_records import damage, issue
from tests.support.certificates import make_certificate

from kubevip_acme._client import make_key
from kubevip_acme._config import LETS_ENCRYPT
from kubevip_acme._damage import find_damage
from kubevip_acme._records import Record, read_record

GOOD = issue("a.org")
ACCOUNT = Record(LETS_ENCRYPT, "", make_key(), 1.8e9)


def is_accepted(value):
    record = read_record(value)
    return record is not None and not find_damage(record)


@pytest.mark.parametrize(
    "record",
    [
        GOOD,
        GOOD._replace(not_before=GOOD.not_before + 3600),
        GOOD._replace(pem=GOOD.pem + make_certificate("unrelated").pem.decode()),
        issue("a.org", age_days=100),
        issue("a.org", age_days=-10),
        issue("*.a.org"),
        Record(LETS_ENCRYPT, "a.org", attempts=1, retry_at=-1.0, error="dns"),
        ACCOUNT,
        ACCOUNT._replace(not_before=-1.8e9),
    ],
    ids=["usual", "backdated", "other path", "expired", "future", "wildcard", "none", "account", "replaced account"],
)
def test_intact_record_is_accepted(record):
    assert is_accepted(record._asdict())


@pytest.mark.parametrize("part", ["key", "signature", "second signature", "marker"])
def test_one_changed_character_is_found(part):
    assert not is_accepted(damage(GOOD, part)._asdict())


@pytest.mark.computing
def test_each_character_of_an_accounts_key_counts():
    # If a key ends with zero bits, OpenSSL also accepts a wrong count of unused bits.
    pem = next(it for it in iter(make_key, None) if it.endswith("A\n-----END PRIVATE KEY-----\n"))
    changed = (pem[:at] + ("B" if pem[at] == "A" else "A") + pem[at + 1 :] for at in range(len(pem)))
    assert [it for it in changed if not find_damage(ACCOUNT._replace(pem=it))] == []


@pytest.mark.parametrize(
    "change",
    [
        {"name": "b.org"},
        {"name": ""},
        {"name": "../a"},
        {"name": "A.org"},
        {"name": "a\n"},
        {"directory": ""},
        {"pem": ""},
        {"pem": None},
        {"pem": GOOD.pem.ljust(20_001)},
        {"pem": GOOD.pem + "\ud800"},
        {"pem": GOOD.pem.partition("-----BEGIN PRIVATE")[0]},
        {"pem": GOOD.pem.partition("-----BEGIN PRIVATE")[0] + make_key()},
        {"not_before": GOOD.not_before - 1},
        {"not_before": GOOD.not_after + 1},
        {"not_before": math.nan},
        {"not_after": GOOD.not_after + 1},
        {"retry_at": math.inf},
        {"retry_at": "1"},
        {"revision": 1.5},
        {"revision": True},
        {"attempts": -2000},
    ],
    ids=lambda it: next(iter(it)),
)
def test_record_with_a_wrong_field_is_refused(change):
    assert not is_accepted(GOOD._asdict() | change)


@pytest.mark.parametrize("value", [None, [], "pem", {}])
def test_other_json_is_refused(value):
    assert not is_accepted(value)
