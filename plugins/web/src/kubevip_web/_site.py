"""Handles the HTTP requests for the status page, its assets, the sign-in form and `/report`.

`/report` serves this node's local details to the pages of the other nodes. The handler runs in the same process as the
election, which must renew its leases on time. It therefore caches the status, and renders in one worker thread.
"""

from __future__ import annotations

import gzip
import logging
from functools import partial
from hashlib import sha256
from importlib.resources import files
from time import sleep, time  # noqa: TID251 -- in a thread of its own; when a session ends is for people
from typing import TYPE_CHECKING
from urllib.parse import parse_qsl

from anyio import CapacityLimiter, Lock, current_time, to_thread
from anyio import sleep as anyio_sleep
from attrs import frozen

from kubevip.errors import KubevipError
from kubevip.status import Status, read_status
from kubevip_observing.server import OK, Answer, Request
from kubevip_web import _access as access
from kubevip_web._facts.overview import DEFAULT_ROWS, MAX_ROWS, Filter, overview
from kubevip_web._facts.report import Report, encode_report, report_of
from kubevip_web._page.page import message_page, page, sign_in_page
from kubevip_web._peers import Peers

if TYPE_CHECKING:
    from collections.abc import Awaitable, Callable, Mapping, Sequence

    from kubevip.control import Client
    from kubevip_web._facts.history import History, HistorySnapshot

logger = logging.getLogger("kubevip.web")

FRESH_SECONDS = 1.0  # the minimum time for which the status is cached
MAX_TIME_FRACTION = (
    0.2  # the maximum fraction of time spent computing the status, which matters with thousands of addresses
)
WRONG_TOKEN_SECONDS = 1.0  # the delay of the response to a wrong token
PAUSE_SECONDS = 0.001
MAX_FIELDS = 10
YEAR_SECONDS = 365 * 86400

#: The page loads scripts, styles and images from this site only, and no other page may frame it.
SECURITY = (
    (
        "Content-Security-Policy",
        "default-src 'none'; script-src 'self'; style-src 'self'; img-src 'self'; connect-src 'self'; "
        "form-action 'self'; base-uri 'none'; frame-ancestors 'none'",
    ),
    ("X-Content-Type-Options", "nosniff"),
    ("Referrer-Policy", "no-referrer"),
    ("Cross-Origin-Resource-Policy", "same-origin"),
)
TYPES = {"css": "text/css; charset=utf-8", "js": "text/javascript; charset=utf-8", "svg": "image/svg+xml"}


@frozen(kw_only=True, eq=False)
class Snapshot:
    """A cached snapshot of the node's status and history. It expires at `until`."""

    until: float
    status: Status
    past: HistorySnapshot
    own: Report


