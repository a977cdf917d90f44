"""`kubevip apply` changes the configuration of all members. `_member/updates.py` explains the steps."""

from __future__ import annotations

import os
import pwd
import time
from contextlib import AsyncExitStack, contextmanager
from pathlib import Path
from typing import TYPE_CHECKING, NamedTuple

import anyio
from attrs import evolve, frozen

from kubevip.cli import options_from
from kubevip.status import items, list_some, text
from kubevip_cluster._channel.client import RefusedError
from kubevip_cluster._commands.members import list_members
from kubevip_cluster._commands.outcome import MAX_LINES, Outcome
from kubevip_cluster._commands.proposal import Proposal, propose, read_file
from kubevip_cluster._commands.sessions import (
    IncompleteError,
    UnchangedError,
    ask_all,
    connect_all,
    find_running,
    list_names,
    lock_all,
    merge_errors,
    merge_lines,
    read_statuses,
    refuse,
)
from kubevip_cluster._config import ROLE_NAME
from kubevip_cluster._versions import effects
from kubevip_cluster._versions.changes import list_changes
from kubevip_cluster._versions.collection import read_again
from kubevip_cluster._versions.document import Document, decode_text
from kubevip_cluster._versions.sections import has_other_keys, read_channel
from kubevip_cluster._versions.store import EDIT_SUFFIX
from kubevip_cluster._versions.version import COPIES, Rank, Version

if TYPE_CHECKING:
    import argparse
    from collections.abc import Callable, Generator, Mapping, Sequence

    from kubevip.cli import Survey
    from kubevip.control import Client
    from kubevip_cluster._channel.client import Session
    from kubevip_cluster._commands.members import Members
    from kubevip_cluster._versions.effects import Statuses, TakenPort, TakenPorts, Validations


#: Every member finds this configuration valid, so a member that refuses it would refuse any other one too.
_EMPTY_FILE = "apiVersion: kubevip/v1\n"


class ConflictError(UnchangedError):
    """Somebody else has changed the configuration that the user's file was copied from."""


def print_now(lines: str) -> None:
    """Print without buffering, because the next step may take a while."""
    print(lines, flush=True)


@frozen(kw_only=True)
class Request:
    """The arguments of the command. `file` None stands for the previous version.

    If `base` is set, the cluster has to run that version's text. `show` prints the changes and the warnings.
    """

    file: Survey | None
    is_forced: bool = False
    is_dry_run: bool = False
    base: Version | None = None
    show: Callable[[str], None] = print_now


class _Locked(NamedTuple):
    """The locked members, why the others are absent, and which of those run nevertheless.

    `current` is the newest version among the `ranks` of the locked members.
    """

    sessions: Mapping[str, Session]
    absent: Mapping[str, str]
    running: Sequence[str]
    ranks: Mapping[str, Rank]
    current: Version


def run(parsed: argparse.Namespace, client: Client) -> None:
    """Apply a file or the previous version."""
    members = list_members(client)
    file = Path(parsed.file or members.config_file)
    options = options_from({**vars(parsed), "config": file, "node": members.own.name}, os.environ)
    request = Request(
        file=None if parsed.previous else read_file(options), is_forced=parsed.force, is_dry_run=parsed.dry_run
    )
    has_changes = anyio.run(apply, members, request, client)
    if has_changes and request.is_dry_run:
        print("This was a dry run: nothing was changed.")


async def fetch_replaceable(members: Members, client: Client) -> Version:
    """Return the cluster's version, after testing that `apply` could replace it without `--force`.

    :raises UnchangedError: otherwise.
    """
    async with AsyncExitStack() as stack:
        sessions, absent, running, ranks, current = await _lock(members, client, stack)
        _check_all_off(absent, running)
        _check_up_to_date(members.own.name, ranks)
        files = read_again(current, members.config_file.parent)  # another member may have edited one of them
        trial = Version(number=current.number + 1, text=_EMPTY_FILE, files=files)  # it is discarded with the locks
        _, errors = await ask_all(sessions, "prepare", {"version": trial.to_json()})
    if errors:
        raise refuse(merge_errors(errors), "`kubevip apply` would refuse this configuration")
    return current


