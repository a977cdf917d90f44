"""The webhook, against a real server on loopback."""

import json
import threading  # noqa: TID251 -- the server of the standard library
from http.server import BaseHTTPRequestHandler, HTTPServer

import pytest

from kubevip import Section, structure
from kubevip.errors import ConfigError
from kubevip.testing import free_port, make_host
from kubevip_observing.changes import Change, DeliveryError, GroupState
from kubevip_webhook import _posting
from kubevip_webhook._config import WebhookConfig

pytestmark = pytest.mark.anyio

STATE = GroupState(addresses=("192.0.2.75",), is_held=True, holder="n1", reason="n2 is unfit")
GAINED = Change(event="gained", group="web", state=STATE, at=0)


class Handler(BaseHTTPRequestHandler):
    def do_POST(self):
        body = json.loads(self.rfile.read(int(self.headers["Content-Length"])))
        self.server.got.append((self.path, self.headers["Authorization"], body))
        self.send_response_only(self.server.statuses.pop(0))
        self.send_header("Location", "/elsewhere")
        self.end_headers()


@pytest.fixture
def server():
    with HTTPServer(("127.0.0.1", 0), Handler) as server:
        server.got, server.statuses = [], [200]
        threading.Thread(target=server.serve_forever, args=(0.01,)).start()
        yield server
        server.shutdown()


@pytest.fixture
def webhook(server, tmp_path, monkeypatch):
    monkeypatch.setattr(_posting, "PAUSES_SECONDS", (0, 0, 0))
    monkeypatch.setenv("no_proxy", "*")

    def make(**keys):
        data = {"url": f"http://127.0.0.1:{server.server_port}/secret", **keys}
        return _posting.Webhook(structure(Section(provider="webhook", data=data), WebhookConfig), make_host(tmp_path))

    return make


@pytest.mark.process
async def test_webhook_posts_the_facts_with_its_token(server, webhook, tmp_path):
    (tmp_path / "token").write_text("t0ken\n")
    await webhook(tokenFile=str(tmp_path / "token")).deliver(GAINED)
    body = {
        "event": "gained",
        "group": "web",
        "addresses": ["192.0.2.75"],
        "node": "n1",
        "instance": "test",
        "holder": "n1",
        "reason": "n2 is unfit",
        "time": "1970-01-01T00:00:00.000+00:00",
        "text": "n1 holds web (192.0.2.75): n2 is unfit",
    }
    assert server.got == [("/secret", "Bearer t0ken", body)]


async def test_webhook_skips_other_events(server, webhook):
    await webhook(events=["lost"]).deliver(GAINED)
    assert server.got == []


@pytest.mark.process
async def test_webhook_tries_again_while_the_server_is_busy(server, webhook):
    server.statuses = [503, 429, 204]
    await webhook().deliver(GAINED)
    assert len(server.got) == 3


@pytest.mark.process
@pytest.mark.parametrize("status", [307, 404])
async def test_webhook_gives_up_at_a_refusal_or_redirect(server, webhook, status):
    server.statuses = [status]
    with pytest.raises(DeliveryError, match=rf"^127\.0\.0\.1:\d+: status {status}$"):
        await webhook().deliver(GAINED)
    assert len(server.got) == 1


@pytest.mark.process
async def test_failure_names_its_cause_and_not_the_path(webhook):
    with pytest.raises(DeliveryError, match=r"^127\.0\.0\.1:\d+: Connection refused$"):
        await webhook(url=f"http://127.0.0.1:{free_port()}/secret").deliver(GAINED)
    with pytest.raises(DeliveryError, match="/nowhere: No such file"):
        await webhook(tokenFile="/nowhere").deliver(GAINED)


@pytest.mark.parametrize("url", ["file:///secret", "http://a:99999/secret", "http://a/secret\n", "http://a:secret@b/"])
def test_bad_url_is_refused_without_being_shown(webhook, url):
    with pytest.raises(ConfigError) as caught:
        webhook(url=url)
    assert "secret" not in str(caught.value)
