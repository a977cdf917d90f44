"""`kubevip apply` changes the configuration of all members. `_member/updates.py` explains the steps."""

from __future__ import annotations

import os
import pwd
import time
from contextlib import AsyncExitStack
from hashlib import sha256
from pathlib import Path
from typing import TYPE_CHECKING

import anyio
from attrs import evolve, frozen

from kubevip.cli import options_from, survey
from kubevip.errors import ConfigError, KubevipError
from kubevip.status import items, list_some, printable, text
from kubevip_cluster._channel.client import RefusedError, connect
from kubevip_cluster._channel.connection import ChannelError
from kubevip_cluster._channel.tls import load_member_context
from kubevip_cluster._commands.members import list_members
from kubevip_cluster._commands.token import find_observer
from kubevip_cluster._versions.changes import list_changes
from kubevip_cluster._versions.collection import collect
from kubevip_cluster._versions.store import EDIT_SUFFIX
from kubevip_cluster._versions.version import Rank, Version, decode_text

if TYPE_CHECKING:
    import argparse
    from collections.abc import Iterable, Mapping

    from kubevip.control import Client
    from kubevip_cluster._channel.client import Session
    from kubevip_cluster._channel.connection import Message
    from kubevip_cluster._commands.members import Members

#: The time for validating or installing a version. It is shorter than the time after which a lock expires.
STEP_SECONDS = 75.0
MAX_CHANGES = 50


class ApplyError(KubevipError):
    """The cluster has not taken a version."""


@frozen(kw_only=True)
class Request:
    """What to apply. `version` None stands for the previous one. `source_hash` is the SHA-256 of the user's file."""

    version: Version | None
    source_hash: str = ""
    is_forced: bool = False
    is_dry_run: bool = False


def run(parsed: argparse.Namespace, client: Client) -> None:
    """Apply a file or the previous version."""
    members = list_members(client)
    request = Request(version=None, is_forced=parsed.force, is_dry_run=parsed.dry_run)
    if not parsed.previous:
        file = Path(parsed.file or members.config_file)
        options = options_from({**vars(parsed), "config": file, "node": members.own.name}, os.environ)
        found = survey(options, is_about_file=True)
        if found.is_refused:
            raise ConfigError(found.errors)
        observer = find_observer(found)
        if (observer is None or not observer.accept_apply) and not parsed.force:
            raise ApplyError(
                f"{file} lacks `observers.cluster.acceptApply: true`, so no member would accept another change: copy "
                f"the sections `elections` and `observers` from {members.config_file}, or add --force"
            )
        content = file.read_bytes()
        private = [members.pki, *([observer.pki, observer.ca_key or observer.pki] if observer else [])]
        version = collect(decode_text(content), found.list_files(), members.config_file.parent, private)
        request = evolve(request, version=version, source_hash=sha256(content).hexdigest())
    anyio.run(apply, members, request)


async def apply(members: Members, request: Request) -> None:
    """Lock the members, let all of them validate the version, and only then let them install it.

    :raises ApplyError: when a member refuses.
    """
    async with AsyncExitStack() as stack:
        sessions, absent = await _connect(members, stack)
        ranks = await _lock(sessions)
        if not request.is_forced:
            _check_up_to_date(members.own.name, ranks)
        newest = max(ranks, key=ranks.__getitem__)
        current = Version.from_json(await sessions[newest].ask("fetch"))
        version = evolve(
            request.version or await _fetch_previous(sessions),
            number=current.number + 1,
            time=time.time(),  # noqa: TID251 -- other machines compare it
            author=f"{_find_user()} on {members.own.name}",
        )
        await _prepare(sessions, version, request)
        changes = list_changes(current, version, members.config_file.parent)
        if not changes and current.number and len(set(ranks.values())) == 1 and not request.is_forced:
            print(f"Nothing to change: {_list(sessions)} already run version {current.number}.")
            return
        lines = list_some(changes or ["change nothing"], MAX_CHANGES, separator="\n    ")
        print(f"Valid on {_list(sessions)}. Version {version.number} will:\n    {lines}")
        if request.is_dry_run:
            print("This was a dry run: nothing was changed.")
        else:
            await _commit(sessions, version, absent)


async def _connect(members: Members, stack: AsyncExitStack) -> tuple[Mapping[str, Session], Mapping[str, str]]:
    """Return the sessions with the members in the order of their names, and why the others are absent."""
    context = load_member_context(members.pki)
    sessions = {members.own.name: await stack.enter_async_context(connect(members.own, context))}
    absent: dict[str, str] = {}
    for name, endpoint in members.peers.items():
        try:
            sessions[name] = await stack.enter_async_context(connect(endpoint, context))
        except ChannelError as error:
            absent[name] = str(error)
    # Half is enough, so that one machine of a pair can be changed while the other is off.
    if len(sessions) < len(absent):
        raise _refuse([f"{name}: {why}" for name, why in absent.items()], "fewer than half of the members answer")
    return dict(sorted(sessions.items())), absent