async def apply(members: Members, request: Request, client: Client) -> bool:
    """Lock the members, let all of them validate the version, only then let them install it, and report the effects.

    :return: whether there was anything to change.
    :raises UnchangedError: when the version is refused.
    :raises IncompleteError: when a member has not installed it, or an address or a listener does not come up.
    """
    show = request.show
    async with AsyncExitStack() as stack:
        locked = await _lock(members, client, stack)
        sessions, absent, running, ranks, current = locked
        if request.base is not None:
            _check_same_text(request.base, current, members)
        proposal = await _propose(members, request, sessions, current)
        if proposal.kept:
            show(f"Keeping the cluster's {', '.join(proposal.kept)}.")
        if proposal.unrouted:
            show(f"Warning: this file ends the failover of {list_some(proposal.unrouted)} in the cloud (announce).")
        if request.is_forced:
            _print_losses(proposal)
        else:
            stack.enter_context(_print_losses_on_refusal(proposal))
            _check_all_off(absent, running)
            _check_up_to_date(members.own.name, ranks)
        new = _parse(proposal.version, members)
        old = _parse(current, members)
        channel = read_channel(new)
        old_channel = read_channel(old)
        if absent and channel != old_channel:
            remedy = "Start each of them first, or remove it with `kubevip leave --lost NAME`."
            raise refuse([*merge_errors(absent), remedy], "absent members could not fetch this `observers.cluster`")
        before = await read_statuses({name: it.endpoint for name, it in sessions.items()}, members.pki)
        is_moved = channel.port != old_channel.port and channel.port.isdecimal()
        validations = await _prepare(sessions, proposal, request, before, int(channel.port) if is_moved else None)
        taken = _check_ports(validations, request, before)
        changes = list_changes(current, proposal.version, members.config_file.parent)
        outcome = Outcome(client, before, current.number, _list_unedited_groups(old, new) if changes else None)
        if not changes and current.number and len(set(ranks.values())) == 1 and not request.is_forced:
            show(f"Nothing to change: {list_names(sessions)} already run version {current.number}.")
            if not request.is_dry_run:
                outcome.check(current.number)
            return False
        show(_describe_plan(sessions, proposal.version, current, changes))
        if request.is_dry_run:
            _show_absent(locked, show)
            return True
        can_undo = channel.accepts_apply and not has_other_keys(new, old)
        undo = " To undo it: kubevip apply --previous" if can_undo else ""
        await _commit(locked, proposal.version, undo, show)
    await outcome.wait(proposal.check_seconds, taken)
    outcome.check(proposal.version.number, undo)
    return True


async def _lock(members: Members, client: Client, stack: AsyncExitStack) -> _Locked:
    """Lock the members that answer, until `stack` is closed."""
    sessions, absent = await connect_all(members, stack)
    # Half is enough, so that one machine of a pair can be changed while the other is off.
    if len(sessions) < len(absent):
        raise refuse(merge_errors(absent), "fewer than half of the members answer")
    running = await find_running(client, [members.peers[name] for name in absent]) if absent else []
    ranks = await lock_all(sessions)
    newest = max(ranks, key=ranks.__getitem__)
    return _Locked(sessions, absent, running, ranks, Version.from_json(await sessions[newest].ask("fetch")))


def _check_same_text(base: Version, current: Version, members: Members) -> None:
    """Refuse to undo somebody else's edit. A renewed certificate is no conflict, because the new version keeps it."""
    if current.text != base.text:
        changes = list_some(list_changes(base, current, members.config_file.parent), MAX_LINES, separator="\n    ")
        raise ConflictError(
            f"{current.author} has applied version {current.number} while you were editing:\n    {changes}\n"
            "Your text would undo that, so it was not applied. Run `kubevip edit` again, and copy your changes into it."
        )


