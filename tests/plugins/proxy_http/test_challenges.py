"""`acmeChallenges` answers the current HTTP-01 challenge, and leaves all other requests alone."""

from ipaddress import IPv4Network

import pytest
from tests.support.proxies.http_bench import HttpBench

from kubevip_dataplane.options import WorkerTls
from kubevip_proxy_http._config import HttpOptions, wire_options

PATH = b"/.well-known/acme-challenge/"


@pytest.fixture
def challenge(tmp_path, monkeypatch):
    file = tmp_path / "challenge"
    file.write_text("token.thumbprint")
    monkeypatch.setattr(HttpBench, "wire", lambda _, options: wire_options(HttpOptions(**options), 1, str(file)))
    return file


def fetch(bench, target):
    client = bench.client()
    client.send(b"GET %b HTTP/1.1\r\nHost: x\r\nConnection: close\r\n\r\n" % target)
    head, _, body = bench.rest(client).partition(b"\r\n\r\n")
    return int(head.split()[1]), body


@pytest.mark.parametrize(
    "options", [{}, {"redirect_to_https": True}, {"source_ranges": (IPv4Network("192.0.2.0/24"),)}], ids=str
)
def test_challenge_is_answered_before_all_rules(make_bench, challenge, options):
    assert fetch(make_bench([], acme_challenges=True, **options), PATH + b"token") == (200, b"token.thumbprint")


@pytest.mark.parametrize("rest", [b"", b"tok", b"token/", b"token.thumbprint", b"other", b"../challenge"])
def test_other_token_is_served_as_usual(make_bench, challenge, rest):
    assert fetch(make_bench([], acme_challenges=True, redirect_to_https=True), PATH + rest)[0] == 301


def test_challenge_needs_the_key_and_ends_with_its_file(make_bench, challenge):
    assert fetch(make_bench([], redirect_to_https=True), PATH + b"token")[0] == 301
    bench = make_bench([], acme_challenges=True, redirect_to_https=True)
    challenge.unlink()
    assert fetch(bench, PATH + b"token")[0] == 301
    assert fetch(bench, PATH)[0] == 301


def test_port_with_automatic_certificates_answers_too():
    options = HttpOptions(tls=WorkerTls(automatic_certificates=True))
    assert wire_options(options, 1, "file")["challengeFile"] == "file"
