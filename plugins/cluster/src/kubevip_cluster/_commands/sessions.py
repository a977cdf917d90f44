"""Sessions with all members at once, for the commands that change all of them."""

from __future__ import annotations

from typing import TYPE_CHECKING

import anyio

from kubevip.errors import KubevipError
from kubevip.status import list_some, printable, read_status
from kubevip_cluster._channel.client import ask, connect
from kubevip_cluster._channel.connection import ChannelError
from kubevip_cluster._channel.tls import load_member_context
from kubevip_cluster._setup.resilience import Cluster
from kubevip_cluster._versions.version import Rank

if TYPE_CHECKING:
    from collections.abc import Awaitable, Callable, Collection, Iterable, Mapping
    from contextlib import AsyncExitStack
    from pathlib import Path

    from kubevip.control import Client
    from kubevip.status import Status
    from kubevip_cluster._channel.client import Endpoint, Session
    from kubevip_cluster._channel.connection import Message
    from kubevip_cluster._commands.members import Members

    #: The members' answers and their errors, by name.
    Results = tuple[Mapping[str, Message], Mapping[str, KubevipError]]

#: The time for validating or installing a version. It is shorter than the time after which a lock expires.
STEP_SECONDS = 75.0
#: An election has noticed within this time that a member is off.
NOTICE_SECONDS = 6.0


class UnchangedError(KubevipError):
    """A command has refused before it changed anything."""


class IncompleteError(KubevipError):
    """A command has changed the cluster, but the result is not what the user has asked for."""


async def connect_all(members: Members, stack: AsyncExitStack) -> tuple[Mapping[str, Session], Mapping[str, str]]:
    """Return the sessions with the members in the order of their names, and why the others are absent."""
    context = load_member_context(members.pki)
    sessions = {members.own.name: await stack.enter_async_context(connect(members.own, context))}
    absent: dict[str, str] = {}
    for name, endpoint in members.peers.items():
        try:
            sessions[name] = await stack.enter_async_context(connect(endpoint, context))
        except ChannelError as error:
            absent[name] = str(error)
    return dict(sorted(sessions.items())), absent


async def find_running(client: Client, members: Collection[Endpoint]) -> list[str]:
    """Return those of these members that the election keeps hearing, although their channel does not answer."""
    deadline = anyio.current_time() + NOTICE_SECONDS
    while True:
        status = read_status(client.request("status"))
        heard = [member.name for member in members if _is_heard(member, status)]
        if not heard or anyio.current_time() >= deadline:
            return heard
        await anyio.sleep(NOTICE_SECONDS / 10)


def _is_heard(member: Endpoint, status: Status) -> bool:
    if Cluster(status).is_pair:  # in VRRP, only a holder sends anything
        return any(vip.holder in (member.name, member.address) for vip in status.vips)
    rows = (row for election in status.elections for row in election.members)
    return any(row.name == member.name and row.is_heard and row.heard_ms is not None for row in rows)


async def lock_all(sessions: Mapping[str, Session]) -> Mapping[str, Rank]:
    """Lock one member after another, and return the ranks of their versions."""
    ranks: dict[str, Rank] = {}
    for name, session in sessions.items():
        try:
            ranks[name] = Rank.from_json(await session.ask("lock"))
        except KubevipError as error:
            raise refuse([f"{name}: {error}"]) from None
    return ranks


async def ask_all(sessions: Mapping[str, Session], verb: str, args: Message) -> Results:
    """Send a request to all members at once."""
    return await _gather(sessions, lambda name: sessions[name].ask(verb, args, STEP_SECONDS))


async def read_statuses(endpoints: Mapping[str, Endpoint], pki: Path) -> Mapping[str, Status]:
    """Return the status of each member that answers on a new connection."""
    context = load_member_context(pki)
    answers, _ = await _gather(endpoints, lambda name: ask(endpoints[name], context, "status"))
    return {name: read_status(answer.get("answer")) for name, answer in answers.items()}


async def _gather(names: Iterable[str], send: Callable[[str], Awaitable[Message]]) -> Results:
    answers: dict[str, Message] = {}
    errors: dict[str, KubevipError] = {}

    async def ask_one(name: str) -> None:
        try:
            answers[name] = await send(name)
        except KubevipError as error:
            errors[name] = error

    async with anyio.create_task_group() as tasks:
        for name in names:
            tasks.start_soon(ask_one, name)
    return dict(sorted(answers.items())), dict(sorted(errors.items()))


def merge_lines(lines: Mapping[str, Iterable[str]]) -> list[str]:
    """Return each distinct line once, after the names of the members that have sent it."""
    senders: dict[str, list[str]] = {}
    for name, own in lines.items():
        for line in own:
            senders.setdefault(line, []).append(name)
    return [printable(f"{list_names(names)}: {line}") for line, names in senders.items()]


def merge_errors(errors: Mapping[str, object]) -> list[str]:
    """Return the lines of the members' errors, as `merge_lines` does."""
    return merge_lines({name: str(error).splitlines() for name, error in errors.items()})


def refuse(reasons: Iterable[str], summary: str = "the change is refused") -> UnchangedError:
    """Return an error with one line for each reason."""
    return UnchangedError("\n".join([f"{summary}, and nothing was changed:", *reasons]))


def list_names(names: Iterable[str]) -> str:
    """Name the first few, and count the others."""
    return list_some(list(names), 9)
