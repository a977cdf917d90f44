"""A headless Chromium, driven by its DevTools protocol (chromedevtools.github.io/devtools-protocol)."""

from __future__ import annotations

import json
import os
import shutil
import subprocess
from base64 import b64decode
from collections.abc import Generator
from contextlib import closing, contextmanager, suppress
from http.client import HTTPConnection
from pathlib import Path
from typing import Any

from tests.support.waiting import wait_until
from websockets.sync.client import ClientConnection, connect

PROGRAM = shutil.which("chromium")
OPTIONS = (
    "--headless=new",
    "--disable-gpu",
    "--disable-dev-shm-usage",
    "--disable-background-networking",
    "--disable-component-update",
    "--disable-default-apps",
    "--disable-sync",
    "--no-first-run",
    "--hide-scrollbars",
    "--remote-debugging-port=0",
)
SECONDS = 60.0


class Browser:
    """One tab. `complaints` has the lines of its console: errors of scripts, and violations of the page's policy."""

    def __init__(self, connection: ClientConnection) -> None:
        self._connection, self._count, self._events = connection, 0, list[str]()
        self.complaints: list[str] = []
        for domain in ("Page", "Runtime", "Log", "Network"):
            self.call(f"{domain}.enable")

    def call(self, method: str, **params: Any) -> Any:
        """Call a method and return its result."""
        self._count += 1
        self._connection.send(json.dumps({"id": self._count, "method": method, "params": params}))
        while True:
            message = json.loads(self._connection.recv(timeout=SECONDS))
            if message.get("id") == self._count:
                assert "error" not in message, message
                return message["result"]
            self._hear(message)

    def _hear(self, event: Any) -> None:
        self._events.append(event["method"])
        match event:
            case {"method": "Runtime.exceptionThrown", "params": {"exceptionDetails": details}}:
                self.complaints.append(str(details))
            case {"method": "Log.entryAdded", "params": {"entry": {"level": "error" | "warning"} as entry}}:
                self.complaints.append(f"{entry['text']} {entry.get('url', '')}")
            case {"method": "Runtime.consoleAPICalled", "params": {"type": "error" | "warning", "args": args}}:
                self.complaints.append(str(args))

    def go(self, address: str) -> None:
        """Load a page."""
        self._events.clear()
        self.call("Page.navigate", url=address)
        self.wait_for_load()

    def wait_for_load(self) -> None:
        """Return when the page that is on its way has come."""
        while "Page.loadEventFired" not in self._events:
            self._hear(json.loads(self._connection.recv(timeout=SECONDS)))
        self._events.clear()

    def run(self, script: str) -> Any:
        """Return the value of an expression; works also where the page may not run scripts."""
        result = self.call("Runtime.evaluate", expression=script, awaitPromise=True, returnByValue=True)
        assert "exceptionDetails" not in result, result
        return result["result"].get("value")

    def wait_until(self, script: str) -> None:
        """Return when an expression is true; it may fail while another page comes."""
        wait_until(lambda: self.run(script), explain=lambda: script, ignoring=AssertionError)

    def size(self, width: int, height: int) -> None:
        """Show the page as on a screen of this size."""
        self.call(
            "Emulation.setDeviceMetricsOverride", width=width, height=height, deviceScaleFactor=1, mobile=width < 500
        )

    def picture(self, file: Path, *, is_whole: bool = False) -> None:
        """Save the visible part, or the whole page."""
        file.write_bytes(b64decode(self.call("Page.captureScreenshot", captureBeyondViewport=is_whole)["data"]))


@contextmanager
def open_browser(folder: Path, *more_options: str) -> Generator[Browser]:
    """Start Chromium with an empty profile in `folder`, and end it."""
    assert PROGRAM is not None
    options = (*OPTIONS, *(("--no-sandbox",) if os.geteuid() == 0 else ()), f"--user-data-dir={folder}")
    with subprocess.Popen([PROGRAM, *options, *more_options, "about:blank"], stderr=subprocess.DEVNULL) as process:
        try:
            with connect(_tab(folder), max_size=None, proxy=None) as connection:
                browser = Browser(connection)
                yield browser
                with suppress(Exception):
                    browser.call("Browser.close")
        finally:
            process.terminate()


def _tab(folder: Path) -> str:
    """Return the address of the first tab, which Chromium reports when it is ready."""
    file = folder / "DevToolsActivePort"
    wait_until(lambda: file.read_text().strip(), explain=lambda: "Chromium starts", ignoring=FileNotFoundError)
    port = int(file.read_text().splitlines()[0])
    with closing(HTTPConnection("127.0.0.1", port, timeout=SECONDS)) as connection:
        connection.request("GET", "/json/list")
        return next(it["webSocketDebuggerUrl"] for it in json.load(connection.getresponse()) if it["type"] == "page")
