"""The page in Chromium: it stays fresh, works without scripts, and can be read by everybody."""

from __future__ import annotations

from collections.abc import AsyncGenerator, Callable, Generator, Mapping
from contextlib import asynccontextmanager
from pathlib import Path
from typing import Any

import pytest
from anyio import to_thread
from tests.plugins.web.states import DOWN, NOW, backend, election, listener, member, status, vip
from tests.support.browser import PROGRAM, Browser, open_browser

from kubevip.testing import free_port
from kubevip_observing import server
from kubevip_web import _site
from kubevip_web._facts.history import History
from kubevip_web._site import Site

pytestmark = [
    pytest.mark.anyio,
    pytest.mark.on_asyncio,
    pytest.mark.skipif(PROGRAM is None, reason="chromium is not installed"),
    pytest.mark.process,
]

#: All texts whose contrast to their background is below 4.5 (WCAG 2.2, 1.4.3), with that contrast.
TOO_FAINT = """
(() => {
  const light = (colour) => {
    const [r, g, b] = colour.match(/[\\d.]+/g).map((it) => it / 255)
      .map((it) => (it <= 0.04045 ? it / 12.92 : ((it + 0.055) / 1.055) ** 2.4));
    return 0.2126 * r + 0.7152 * g + 0.0722 * b;
  };
  const behind = (element) => {
    for (let it = element; it; it = it.parentElement) {
      const colour = getComputedStyle(it).backgroundColor;
      if (!/, 0\\)$/.test(colour)) return colour;
    }
    return "rgb(255, 255, 255)";
  };
  const texts = document.createTreeWalker(document.body, NodeFilter.SHOW_TEXT), found = [];
  while (texts.nextNode()) {
    const element = texts.currentNode.parentElement;
    if (!texts.currentNode.data.trim() || !element.checkVisibility() || element.closest("svg")) continue;
    const pair = [light(getComputedStyle(element).color), light(behind(element))].sort((a, b) => b - a);
    const contrast = (pair[0] + 0.05) / (pair[1] + 0.05);
    if (contrast < 4.5) found.push(`${contrast.toFixed(1)} ${texts.currentNode.data}`);
  }
  return found;
})()
"""


@pytest.fixture(scope="module")
def browser(tmp_path_factory: pytest.TempPathFactory) -> Generator[Browser]:
    with open_browser(tmp_path_factory.mktemp("chromium")) as browser:
        yield browser


@asynccontextmanager
async def site(
    said: dict[str, Any], *, host: str = "127.0.0.1", port: int = 0, token: str | None = None
) -> AsyncGenerator[str]:
    """Serve the page of a node that says this of itself, as it is at the time, and yield its address.

    With a `token` it leads to the pages of other nodes.
    """

    async def tell() -> Mapping[str, object]:
        return said

    port, node = port or free_port(), said["node"]
    its = Site(node, tell, History(began_at=NOW - 9000), lambda: token, port if token else 0)
    async with server.serving(its.answer, host, port, name="web", methods=("GET", "POST")):
        yield f"http://{host}:{port}/"


async def in_thread(look: Callable[[], None]) -> None:
    await to_thread.run_sync(look)


async def test_page_follows_the_node_without_a_reload(browser: Browser, monkeypatch: pytest.MonkeyPatch) -> None:
    """The focus stays; the filter works while it is typed; the page reports a node that is gone."""
    monkeypatch.setattr(_site, "FRESH_SECONDS", 0.0)
    monkeypatch.setattr(_site, "MAX_TIME_FRACTION", 1.0)
    said = status(vips=[vip(0), vip(1, "n2")])
    async with site(said) as address:

        def look() -> None:
            browser.go(address)
            browser.run("document.querySelector('summary').focus(), document.querySelector('details').open = true")
            assert browser.run("document.title") == "All is well · n1 · kubevip"
            said["vips"] = [vip(0, None), vip(1, "n2")]
            browser.wait_until("document.title == '1 problem · n1 · kubevip'")
            assert "nobody holds vip vip0" in browser.run("document.getElementById('problems').textContent")
            assert (
                browser.run("document.activeElement.nodeName + document.querySelector('details').open") == "SUMMARYtrue"
            )
            browser.run("document.getElementById('filter').focus()")
            browser.call("Input.insertText", text="n2")
            browser.wait_until("document.querySelectorAll('#addresses tbody tr').length == 1")
            assert browser.run("location.search") == "?q=n2"
            assert browser.complaints == []

        await in_thread(look)

    def look_again() -> None:
        browser.wait_until("document.getElementById('stale')?.textContent.startsWith('This node has not answered')")
        browser.complaints.clear()

    await in_thread(look_again)


