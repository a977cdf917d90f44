"""The site asked over HTTP: in a node, by people with and without the token, by programs, and by other sites."""

from __future__ import annotations

import gzip
import logging
from collections.abc import AsyncGenerator, Callable, Mapping
from contextlib import asynccontextmanager
from http.client import HTTPConnection, HTTPResponse
from ipaddress import IPv4Address
from pathlib import Path
from typing import Any
from urllib.parse import urlencode

import pytest
from anyio import to_thread
from tests.plugins.web.states import NOW, listener, member, status, vip

from kubevip import Desired, Group, Host, Instance, Kind, Provider, Section, VirtualIP
from kubevip.testing import FakeAnnouncer, Recorder, free_port, running_app
from kubevip_observing.server import serving
from kubevip_web import _site
from kubevip_web._facts.history import History
from kubevip_web._site import Site
from kubevip_web.plugin import WEB

pytestmark = [pytest.mark.anyio, pytest.mark.on_asyncio]

TOKEN = "0123456789abcdef"


@pytest.fixture(autouse=True)
def no_punishment(monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr(_site, "WRONG_TOKEN_SECONDS", 0.0)


async def ask(
    port: int, path: str = "/", *, method: str = "GET", host: str = "127.0.0.1", form: Any = None, **headers: str
) -> tuple[HTTPResponse, str]:
    """Return the answer and its text; `form` is sent with POST."""

    def request() -> tuple[HTTPResponse, str]:
        connection = HTTPConnection(host, port, timeout=10)
        body = None if form is None else urlencode(form)
        connection.request(method if form is None else "POST", path, body, headers)
        answer = connection.getresponse()
        data = answer.read()
        is_packed = answer.headers["Content-Encoding"] == "gzip"
        return answer, (gzip.decompress(data) if is_packed else data).decode()

    return await to_thread.run_sync(request)


@asynccontextmanager
async def site(
    token: str | None, *, node: str = "n1", host: str = "127.0.0.1", port: int = 0, peers: bool = False, **said: Any
) -> AsyncGenerator[int]:
    """Serve the site of a node that says this of itself, and yield its port."""
    port = port or free_port()

    async def tell() -> Mapping[str, object]:
        return status(node=node, **said)

    its = Site(node, tell, History(began_at=NOW), lambda: token, port if peers else 0)
    async with serving(its.answer, host, port, name="web", methods=("GET", "POST")):
        yield port


async def test_page_of_a_node_needs_no_token_here(tmp_path: Path, monkeypatch: pytest.MonkeyPatch) -> None:
    """With a real node behind it, from its configuration on."""
    monkeypatch.setattr(_site, "FRESH_SECONDS", 0.0)  # else it may show the node as it was before it held the address
    monkeypatch.setattr(_site, "MAX_TIME_FRACTION", float("inf"))

    @asynccontextmanager
    async def open_announcer(config: object, host: Host) -> AsyncGenerator[Any]:
        yield FakeAnnouncer(Recorder())

    port = free_port()
    section = Section(provider="web", data={"listen": f"127.0.0.1:{port}"})
    desired = Desired(
        instances=(Instance(kind=Kind.OBSERVER, name="web", section=section),),
        groups=(Group(name="api", election="single"),),
        vips=(VirtualIP(name="api", address=IPv4Address("192.0.2.1"), group="api", announcers=("bgp",)),),
    )
    bgp: Provider[Any, Any] = Provider(name="bgp", summary="A fake", config=object, open=open_announcer)
    async with running_app(desired, state_dir=tmp_path, announcers=[bgp], observers=[WEB]) as app:
        await app.wait_until(
            lambda seen: all(it.state == "open" for it in seen.services) and any(it.is_held for it in seen.vips)
        )
        answer, text = await ask(port, **{"Accept-Encoding": "gzip"})
    assert answer.status == 200
    assert "default-src 'none'" in answer.headers["Content-Security-Policy"]
    assert "192.0.2.1" in text
    assert "All is well" in text


async def test_people_sign_in_with_the_token(caplog: pytest.LogCaptureFixture) -> None:
    """The log does not have it."""
    caplog.set_level(logging.DEBUG)
    async with site(TOKEN) as port:
        answer, text = await ask(port)
        assert (answer.status, "url=/sign-in" in text, "192.0.0.1" in text) == (401, True, False)
        answer, text = await ask(port, "/sign-in")
        assert (answer.status, 'name="token"' in text, "192.0.0.1" in text) == (200, True, False)
        answer, text = await ask(port, "/sign-in", form={"token": f"{TOKEN}x"})
        assert (answer.status, "The token is wrong" in text, answer.headers["Set-Cookie"]) == (401, True, None)
        answer, _ = await ask(port, "/sign-in", form={"token": TOKEN})
        assert (answer.status, answer.headers["Location"]) == (303, "/")
        cookie = answer.headers["Set-Cookie"].partition(";")[0]
        assert (await ask(port, "/sign-in", Cookie=cookie))[0].headers["Location"] == "/"
        answer, text = await ask(port, Cookie=cookie)
        assert (answer.status, "192.0.0.1" in text, "Sign out" in text) == (200, True, True)
        answer, _ = await ask(port, "/sign-out", form={}, Cookie=cookie)
        assert "Max-Age=0" in answer.headers["Set-Cookie"]
        behind_tls = {"X-Forwarded-Proto": "https"}
        answer, _ = await ask(port, "/sign-in", form={"token": TOKEN}, **behind_tls)
        assert answer.headers["Set-Cookie"].endswith("; Secure")
    assert TOKEN not in caplog.text


async def test_strangers_get_nothing_but_the_form() -> None:
    async with site(TOKEN) as port:
        for path in ("/report", "/?all=1", "/nothing", "/sign-out"):
            assert (await ask(port, path))[0].status == 401
        for name in ("style.css", "live.js", "good.svg"):
            assert (await ask(port, f"/{name}"))[0].status == 200
        assert (await ask(port, "/sign-in", form=[("a", "b")] * 100))[0].status == 401
        assert (await ask(port, Authorization=f"Bearer {TOKEN}"))[0].status == 200


async def test_page_answers_odd_requests() -> None:
    async with site(None) as port:
        assert (await ask(port, "/nothing"))[0].status == 404
        assert (await ask(port, "/../plugin.py"))[0].status == 404
        assert (await ask(port, method="DELETE"))[0].status == 405
        assert (await ask(port, Host="evil.example"))[0].status == 403
        assert (await ask(port, f"/?{'&'.join('q=1' for _ in range(99))}"))[0].status == 200
        text = (await ask(port, "/?q=%3Cb%3E%FF&all"))[1]
        assert "0 of 1 match the filter" in text


@pytest.mark.process
async def test_page_asks_the_status_rarely_however_many_look(monkeypatch: pytest.MonkeyPatch) -> None:
    asked: list[None] = []

    async def tell() -> Mapping[str, object]:
        asked.append(None)
        return status()

    monkeypatch.setattr(_site, "FRESH_SECONDS", 60.0)
    port = free_port()
    its = Site("n1", tell, History(began_at=NOW), lambda: None, 0)
    async with serving(its.answer, "127.0.0.1", port, name="web"):
        for _ in range(5):
            await ask(port)
    assert len(asked) == 1


async def test_pages_of_a_group_ask_each_other(monkeypatch: pytest.MonkeyPatch) -> None:
    """n2 holds the address. n3 has another token, so its page refuses; n4 has none."""
    monkeypatch.setattr("kubevip_web._peers.TIMEOUT_SECONDS", 60.0)
    members = [member(f"n{number}", address=f"127.0.0.{number}:10000") for number in range(1, 5)]
    elections = [{"name": "raft", "members": members}]
    there = {"vips": [vip(why="n1 stopped")], "listeners": [listener(0, connections=7)]}
    async with (
        site(TOKEN, peers=True, elections=elections, vips=[vip(holder="n2")], listeners=[]) as port,
        site(TOKEN, node="n2", host="127.0.0.2", port=port, **there),
        site("another token of theirs", node="n3", host="127.0.0.3", port=port),
    ):
        text = (await ask(port, Authorization=f"Bearer {TOKEN}"))[1]
    assert "n1 stopped" in text
    assert "192.0.0.1:80" in text
    assert f'href="http://127.0.0.2:{port}/"' in text
    assert "without those on n3, n4" in text


async def test_unreadable_token_lets_nobody_in() -> None:
    def fail() -> str:
        from kubevip_web._observer import WebError

        raise WebError("web: tokenFile /x cannot be read")

    its, port = Site("n1", _never, History(began_at=NOW), fail, 0), free_port()
    async with serving(its.answer, "127.0.0.1", port, name="web"):
        assert (await ask(port))[0].status == 503


_never: Callable[[], Any] = lambda: pytest.fail("asked for the status")  # noqa: E731