async def _propose(members: Members, request: Request, sessions: Mapping[str, Session], current: Version) -> Proposal:
    """Return the version that follows `current`."""
    if request.file is None:
        proposal = Proposal(version=await _fetch_previous(sessions))
        if has_other_keys(_parse(proposal.version, members), _parse(current, members)):
            raise refuse(["the previous version names other keys of the cluster, which may have been replaced since"])
    else:
        proposal = propose(request.file, members, _parse(current, members), is_forced=request.is_forced)
    version = evolve(
        proposal.version,
        number=_choose_number(current, members),
        time=time.time(),  # noqa: TID251 -- other machines compare it
        author=f"{_find_user()} on {members.own.name}",
    )
    return evolve(proposal, version=version)


def _choose_number(current: Version, members: Members) -> int:
    """Return the number of the next version.

    A cluster that was restored from backups has lost its count. It continues with the date, like the serial of a DNS
    zone, so that a surviving member that returns later cannot replace this version with its older one.
    """
    is_restored = not current.number and (members.config_file.parent / ROLE_NAME).exists()
    return int(time.strftime("%Y%m%d01", time.gmtime())) if is_restored else current.number + 1


def _parse(version: Version, members: Members) -> Document:
    return Document(decode_text(version.write_text(members.config_file.parent)))


def _list_unedited_groups(old: Document, new: Document) -> set[str]:
    before = old.root.get("groups")
    after = new.root.get("groups")
    return {str(name) for name, group in after.children.items() if group.write_flow() == before.get(name).write_flow()}


def _check_all_off(absent: Mapping[str, str], running: Sequence[str]) -> None:
    if running:
        remedy = "Check the firewall and `observers.cluster` there, or use `kubevip apply --force`."
        raise refuse([*merge_errors(absent), remedy], f"{list_names(running)} runs, but would not get the version")


def _check_up_to_date(own: str, ranks: Mapping[str, Rank]) -> None:
    """Refuse if this node's file is not the one that the cluster runs, because the new version would undo that."""
    for name, rank in ranks.items():
        if rank.number and rank > ranks[own]:
            raise refuse([f"{name} has version {rank.number}, which {own} lacks: wait, or see `kubevip status`"])
        if not rank.number and not ranks[own].number and rank != ranks[own]:
            remedy = "compare them, and then use `kubevip apply --force`"
            raise refuse([f"{name} and {own} started with different files: {remedy}"])


async def _fetch_previous(sessions: Mapping[str, Session]) -> Version:
    """Return the highest previous version. A member that was off or has just joined has an older one, or none."""
    answers, _ = await ask_all(sessions, "fetch", {"previous": True})
    if not answers:
        raise refuse(["no member has a previous version"])
    return max(map(Version.from_json, answers.values()), key=Version.compute_rank)


async def _prepare(
    sessions: Mapping[str, Session], proposal: Proposal, request: Request, before: Statuses, new_port: int | None
) -> Validations:
    """Let all members validate the version, and return their answers."""
    args = {"version": proposal.version.to_json(), "source_hash": proposal.source_hash, "force": request.is_forced}
    answers, errors = await ask_all(sessions, "prepare", {**args, "new_port": new_port})
    if errors:
        raise refuse(merge_errors(errors))
    warnings = merge_lines({name: map(str, items(answer, "warnings")) for name, answer in answers.items()})
    unholdable = effects.find_unholdable(before, answers.values())
    if unholdable and not request.is_forced:
        remedy = "Check that its interface is up. To take the address down, remove it, or use `kubevip apply --force`."
        raise refuse([*warnings[:MAX_LINES], remedy], f"no running member could hold {list_names(unholdable)}")
    if unholdable:
        print(f"With --force, no running member can hold {list_names(unholdable)}.")
    if request.is_dry_run:  # otherwise the reload reports the warnings
        for line in warnings:
            request.show(line)
    for name, answer in answers.items():
        for path in items(answer, "edited"):
            print(f"{name}: the local edit or symbolic link {path} will be kept as {path}{EDIT_SUFFIX}")
    return answers


