"""The HTTP request handler: serves the page, its assets and the sign-in form."""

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
from kubevip_web._facts.overview import FEW_ROWS, MOST_ROWS, Filter, overview
from kubevip_web._facts.report import Report, packed, report_of
from kubevip_web._page.page import message_page, page, sign_in_page
from kubevip_web._peers import Peers

if TYPE_CHECKING:
    from collections.abc import Awaitable, Callable, Mapping, Sequence

    from kubevip_web._facts.history import History, Past

logger = logging.getLogger("kubevip.web")

FRESH_SECONDS = 1.0  # the minimum time for which the status is cached
SHARE = 0.2  # the maximum fraction of time spent computing the status, which matters with thousands of addresses
WRONG_TOKEN_SECONDS = 1.0  # the delay of the response to a wrong token
PAUSE_SECONDS = 0.001
MOST_FIELDS = 10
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
class Look:
    """A cached snapshot of the node's status and history. It expires at `until`."""

    until: float
    status: Status
    past: Past
    own: Report


class Site:
    """The web application of one node.

    :param status: returns the JSON status.
    :param token: returns the sign-in token, or None if sign-in is disabled. It is called in a worker thread.
    :param port: the port of the other nodes' pages, or 0 if they are unreachable.
    """

    def __init__(
        self,
        node: str,
        status: Callable[[], Awaitable[Mapping[str, object]]],
        history: History,
        token: Callable[[], str | None],
        port: int,
    ) -> None:
        self._node = node
        self._status = status
        self._history = history
        self._token = token
        self._peers = Peers(port)
        self._look: Look | None = None
        self._looked_around: tuple[Look | None, Sequence[Report]] = None, ()
        self._looking = Lock()
        self._looking_around = Lock()
        self._thread = CapacityLimiter(1)  # all clients share one worker thread
        self._files = {it.name: it.read_bytes() for it in files("kubevip_web").joinpath("_assets").iterdir()}
        #: Each asset's URL contains a hash of its content, so that browsers can cache the asset indefinitely.
        self._assets = {name: f"/{name}?{sha256(data).hexdigest()[:12]}" for name, data in self._files.items()}

    async def answer(self, request: Request) -> Answer:
        """Answer one request."""
        if (asset := self._files.get(request.path.removeprefix("/"))) is not None:
            kept = (("Cache-Control", f"max-age={YEAR_SECONDS}, immutable"),)
            return Answer(body=asset, content_type=TYPES[request.path.rpartition(".")[2]], headers=(*SECURITY, *kept))
        try:
            token = await to_thread.run_sync(self._token, limiter=self._thread)
        except KubevipError as error:
            logger.warning("%s", error)
            return self._render_message(
                503, "Nobody can sign in", "The token cannot be read; the log of this node says why."
            )
        if token is None:
            if not access.is_of_this_machine(request.header("host")):
                return self._render_message(
                    403, "Not by this name", "Ask for 127.0.0.1, or set a tokenFile to use other names."
                )
        elif (request.method, request.path) == ("POST", "/sign-in"):
            return await self._sign_in(request, token)
        elif not access.is_signed_in(request.headers, token, time()):
            is_asked = request.path == "/sign-in"
            return self._ask_for_token() if is_asked else self._send_to_sign_in()
        match request.method, request.path:
            case "GET", "/":
                return await self._page(request, token)
            case "GET", "/report":
                body = await to_thread.run_sync(packed, (await self.read_node()).own, limiter=self._thread)
                return Answer(body=body, content_type="application/x-ndjson", headers=(("Cache-Control", "no-store"),))
            case "POST", "/sign-out":
                return _to_the_page(("Set-Cookie", access.no_cookie()))
            case "GET", "/sign-in" | "/sign-out":
                return _to_the_page()
            case _:
                return self._render_message(404, "There is no such page", f"{request.path[:100]} is none of this site.")

    async def read_node(self) -> Look:
        """Return the node's status and history, from the cache if it is still fresh."""
        async with self._looking:
            if self._look is None or current_time() > self._look.until:
                began = current_time()
                answer = await self._status()
                past = self._history.past()
                status = await to_thread.run_sync(read_status, answer, limiter=self._thread)
                own = await to_thread.run_sync(report_of, status, past, limiter=self._thread)
                until = began + max(FRESH_SECONDS, (current_time() - began) / SHARE)
                self._look = Look(until=until, status=status, past=past, own=own)
            return self._look

    async def _look_around(self, token: str | None) -> tuple[Look, Sequence[Report]]:
        """Return this node's status and report, and the reports of the other members."""
        async with self._looking_around:
            look = await self.read_node()
            if look is not self._looked_around[0]:
                others = await self._peers.ask(look.status, access.cookie(token or "", time()).partition(";")[0])
                self._looked_around = look, others
            return look, self._looked_around[1]

    async def _page(self, request: Request, token: str | None) -> Answer:
        query = _fields(request.query)
        row_filter = Filter(words=query.get("q", "")[:100], most=MOST_ROWS if "all" in query else FEW_ROWS)
        look, others = await self._look_around(token)
        is_packed = "gzip" in request.header("accept-encoding")
        body = await to_thread.run_sync(
            partial(self._render, look, others, row_filter, can_leave=token is not None, is_packed=is_packed),
            abandon_on_cancel=True,
            limiter=self._thread,
        )
        return _html(200, body, *((("Content-Encoding", "gzip"),) if is_packed else ()))

    def _render(
        self, look: Look, others: Sequence[Report], row_filter: Filter, *, can_leave: bool, is_packed: bool
    ) -> bytes:
        """Render the page in a thread, with pauses: a long CPU burst would cost the process its real-time priority."""
        seen = overview(look.status, look.own, others, look.past.led, look.past.takeovers, row_filter)
        pages = self._peers.pages(look.status)
        pieces = list[bytes]()
        for piece in page(seen, pages, self._assets, can_leave=can_leave):
            pieces.append(piece.encode(errors="replace"))
            sleep(PAUSE_SECONDS)
        body = b"".join(pieces)
        return gzip.compress(body, compresslevel=1, mtime=0) if is_packed else body

    async def _sign_in(self, request: Request, token: str) -> Answer:
        if access.is_token(_fields(request.body.decode(errors="replace")).get("token", "").strip(), token):
            is_encrypted = request.header("x-forwarded-proto") == "https"  # TLS ends at a reverse proxy
            return _to_the_page(("Set-Cookie", access.cookie(token, time(), is_encrypted=is_encrypted)))
        logger.warning("somebody tried to sign in with a wrong token")
        await anyio_sleep(WRONG_TOKEN_SECONDS)
        return self._ask_for_token("This is not the token.")

    def _ask_for_token(self, problem: str = "") -> Answer:
        body = sign_in_page(self._node, self._assets, problem).encode(errors="replace")
        return _html(401 if problem else OK, body, *((("WWW-Authenticate", "Bearer"),) if problem else ()))

    def _send_to_sign_in(self) -> Answer:
        """Redirect the browser to the sign-in form.

        A user who follows a link from another node's page may already be signed in here. The browser omits the cookie
        from that cross-site request (SameSite=Strict), but sends it with the next request, which this page starts.
        """
        said = message_page(self._node, self._assets, "Sign in", "This page wants a token.", to="/sign-in")
        return _html(401, said.encode(errors="replace"), ("WWW-Authenticate", "Bearer"))

    def _render_message(self, status: int, title: str, said: str) -> Answer:
        return _html(status, message_page(self._node, self._assets, title, said).encode(errors="replace"))


def _fields(text: str) -> dict[str, str]:
    """Parse a form or a query string. Return no fields if there are more than `MOST_FIELDS`."""
    try:
        return dict(parse_qsl(text, max_num_fields=MOST_FIELDS))
    except ValueError:
        return {}


def _html(status: int, body: bytes, *headers: tuple[str, str]) -> Answer:
    return Answer(
        status=status,
        body=body,
        content_type="text/html; charset=utf-8",
        headers=(*SECURITY, ("Cache-Control", "no-store"), *headers),
    )


def _to_the_page(*headers: tuple[str, str]) -> Answer:
    return Answer(status=303, body=b"", headers=(("Location", "/"), ("Cache-Control", "no-store"), *headers))
