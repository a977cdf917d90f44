"""Compares the members' configurations, and shares their drained and active backends, where the election does not.

Raft does both by itself. VRRP can do neither, so without this module a failover in a pair would change what clients
get. Each member sends its state to the others when it changes, and again in each round of comparisons.
"""

from __future__ import annotations

from typing import TYPE_CHECKING

from anyio import Event

from kubevip import DrainedBackends
from kubevip.errors import KubevipError
from kubevip.status import ProblemDetail, part, rows, text
from kubevip_cluster._channel.client import RefusedError

if TYPE_CHECKING:
    from collections.abc import Iterator, Mapping

    from kubevip import Host
    from kubevip_cluster._channel.connection import Message
    from kubevip_cluster._member.peers import Peers

#: The key of the record that names the origin of the counts, which is saved and sent with them. Counts of different
#: origins cannot be merged, because the higher one need not be the newer one. The key sorts first, so that this is the
#: last record to be forgotten.
ORIGIN_KEY = "!origin"


class Agreement:
    """This member's side of the request `agree`."""

    def __init__(self, host: Host, peers: Peers) -> None:
        self._host = host
        self._peers = peers
        self._backends = host.drained_backends
        self._digests: Mapping[str, str] = {}  # of the members that have answered in the last round
        self._is_due = Event()

    def list_problems(self) -> Iterator[ProblemDetail]:
        """Yield a problem for each member that would serve clients differently."""
        own = self._host.config_digest()
        for name, digest in self._digests.items():
            if not (own.startswith(digest) or digest.startswith(own)):  # 0.7.0 has fewer digits
                yield ProblemDetail(
                    kind="member-differs",
                    objects=(name,),
                    message=f"member {name} has a different configuration ({digest})",
                    consequence="a failover may change what clients get",
                    remedy="give all members the same configuration, with `kubevip apply` if the cluster uses it",
                )

    def wake(self) -> None:
        """Start a round soon."""
        self._is_due.set()

    async def run(self) -> None:
        """Do a round after each `wake` and after each change of the backends, until cancelled."""
        stop_following = self._backends.text.follow(lambda _: self.wake())
        self._set_shared(True)
        try:
            while True:
                await self._is_due.wait()
                self._is_due = Event()
                await self.exchange()
        finally:
            stop_following()
            self._set_shared(False)

    async def exchange(self) -> None:
        """Send this member's state to the others, and take theirs."""
        state = {"digest": self._host.config_digest(), "backends": self._backends.text.value}
        answers = await self._peers.ask(self._peers.list_uncompared(), "agree", state)
        digests: dict[str, str] = {}
        for name, answer in answers.items():
            if not isinstance(answer, KubevipError):
                digests[name] = text(answer, "digest")
                self._backends.merge(text(answer, "backends"))
        refusers = {name for name, answer in answers.items() if isinstance(answer, RefusedError)}
        if refusers and self._origin and self._backends.is_shared:  # each member counts on its own from now on
            self._backends.activate({ORIGIN_KEY: self._make_origin()})
        self._set_shared(not refusers)

        # 0.7.0 refuses the request, but its status has a digest.
        for name, answer in (await self._peers.ask(refusers & self._peers.endpoints.keys(), "status")).items():
            if not isinstance(answer, KubevipError):
                digests[name] = text(part(part(answer, "answer"), "config"), "digest")
        self._digests = digests

    async def answer(self, name: str, args: Message) -> Message:
        """Take the state of the member `name`, and return this member's, with the counts if they can be merged."""
        theirs = DrainedBackends()
        theirs.merge(text(args, "backends"))
        origin = theirs.active.get(ORIGIN_KEY, "")
        digest = self._host.config_digest()
        # Only `exchange` stores digests, because an older answer could otherwise overwrite this one.
        if text(args, "digest") != self._digests.get(name):
            self.wake()
        if origin and origin == self._origin:
            self._backends.merge(theirs.text.value)
        elif await self._prevails_over(origin):
            self._overrule(theirs)
        else:  # that member may overrule this one, in this one's next round
            return {"digest": digest}
        return {"digest": digest, "backends": self._backends.text.value}

    @property
    def _origin(self) -> str:
        return self._backends.active.get(ORIGIN_KEY, "")

    def _make_origin(self) -> str:
        return self._host.rng.randbytes(4).hex()

    async def _prevails_over(self, origin: str) -> bool:
        """Return whether this member's counts replace those of another origin.

        A new machine has no origin, and takes what the pair has. Otherwise the holder's counts apply, because its
        clients must notice nothing.
        """
        if bool(origin) != bool(self._origin):
            return not origin
        if not origin and (self._backends.is_shared or self._peers.is_raft_closed):  # the election shares the counts
            return False
        return any(vip.get("is_held") for vip in rows(await self._host.status(), "vips"))

    def _overrule(self, theirs: DrainedBackends) -> None:
        """Raise this member's counts above `theirs`, so that merging them changes nothing for its clients."""
        own = self._backends
        theirs.merge(own.text.value)
        theirs.change(theirs.names - own.names, is_drained=False)
        theirs.change(own.names, is_drained=True)
        wanted = {**dict.fromkeys(theirs.active, ""), **own.active, ORIGIN_KEY: self._origin or self._make_origin()}
        theirs.activate({key: backend for key, backend in wanted.items() if theirs.active.get(key) != backend})
        own.merge(theirs.text.value)

    def _set_shared(self, is_shared: bool) -> None:
        if self._origin:  # otherwise the flag is the election's
            self._backends.is_shared = is_shared