def _check_ports(validations: Validations, request: Request, before: Statuses) -> TakenPorts:
    """Warn of each port that another program has, and return them. Refuse to take a working load balancer down."""
    taken = {name: effects.read_taken_ports(validation) for name, validation in validations.items()}
    lines = merge_lines({name: map(_describe_taken_port, ports) for name, ports in taken.items()})
    shown = [list_some(lines, MAX_LINES, separator="\n")] if lines else []
    blocked = effects.find_blocked(before, validations)
    if blocked and not request.is_forced:
        remedy = "Stop that program, or choose another port. `kubevip apply --force` applies the change anyway."
        raise refuse([*shown, remedy], f"load balancer {list_names(blocked)} could listen on no running member")
    for warnings in shown:
        request.show(warnings)
    return taken


def _describe_taken_port(taken: TakenPort) -> str:
    program = taken.program or f"another program; `ss -ltnp 'sport = :{taken.port}'` names it"
    return f"load balancer {taken.balancer} needs {taken.endpoint}, but that port is taken by {program}"


@contextmanager
def _print_losses_on_refusal(proposal: Proposal) -> Generator[None]:
    """Say what else `--force` would do, because most refusals advise it."""
    try:
        yield
    except UnchangedError:
        _print_losses(proposal)
        raise


def _print_losses(proposal: Proposal) -> None:
    for loss in proposal.losses:
        print(f"With --force, this file ends {loss.effect} ({loss.key}).", flush=True)


def _describe_plan(sessions: Mapping[str, Session], version: Version, current: Version, changes: Sequence[str]) -> str:
    lines = list_some(changes or ["change nothing"], MAX_LINES, separator="\n    ")
    plan = f"Valid on {list_names(sessions)}. Version {version.number} will:\n    {lines}"
    added = sorted(set(version.named) - set(current.named))
    originals = [name.removeprefix(COPIES) for name in added if name.startswith(f"{COPIES}/")]
    if originals:
        plan += f"\nThe members serve a copy of {list_some(originals)}. After each renewal, run `kubevip apply` again."
    return plan


async def _commit(locked: _Locked, version: Version, undo: str, show: Callable[[str], None]) -> None:
    sessions = locked.sessions
    installed, failures = await ask_all(sessions, "commit", {})
    args = {"everywhere": not locked.absent and not failures}
    reports, errors = await ask_all({name: sessions[name] for name in installed}, "reload", args)
    # A reload's first line says that it has happened. The others are its warnings and interruptions.
    for line in merge_lines({name: text(report, "answer").splitlines()[1:] for name, report in reports.items()}):
        show(line)
    if installed:
        print(f"Applied version {version.number} on {list_names(installed)}.{undo}", flush=True)
        _show_absent(locked, show)
    # A reload that restarts the observer closes the connection, which is no failure.
    refusals = {name: error for name, error in errors.items() if isinstance(error, RefusedError)}
    if failures or refusals:
        summary = f"version {version.number} may not be in effect on these members yet; see `kubevip status`:"
        raise IncompleteError("\n".join([summary, *merge_errors({**failures, **refusals})]))


def _show_absent(locked: _Locked, show: Callable[[str], None]) -> None:
    for name, why in locked.absent.items():
        result = "keeps its old configuration" if name in locked.running else "gets it when it returns"
        show(f"{name} {result}: {why}")


def _find_user() -> str:
    try:
        return os.environ.get("SUDO_USER") or pwd.getpwuid(os.geteuid()).pw_name
    except KeyError:
        return f"uid {os.geteuid()}"
