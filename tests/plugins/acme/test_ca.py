"""The agent's process orders from Pebble, and says why an order fails."""

import io
import json
import subprocess
import sys
import threading  # noqa: TID251 -- the stub serves beside the test's event loop
import time
from contextlib import contextmanager
from email.utils import formatdate
from http.server import BaseHTTPRequestHandler, HTTPServer
from types import SimpleNamespace

import anyio
import pytest
import requests
from acme import messages
from tests.support.certificates import Authority
from tests.support.servers.pebble import DAY, HMAC_KEY, open_pebble
from tests.support.users import outside_user_namespace

from kubevip import Duration
from kubevip.testing import free_port, make_host
from kubevip_acme import _client
from kubevip_acme._ca import Ca, CaError, _describe_account
from kubevip_acme._client import make_key
from kubevip_acme._config import AcmeConfig, DnsCommand, ExternalAccount
from kubevip_keeper.x509 import read_certificates

pytestmark = [pytest.mark.netns, pytest.mark.process]  # Pebble's ports need a loopback interface of their own

NAME = "shop.example.org"


@pytest.fixture(scope="module")
def pebble(tmp_path_factory):
    directory = tmp_path_factory.mktemp("pebble")
    settings = {"externalAccountBindingRequired": True, "domainBlocklist": ["blocked.example.org"]}
    settings["profiles"] = {"short": {"validityPeriod": DAY}}
    with open_pebble(directory, "127.0.0.1", Authority(directory), sites_at="127.0.0.9", **settings) as opened:
        yield opened


def configure(pebble, directory, /, **changes):
    (directory / "hmac").write_text(f"{HMAC_KEY}\r\n")
    keys = {
        "directory": pebble.url,
        "ca_file": pebble.ca_file,
        "dns": DnsCommand(command=tuple(pebble.dns_command)),
        "external_account": ExternalAccount(key_id="customer", hmac_key_file=directory / "hmac"),
    }
    return AcmeConfig(names=(NAME,), accept_terms=True, **keys | changes)


def order(config, directory, name=NAME, account_key=None):
    return anyio.run(Ca(make_host(state_dir=directory)).order, config, account_key or make_key(), name)


def fail(config, directory, name=NAME):
    with pytest.raises(CaError) as raised:
        order(config, directory, name)
    assert "PRIVATE" not in str(raised.value)
    return raised.value


@pytest.mark.long
@outside_user_namespace
def test_wildcard_gets_the_profile_and_a_window(pebble, tmp_path):
    config = configure(pebble, tmp_path, profile="short")
    account_key = make_key()
    pem = order(config, tmp_path, "*.example.org", account_key)
    certificate, _ = read_certificates(pem)
    assert certificate.names == ("*.example.org",)
    assert certificate.not_after - certificate.not_before == DAY - 1

    accounts = pebble.count_accounts()
    (tmp_path / "hmac").unlink()  # only a registration needs it
    other = order(config, tmp_path, NAME, account_key)
    assert pebble.count_accounts() == accounts

    pebble.set_window(pem, "2001-09-09T01:46:40Z", "2001-09-09T02:46:40+00:00")
    windows, seconds = anyio.run(Ca(make_host(state_dir=tmp_path)).ask_windows, config, [pem, other])
    assert windows[0] == [1e9, 1e9 + 3600]
    assert windows[1][1] > time.time()  # noqa: TID251
    assert seconds == pytest.approx(6 * 3600, abs=60)


@pytest.mark.long
@outside_user_namespace
@pytest.mark.parametrize(
    ("changes", "kind", "words"),
    [
        ({"ca_file": None}, "untrusted", "issuer"),
        ({"directory": "https://127.0.0.1:1/dir"}, "unreachable", "refused"),
        ({"directory": "https://127.0.0.1:14000/other"}, "directory", "404"),
        ({"external_account": None}, "account", "externalAccountBinding"),
        ({"profile": "none"}, "invalidProfile", "profile"),
        ({"dns": None}, "validation", NAME),
        ({"dns": DnsCommand(command=("true",))}, "validation", "TXT"),
        ({"dns": DnsCommand(command=("sleep", "9"), timeout=Duration(0.1))}, "command", "killed"),
        (
            {"dns": DnsCommand(command=("sh", "-c", "echo bad $T; exit 3"), environment={"T": "x7"})},
            "command",
            "bad ***",
        ),
    ],
    ids=lambda it: it if isinstance(it, str) else "",
)
def test_failure_has_a_kind_and_a_reason(pebble, tmp_path, changes, kind, words):
    error = fail(configure(pebble, tmp_path, **changes), tmp_path)
    assert (error.kind, words in str(error)) == (kind, True), error
    assert not (tmp_path / "automatic-certificates/acme/challenge").exists()


