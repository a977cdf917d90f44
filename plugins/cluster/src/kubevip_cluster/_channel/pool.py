"""Keeps a connection to each member between requests, because a TLS handshake costs far more than a request."""

from __future__ import annotations

from contextlib import ExitStack, suppress
from typing import TYPE_CHECKING

from kubevip.errors import KubevipError
from kubevip_cluster._channel.client import CONNECT_SECONDS, open_session

if TYPE_CHECKING:
    import ssl
    from collections.abc import Collection

    from kubevip_cluster._channel.client import Endpoint, Session
    from kubevip_cluster._channel.connection import Message


class Pool:
    """At most one idle session for each member."""

    def __init__(self) -> None:
        self._idle: dict[tuple[Endpoint, ssl.SSLContext], Session] = {}

    async def ask(
        self, endpoint: Endpoint, context: ssl.SSLContext, verb: str, args: Message | None, seconds: float
    ) -> Message:
        """Send a request that is quick, and safe to repeat; see `Session.ask`."""
        idle = self._idle.pop((endpoint, context), None)
        if idle is not None:
            # The member may have restarted. It also refuses a connection from before a change of keys.
            with suppress(KubevipError):
                return await self._ask_and_keep(idle, context, verb, args, CONNECT_SECONDS)
        session = await open_session(endpoint, context)
        return await self._ask_and_keep(session, context, verb, args, seconds)

    def keep_only(self, endpoints: Collection[Endpoint], context: ssl.SSLContext) -> None:
        """Close the sessions with other machines, and those that were opened with other certificates."""
        for key in self._idle.keys() - {(endpoint, context) for endpoint in endpoints}:
            self._idle.pop(key).close()

    def close(self) -> None:
        """Close all idle sessions."""
        for session in self._idle.values():
            session.close()
        self._idle.clear()

    async def _ask_and_keep(
        self, session: Session, context: ssl.SSLContext, verb: str, args: Message | None, seconds: float
    ) -> Message:
        with ExitStack() as closing:
            closing.callback(session.close)
            answer = await session.ask(verb, args, seconds)
            key = (session.endpoint, context)
            if key not in self._idle:
                self._idle[key] = session
                closing.pop_all()
        return answer
