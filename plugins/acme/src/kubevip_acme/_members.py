"""Copies the records between the members, over the cluster's channel, which has mutual TLS.

One request, `exchange`, does all of it. The caller may send records that it has just changed. The member keeps these,
and answers with a hash of all its records. If the caller has another hash, it calls that member again with the digests
of its records, and gets the records that it lacks. The answer also has a hash of the member's `names`, because a member
serves only the certificates of those, whatever records it has.

Every member calls regularly, which serves those that return or join. The holder also calls before and after each order,
so that a failover loses at most the order that is under way.
"""

from __future__ import annotations

import logging
from itertools import islice
from typing import TYPE_CHECKING

from anyio import CapacityLimiter, current_time, sleep, to_thread

from kubevip.control import Client
from kubevip.errors import ControlError, KubevipError
from kubevip.status import items, part, rows, text
from kubevip_acme._records import read_record

if TYPE_CHECKING:
    from collections.abc import Iterable, Mapping, Sequence

    from kubevip import Host
    from kubevip_acme._records import Record
    from kubevip_acme._store import Store

logger = logging.getLogger("kubevip.acme")

#: The pause between two exchanges is short after the start, and doubles up to its maximum.
FIRST_PAUSE_SECONDS = 0.25
MAX_PAUSE_SECONDS = 10.0
#: The pause while a member has other names, so that the problem ends soon after its repair.
DIFFERING_PAUSE_SECONDS = 1.0
#: An edit reaches the members at slightly different times, so their names may differ for this long.
EDIT_SECONDS = 5.0

#: A request to the control socket holds 64 KiB. This is enough for 1,000 names at two CAs, in two revisions.
MAX_DIGESTS = 4000
#: A caller that lacks more asks again. Both sides copy an answer several times, and Python keeps that memory.
MAX_RECORDS_IN_ANSWER = 20


def find_agent(status: Mapping[str, object]) -> str:
    """Return the name that the configuration gives to the agent.

    :raises ControlError: when there is no such agent.
    """
    for row in rows(status, "agents"):
        if row.get("provider") == "acme":
            return text(row, "name")
    raise ControlError("the configuration has no agent `acme`; add it with `kubevip edit`")


class Members:
    """This node's side of the exchange."""

    def __init__(self, host: Host, store: Store) -> None:
        self.are_unknown = False
        """Whether the daemon knew no other member at the last exchange."""
        self.with_other_names: Sequence[str] = ()
        """The members that have had other `names` than this node, or no agent, for longer than an edit takes."""
        self._differing_since: dict[str, float] = {}  # by member
        self._host = host
        self._store = store
        self._daemon = Client(host.state_dir)
        self._threads = CapacityLimiter(2)
        self._agent_name = ""

    async def run(self) -> None:
        """Fetch records regularly, until cancelled."""
        pause = FIRST_PAUSE_SECONDS
        while True:
            await self.exchange()
            await sleep(DIFFERING_PAUSE_SECONDS if self._differing_since else pause)
            pause = min(2 * pause, MAX_PAUSE_SECONDS)

    async def exchange(self, *changed: Record) -> None:
        """Give `changed` to the members that answer, and fetch what this node lacks."""
        try:
            answers = await self._ask({"records": [it._asdict() for it in changed]})
            self._compare_names(answers)
            for member, answer in answers.items():
                if answer and answer.get("summary") != self._store.summarize():
                    await self._fetch(member)
        except KubevipError as error:  # the daemon is starting or stopping
            logger.debug("cannot ask the other members: %s", error)

    async def answer(self, args: Mapping[str, object]) -> Mapping[str, object]:
        """Answer the `exchange` of another member."""
        await self._store.merge_from_member(_read_records(args))
        if "digests" not in args:
            return {"summary": self._store.summarize(), "names": self._store.config.hosts_digest}
        known = set(map(str, items(args, "digests")))
        lacking = (self._store.records[key] for key, digest in self._store.digests.items() if digest not in known)
        return {"records": [it._asdict() for it in islice(lacking, MAX_RECORDS_IN_ANSWER)]}

    def _compare_names(self, answers: Mapping[str, Mapping[str, object]]) -> None:
        now = current_time()
        own = self._store.config.hosts_digest
        differing = sorted(member for member, answer in answers.items() if answer.get("names") != own)
        self._differing_since = {member: self._differing_since.get(member, now) for member in differing}
        self.with_other_names = [member for member in differing if now - self._differing_since[member] > EDIT_SECONDS]

    async def _fetch(self, member: str) -> None:
        """Merge all records in which a member differs."""
        seen = set(self._store.digests.values())
        while True:
            answers = await self._ask({"digests": list(islice(seen, MAX_DIGESTS))}, member)
            unseen = [it for it in _read_records(part(answers, member)) if it.digest not in seen]
            if not unseen:
                return
            # The store rejects older and damaged records. They count as seen, or the member would repeat them.
            seen.update(it.digest for it in unseen)
            await self._store.merge_from_member(unseen)

    async def _ask(self, args: Mapping[str, object], member: str = "") -> dict[str, Mapping[str, object]]:
        """Send `exchange` to one member, or to all. Return the answers by member, without the errors.

        The answer of a member that does not run the agent is empty.
        """
        self._agent_name = self._agent_name or find_agent(await self._host.status())
        request = {"verb": "exchange", "args": {"agent": self._agent_name, **args}, "node": member}
        result = await to_thread.run_sync(
            self._daemon.request, "peers", request, abandon_on_cancel=True, limiter=self._threads
        )
        results = part({"results": result}, "results")
        self.are_unknown = not results
        return {name: part(part(results, name), "answer") for name in results if "answer" in part(results, name)}


def _read_records(message: Mapping[str, object]) -> Iterable[Record]:
    return filter(None, map(read_record, rows(message, "records")))