@pytest.mark.long
@outside_user_namespace
def test_ca_refuses_a_name_or_a_wrong_key(pebble, tmp_path):
    config = configure(pebble, tmp_path)
    assert fail(config, tmp_path, "blocked.example.org").kind == "rejectedIdentifier"
    for wrong in (HMAC_KEY[::-1], "é"):
        (tmp_path / "hmac").write_text(wrong)
        error = fail(config, tmp_path)
        assert (error.kind, wrong in str(error)) == ("account", False)


@pytest.fixture
def disturb(pebble, monkeypatch):
    """Run the client in this process. The first request to each URL meets the fault that the test chooses."""
    send = _client._Adapter.send
    sleep = time.sleep  # noqa: TID251 -- the client has no event loop

    def publish(message):
        record = {"KUBEVIP_ACTION": "add", "KUBEVIP_RECORD": f"_acme-challenge.{NAME}"}
        subprocess.run(pebble.dns_command, env=record | {"KUBEVIP_VALUE": message["challenge"]}, check=True)

    def choose(fault):
        seen = set()

        def send_badly(adapter, request, **keys):
            if request.url in seen:
                return send(adapter, request, **keys)
            if isinstance(fault, int):
                seen.add(request.url)
                response = requests.Response()
                response.status_code, response.url, response.raw = fault, request.url, io.BytesIO(LIMITED.encode())
                response.headers["Retry-After"] = "2"
                return response
            if fault == "lost answer":
                response = send(adapter, request, **keys)
                if not response.ok:  # Pebble has rejected the nonce
                    return response
            seen.add(request.url)
            raise requests.ConnectionError

        monkeypatch.setattr(_client._Adapter, "send", send_badly)

    monkeypatch.setattr(time, "sleep", lambda seconds: sleep(seconds / 20))
    monkeypatch.setattr(_client, "_write", publish)
    monkeypatch.setattr(sys, "stdin", io.StringIO("{}\n"))
    return choose


@pytest.mark.parametrize("fault", [503, 429, "lost request", "lost answer"])
def test_passing_fault_at_each_step_keeps_the_order(pebble, tmp_path, disturb, fault):
    request = _describe_account(configure(pebble, tmp_path), make_key())
    issued = pebble.count_issued()
    disturb(fault)
    pem = _client.order({**request, "name": NAME, "profile": None, "challenge_type": "dns-01"}, _client._Network())
    assert (read_certificates(pem)[0].names, pebble.count_issued()) == ((NAME,), issued + 1)


@pytest.mark.long
@outside_user_namespace
def test_replaced_account_is_deactivated(pebble, tmp_path):
    config = configure(pebble, tmp_path)

    def replace(key):
        return anyio.run(Ca(make_host(state_dir=tmp_path)).replace_account, config, key)

    old, was_known = replace(make_key())
    assert not was_known
    (tmp_path / "hmac").write_text(HMAC_KEY[::-1])
    with pytest.raises(CaError):  # the old account stays, because there is no new one
        replace(old)
    order(config, tmp_path, account_key=old)

    (tmp_path / "hmac").write_text(HMAC_KEY)
    for _ in range(2):  # the second time as after an interrupted command
        new, was_known = replace(old)
        assert was_known
    with pytest.raises(CaError) as raised:
        order(config, tmp_path, account_key=old)
    assert raised.value.kind == "deactivated"
    (tmp_path / "hmac").unlink()  # the new account is registered already
    order(config, tmp_path, account_key=new)