async def test_heading_follows_a_failover(browser: Browser, monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr(_site, "FRESH_SECONDS", 0.0)
    monkeypatch.setattr(_site, "MAX_TIME_FRACTION", 1.0)
    said = status()
    async with site(said) as address:

        def look() -> None:
            browser.go(address)
            said["node"] = "n2"  # another node answers at the virtual IP
            browser.wait_until("document.querySelector('header b').textContent == 'n2'")

        await in_thread(look)


async def test_page_works_without_scripts(browser: Browser) -> None:
    async with site(status(vips=[vip(0), vip(1, "n2")])) as address:

        def look() -> None:
            browser.call("Emulation.setScriptExecutionDisabled", value=True)
            try:
                browser.go(address)
                assert browser.run("document.querySelectorAll('#addresses tbody tr').length") == 2
                assert browser.run("document.querySelector('noscript meta') != null")
                browser.run("document.getElementById('filter').value = 'n2'")
                browser.run("document.querySelector('[role=search] button').click()")
                browser.wait_for_load()
                assert browser.run("document.querySelectorAll('#addresses tbody tr').length") == 1
                assert browser.complaints == []
            finally:
                browser.call("Emulation.setScriptExecutionDisabled", value=False)

        await in_thread(look)


async def test_browser_stays_signed_in_from_page_to_page(browser: Browser) -> None:
    """A browser sends no cookie with a link from another site, such as another node's (SameSite=Strict)."""
    token, port = "0123456789abcdef", free_port()
    members = [member("n1", address="127.0.0.1:1"), member("n2", address="127.0.0.2:1")]
    said = {name: status(node=name, elections=[election(*members)]) for name in ("n1", "n2")}
    async with (
        site(said["n1"], port=port, token=token) as first,
        site(said["n2"], host="127.0.0.2", port=port, token=token) as second,
    ):

        def look() -> None:
            for address in (second, first):
                browser.go(address)
                browser.wait_until("document.getElementById('token') != null")
                browser.run(f"document.getElementById('token').value = '{token}'")
                browser.run("document.querySelector('form').requestSubmit()")
                browser.wait_until("document.getElementById('verdict') != null")
                assert browser.run("document.cookie") == ""  # no script reads it
            browser.run("document.querySelector('#members a').click()")
            browser.wait_until("document.title == 'All is well · n2 · kubevip'")
            browser.complaints.clear()  # about the answers 401

        await in_thread(look)


async def test_page_can_be_read_on_any_screen(browser: Browser, tmp_path: Path) -> None:
    """In light and dark each text has contrast enough, and 320 pixels suffice (WCAG 2.2, 1.4.3 and 1.4.10)."""
    backends = [backend(), backend("192.0.2.22:80", **DOWN)]
    said = status(vips=[vip(0), vip(1, "n2"), vip(2, None)], listeners=[listener(0, backends), listener(1)])
    async with site(said) as address:

        def look() -> None:
            for scheme in ("light", "dark"):
                scheme_of_screen = [{"name": "prefers-color-scheme", "value": scheme}]
                browser.call("Emulation.setEmulatedMedia", features=scheme_of_screen)
                for width in (1280, 320):
                    browser.size(width, 800)
                    browser.go(address)
                    assert browser.run(TOO_FAINT) == []
                    assert browser.run("document.documentElement.scrollWidth") <= width
            assert browser.complaints == []

        await in_thread(look)