async def _lock(sessions: Mapping[str, Session]) -> Mapping[str, Rank]:
    """Lock one member after another, and return the ranks of their versions."""
    ranks: dict[str, Rank] = {}
    for name, session in sessions.items():
        try:
            ranks[name] = Rank.from_json(await session.ask("lock"))
        except KubevipError as error:
            raise _refuse([f"{name}: {error}"]) from None
    return ranks


def _check_up_to_date(own: str, ranks: Mapping[str, Rank]) -> None:
    """Refuse if this node's file is not the one that the cluster runs, because the new version would undo that."""
    for name, rank in ranks.items():
        if rank.number and rank > ranks[own]:
            raise _refuse([f"{name} has version {rank.number}, which {own} lacks: wait, or see `kubevip status`"])
        if not rank.number and not ranks[own].number and rank != ranks[own]:
            raise _refuse([f"{name} and {own} started with different files: compare them, and then add --force"])


async def _fetch_previous(sessions: Mapping[str, Session]) -> Version:
    """Return the highest previous version. A member that was off or has just joined has an older one, or none."""
    answers, _ = await _ask_all(sessions, "fetch", {"previous": True})
    if not answers:
        raise _refuse(["no member has a previous version"])
    return max(map(Version.from_json, answers.values()), key=Version.compute_rank)


async def _prepare(sessions: Mapping[str, Session], version: Version, request: Request) -> None:
    args = {"version": version.to_json(), "source_hash": request.source_hash, "force": request.is_forced}
    answers, errors = await _ask_all(sessions, "prepare", args)
    if errors:
        raise _refuse(_merge({name: str(error).splitlines() for name, error in errors.items()}))
    if request.is_dry_run:  # otherwise the reload reports the warnings
        for line in _merge({name: map(str, items(answer, "warnings")) for name, answer in answers.items()}):
            print(line)
    for name, answer in answers.items():
        for path in items(answer, "edited"):
            print(f"{name}: the local edit of {path} will be kept as {path}{EDIT_SUFFIX}")


async def _commit(sessions: Mapping[str, Session], version: Version, absent: Mapping[str, str]) -> None:
    installed, failures = await _ask_all(sessions, "commit", {})
    reports, errors = await _ask_all({name: sessions[name] for name in installed}, "reload", {})
    # A reload's first line says that it has happened. The others are its warnings and interruptions.
    for line in _merge({name: text(report, "answer").splitlines()[1:] for name, report in reports.items()}):
        print(line)
    if installed:
        print(f"Applied version {version.number} on {_list(installed)}. To undo it: kubevip apply --previous")
    for name, why in absent.items():
        print(f"{name} gets it when it returns: {why}")
    # A reload that restarts the observer closes the connection, which is no failure.
    refusals = {name: error for name, error in errors.items() if isinstance(error, RefusedError)}
    problems = _merge({name: str(error).splitlines() for name, error in {**failures, **refusals}.items()})
    if problems:
        summary = f"version {version.number} may not be in effect on these members yet; see `kubevip status`:"
        raise ApplyError("\n".join([summary, *problems]))


async def _ask_all(
    sessions: Mapping[str, Session], verb: str, args: Message
) -> tuple[Mapping[str, Message], Mapping[str, KubevipError]]:
    """Send a request to all members at once. Return their answers and their errors, by name."""
    answers: dict[str, Message] = {}
    errors: dict[str, KubevipError] = {}

    async def ask(name: str) -> None:
        try:
            answers[name] = await sessions[name].ask(verb, args, STEP_SECONDS)
        except KubevipError as error:
            errors[name] = error

    async with anyio.create_task_group() as tasks:
        for name in sessions:
            tasks.start_soon(ask, name)
    return dict(sorted(answers.items())), dict(sorted(errors.items()))


def _merge(lines: Mapping[str, Iterable[str]]) -> list[str]:
    """Return each distinct line once, after the names of the members that have sent it."""
    senders: dict[str, list[str]] = {}
    for name, own in lines.items():
        for line in own:
            senders.setdefault(line, []).append(name)
    return [printable(f"{_list(names)}: {line}") for line, names in senders.items()]


def _refuse(reasons: Iterable[str], summary: str = "the change is refused") -> ApplyError:
    return ApplyError("\n".join([f"{summary}, and nothing was changed:", *reasons]))


def _list(names: Iterable[str]) -> str:
    return list_some(list(names), 9)


def _find_user() -> str:
    try:
        return os.environ.get("SUDO_USER") or pwd.getpwuid(os.geteuid()).pw_name
    except KeyError:
        return f"uid {os.geteuid()}"