@contextmanager
def serve_stub(authority, status, retry_after, body):
    """Yield the URL of a CA that answers every request alike."""

    class Handler(BaseHTTPRequestHandler):
        def do_GET(self):
            self.send_response(status)
            self.send_header("Retry-After", retry_after)
            self.end_headers()
            self.wfile.write(body.encode())

    with HTTPServer(("127.0.0.1", free_port()), Handler) as server:
        server.socket = authority.server("127.0.0.1").wrap_socket(server.socket, server_side=True)
        threading.Thread(target=server.serve_forever, args=[0.01], daemon=True).start()
        try:
            yield f"https://127.0.0.1:{server.server_port}/"
        finally:
            server.shutdown()


LIMITED = json.dumps({"type": "urn:ietf:params:acme:error:rateLimited", "detail": "too many orders"})


@pytest.mark.parametrize(
    ("status", "header", "body", "kind", "seconds"),
    [
        (429, "7200", LIMITED, "rateLimited", 7200),
        (503, "DATE", "<html>", "unavailable", 7200),
        pytest.param(429, "9" * 30, LIMITED, "rateLimited", 0, marks=pytest.mark.long),  # the client repeats it
        (200, "7200", "[]", "directory", 0),
    ],
    ids=["seconds", "date", "too large", "junk"],
)
def test_failure_has_the_cas_retry_after(tmp_path, monkeypatch, status, header, body, kind, seconds):
    monkeypatch.setenv("TZ", "XXX-9")
    authority = Authority(tmp_path)
    header = header.replace("DATE", formatdate(time.time() + seconds, usegmt=True))  # noqa: TID251
    with serve_stub(authority, status, header, body) as url:
        error = fail(AcmeConfig(names=(NAME,), accept_terms=True, directory=url, ca_file=authority.file), tmp_path)
    assert (error.kind, error.retry_after_seconds) == (kind, pytest.approx(seconds, abs=100))


@pytest.mark.parametrize(
    ("status", "error", "kind", "words"),
    [
        ("pending", {"type": "urn:ietf:params:acme:error:connection", "detail": "no route"}, "validation", "no route"),
        ("invalid", {"type": "urn:ietf:params:acme:error:caa", "detail": "forbidden"}, "caa", "forbidden"),
        ("invalid", {}, "validation", "no reason"),
    ],
)
def test_failed_validation_ends_the_order_in_any_form(monkeypatch, status, error, kind, words):
    """step-ca leaves the authorization pending, and ZeroSSL may send an empty error."""
    offer = {"type": "http-01", "url": "https://ca/1", "token": "a" * 43, "status": status, "error": error}
    body = {"identifier": {"type": "dns", "value": NAME}, "status": status, "challenges": [offer]}
    answers = [(SimpleNamespace(body=messages.Authorization.from_json(body)), None)]
    monkeypatch.setattr(time, "sleep", lambda seconds: None)
    with pytest.raises(_client.Failure, match=words) as raised:
        _client._wait_for_validation(SimpleNamespace(poll=lambda _: answers.pop()), None)
    assert raised.value.kind == kind


@pytest.fixture
def refuse_lookups(monkeypatch):
    """Make the CA one of those that refuse every request without their credentials."""

    def refuse(client, account):
        raise messages.Error.with_code("unauthorized", detail="no credentials")

    monkeypatch.setattr(_client.ClientV2, "query_registration", refuse)


@pytest.mark.usefixtures("refuse_lookups")
@pytest.mark.parametrize(("key_id", "file", "kind"), [("wrong", "hmac", "account"), ("customer", "missing", "file")])
def test_wrong_credentials_are_not_called_deactivated(pebble, tmp_path, key_id, file, kind):
    config = configure(pebble, tmp_path, external_account=ExternalAccount(key_id=key_id, hmac_key_file=tmp_path / file))
    with pytest.raises((_client.Failure, OSError)) as raised:
        _client.order(_describe_account(config, make_key()), _client._Network())
    assert _client._explain(raised.value)[0] == kind


@pytest.mark.usefixtures("refuse_lookups")
def test_refused_key_is_not_reported_as_deactivated(pebble, tmp_path, monkeypatch):
    register = _client._register
    request = _describe_account(configure(pebble, tmp_path), make_key())

    def register_once(*arguments):
        register(*arguments)
        request["key_id"] = "used up"

    monkeypatch.setattr(_client, "_register", register_once)
    assert not _client.replace_account(request, _client._Network())["was_known"]