class Site:
    """The web application of one node.

    :param status: returns the JSON status.
    :param token: returns the sign-in token, or None if sign-in is disabled. It is called in a worker thread.
    :param port: the port of the other nodes' pages, or 0 if they are unreachable.
    :param daemon: this node's daemon, which may have a channel to the other members.
    """

    def __init__(
        self,
        node: str,
        status: Callable[[], Awaitable[Mapping[str, object]]],
        history: History,
        token: Callable[[], str | None],
        port: int,
        daemon: Client | None = None,
    ) -> None:
        self._node = node
        self._status = status
        self._history = history
        self._token = token
        self._peers = Peers(port, daemon)
        self._snapshot: Snapshot | None = None
        self._reports: Sequence[Report] = ()  # of the other members
        self._reports_snapshot: Snapshot | None = None  # the snapshot for which `_reports` were fetched
        self._snapshot_lock = Lock()
        self._reports_lock = Lock()
        self._thread = CapacityLimiter(1)  # all clients share one worker thread
        self._files = {it.name: it.read_bytes() for it in files("kubevip_web").joinpath("_assets").iterdir()}
        #: Each asset's URL contains a hash of its content, so that browsers can cache the asset indefinitely.
        self._assets = {name: f"/{name}?{sha256(data).hexdigest()[:12]}" for name, data in self._files.items()}

    async def answer(self, request: Request) -> Answer:
        """Answer one request."""
        asset = self._files.get(request.path.removeprefix("/"))
        if asset is not None:
            caching = (("Cache-Control", f"max-age={YEAR_SECONDS}, immutable"),)
            return Answer(
                body=asset, content_type=TYPES[request.path.rpartition(".")[2]], headers=(*SECURITY, *caching)
            )
        try:
            token = await to_thread.run_sync(self._token, limiter=self._thread)
        except KubevipError as error:
            logger.warning("%s", error)
            return self._render_message(
                503, "Sign-in is not available", "The token cannot be read; the log of this node says why."
            )
        if token is None:
            if not access.is_of_this_machine(request.header("host")):
                return self._render_message(
                    403, "Host name not allowed", "Use 127.0.0.1, or set a tokenFile to use other names."
                )
        elif (request.method, request.path) == ("POST", "/sign-in"):
            return await self._sign_in(request, token)
        elif not access.is_signed_in(request.headers, token, time()):
            wants_form = request.path == "/sign-in"
            return self._ask_for_token() if wants_form else self._send_to_sign_in()
        match request.method, request.path:
            case "GET", "/":
                return await self._page(request, token)
            case "GET", "/report":
                body = await self.write_report()
                return Answer(body=body, content_type="application/x-ndjson", headers=(("Cache-Control", "no-store"),))
            case "POST", "/sign-out":
                return _redirect_to_page(("Set-Cookie", access.no_cookie()))
            case "GET", "/sign-in" | "/sign-out":
                return _redirect_to_page()
            case _:
                return self._render_message(
                    404, "There is no such page", f"{request.path[:100]} does not exist on this site."
                )

    async def read_node(self) -> Snapshot:
        """Return the node's status and history, from the cache if it is still fresh."""
        async with self._snapshot_lock:
            if self._snapshot is None or current_time() > self._snapshot.until:
                began = current_time()
                answer = await self._status()
                past = self._history.past()
                status = await to_thread.run_sync(read_status, answer, limiter=self._thread)
                own = await to_thread.run_sync(report_of, status, past, limiter=self._thread)
                until = began + max(FRESH_SECONDS, (current_time() - began) / MAX_TIME_FRACTION)
                self._snapshot = Snapshot(until=until, status=status, past=past, own=own)
            return self._snapshot

    async def write_report(self) -> bytes:
        """Return this node's report for the pages of the other nodes."""
        return await to_thread.run_sync(encode_report, (await self.read_node()).own, limiter=self._thread)

    async def _read_cluster(self, token: str | None) -> tuple[Snapshot, Sequence[Report]]:
        """Return this node's status and report, and the reports of the other members."""
        async with self._reports_lock:
            snapshot = await self.read_node()
            if snapshot is not self._reports_snapshot:
                cookie, _, _ = access.cookie(token or "", time()).partition(";")
                self._reports = await self._peers.ask(snapshot.status, cookie)
                self._reports_snapshot = snapshot
            return snapshot, self._reports

    async def _page(self, request: Request, token: str | None) -> Answer:
        query = _fields(request.query)
        row_filter = Filter(words=query.get("q", "")[:100], max_rows=MAX_ROWS if "all" in query else DEFAULT_ROWS)
        snapshot, others = await self._read_cluster(token)
        use_gzip = "gzip" in request.header("accept-encoding")
        body = await to_thread.run_sync(
            partial(self._render, snapshot, others, row_filter, can_sign_out=token is not None, use_gzip=use_gzip),
            abandon_on_cancel=True,
            limiter=self._thread,
        )
        return _html(200, body, *((("Content-Encoding", "gzip"),) if use_gzip else ()))

    def _render(
        self, snapshot: Snapshot, others: Sequence[Report], row_filter: Filter, *, can_sign_out: bool, use_gzip: bool
    ) -> bytes:
        """Render the page in a thread, with pauses: a long CPU burst would cost the process its real-time priority."""
        view = overview(
            snapshot.status, snapshot.own, others, snapshot.past.holdings, snapshot.past.failovers, row_filter
        )
        pages = self._peers.pages(snapshot.status)
        pieces = list[bytes]()
        for piece in page(view, pages, self._assets, can_sign_out=can_sign_out):
            pieces.append(piece.encode(errors="replace"))
            sleep(PAUSE_SECONDS)
        body = b"".join(pieces)
        return gzip.compress(body, compresslevel=1, mtime=0) if use_gzip else body

    async def _sign_in(self, request: Request, token: str) -> Answer:
        if access.is_token(_fields(request.body.decode(errors="replace")).get("token", "").strip(), token):
            is_encrypted = request.header("x-forwarded-proto") == "https"  # TLS ends at a reverse proxy
            return _redirect_to_page(("Set-Cookie", access.cookie(token, time(), is_encrypted=is_encrypted)))
        logger.warning("a sign-in failed: wrong token")
        await anyio_sleep(WRONG_TOKEN_SECONDS)
        return self._ask_for_token("The token is wrong.")

    def _ask_for_token(self, problem: str = "") -> Answer:
        body = sign_in_page(self._node, self._assets, problem).encode(errors="replace")
        return _html(401 if problem else OK, body, *((("WWW-Authenticate", "Bearer"),) if problem else ()))

    def _send_to_sign_in(self) -> Answer:
        """Redirect the browser to the sign-in form.

        A user who follows a link from another node's page may already be signed in here. The browser omits the cookie
        from that cross-site request (SameSite=Strict), but sends it with the next request, which this page starts.
        """
        message = message_page(self._node, self._assets, "Sign in", "This page requires a token.", to="/sign-in")
        return _html(401, message.encode(errors="replace"), ("WWW-Authenticate", "Bearer"))

    def _render_message(self, status: int, title: str, message: str) -> Answer:
        return _html(status, message_page(self._node, self._assets, title, message).encode(errors="replace"))


def _fields(text: str) -> dict[str, str]:
    """Parse a form or a query string. Return no fields if there are more than `MAX_FIELDS`."""
    try:
        return dict(parse_qsl(text, max_num_fields=MAX_FIELDS))
    except ValueError:
        return {}


def _html(status: int, body: bytes, *headers: tuple[str, str]) -> Answer:
    return Answer(
        status=status,
        body=body,
        content_type="text/html; charset=utf-8",
        headers=(*SECURITY, ("Cache-Control", "no-store"), *headers),
    )


def _redirect_to_page(*headers: tuple[str, str]) -> Answer:
    return Answer(status=303, body=b"", headers=(("Location", "/"), ("Cache-Control", "no-store"), *headers))
