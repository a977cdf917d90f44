"""Tokens, and the limit on wrong ones."""

import pytest
from attrs import evolve

from kubevip_cluster._member.admission import MAX_ADDRESSES, MAX_FAILURES, PERIOD_SECONDS, Failures, JoinError
from kubevip_cluster._token import Token, TokenError

KEY = b"the key of the CA"
TOKEN = Token.issue(KEY, "the certificate", 1000)


def test_token_is_valid_until_it_expires():
    token = Token.parse(f" {TOKEN.write()}\n")
    token.verify(KEY, 999)
    with pytest.raises(TokenError, match="expired"):
        token.verify(KEY, 1000)


def test_token_names_only_its_own_cluster():
    assert TOKEN.is_for("the certificate")
    assert not TOKEN.is_for("another certificate")


@pytest.mark.parametrize("token", [evolve(TOKEN, expires_at=2000), Token.issue(b"other", "the certificate", 1000)])
def test_token_is_wrong_when_extended_or_of_another_key(token):
    with pytest.raises(TokenError, match="wrong"):
        token.verify(KEY, 0)


@pytest.mark.parametrize("text", ["", TOKEN.write()[:-1], TOKEN.write() + "0", TOKEN.write().replace("1000", "١٠")])  # noqa: RUF001
def test_error_does_not_repeat_a_malformed_token(text):
    with pytest.raises(TokenError) as raised:
        Token.parse(text)
    assert TOKEN.signature not in f"{raised.value} {TOKEN!r}"


def test_address_waits_after_several_wrong_tokens():
    failures = Failures()
    for _ in range(MAX_FAILURES):
        failures.check("192.0.2.1", 100)
        failures.count("192.0.2.1", 100)
    with pytest.raises(JoinError, match="try again in"):
        failures.check("192.0.2.1", 101)
    failures.check("192.0.2.2", 101)
    failures.check("192.0.2.1", 100 + PERIOD_SECONDS)


def test_many_addresses_together_are_limited_too():
    failures = Failures()
    for number in range(MAX_ADDRESSES):
        failures.count(f"2001:db8::{number}", 100)
    with pytest.raises(JoinError):
        failures.check("192.0.2.2", 101)
