"""`kubevip raft keys renew --ca` on a member replaces the cluster's key. `_member/rotation.py` explains the steps."""

from __future__ import annotations

from contextlib import AsyncExitStack
from pathlib import Path
from tempfile import TemporaryDirectory
from typing import TYPE_CHECKING

import anyio

from kubevip.errors import KubevipError
from kubevip_cluster._channel.tls import CA_FILE, CERTIFICATE_FILE, KEY_FILE
from kubevip_cluster._commands.sessions import (
    IncompleteError,
    ask_all,
    connect_all,
    list_names,
    lock_all,
    merge_errors,
    refuse,
)
from kubevip_cluster._config import RENEW_COMMAND
from kubevip_cluster._member.rotation import STEPS
from kubevip_cluster._setup.installation import Installation

if TYPE_CHECKING:
    from collections.abc import Collection, Mapping

    from kubevip_cluster._channel.client import Session
    from kubevip_cluster._channel.connection import Message
    from kubevip_cluster._commands.members import Members

#: How long a member may take to load new files, and to connect to all other members again.
CONFIRM_SECONDS = 60.0
POLL_SECONDS = 0.5

_RESULTS = {"trust": "trusts both keys", "switch": "uses the new key", "drop": "has dropped the old key"}


async def replace_key(members: Members, installation: Installation) -> None:
    """Take all steps, on one member at a time, so that the others keep their quorum."""
    async with AsyncExitStack() as stack:
        sessions, absent = await connect_all(members, stack)
        if absent:
            remedy = "Start each of them, or remove it with `kubevip leave --lost NAME`."
            raise refuse([*merge_errors(absent), remedy], "a new key would shut absent members out")
        await lock_all(sessions)
        try:
            await _wait_for_all(sessions)
        except KubevipError as error:
            raise refuse([str(error)], "not all members can take a new key") from None
        files = _make_files(installation, sessions)
        try:
            for number, step in enumerate(STEPS, 1):
                for name, session in sessions.items():
                    await _ask({name: session}, "rotate", {"step": step, **files[step, name]})
                    await _wait_for_all(sessions)
                    print(f"step {number} of {len(STEPS)}: {name} {_RESULTS[step]}", flush=True)
        except KubevipError as error:
            summary = (
                f"the cluster works, but the old key may still work too; fix this, and run `{RENEW_COMMAND}` again"
            )
            raise IncompleteError(f"{summary}:\n{error}") from None
    print(
        f"Replaced the cluster's key on {list_names(sessions)}. Earlier tokens and backups of the keys no longer work."
    )


async def _wait_for_all(sessions: Mapping[str, Session]) -> None:
    """Wait until every member uses the files that it has. The requests also keep the locks from expiring."""
    deadline = anyio.current_time() + CONFIRM_SECONDS
    while True:
        answers = await _ask(sessions, "confirm_keys", {"members": list(sessions)})
        late = [name for name, answer in answers.items() if answer.get("is_in_use") is not True]
        if not late:
            return
        if anyio.current_time() > deadline:
            raise KubevipError(f"{list_names(late)}: the election does not use its certificates; see `kubevip status`")
        await anyio.sleep(POLL_SECONDS)


async def _ask(sessions: Mapping[str, Session], verb: str, args: Message) -> Mapping[str, Message]:
    answers, errors = await ask_all(sessions, verb, args)
    if errors:
        raise KubevipError("\n".join(merge_errors(errors)))
    return answers


def _make_files(installation: Installation, names: Collection[str]) -> Mapping[tuple[str, str], Message]:
    """Make a CA and the certificates. Return what each step sends to each member."""
    files: dict[tuple[str, str], Message] = {}
    with TemporaryDirectory(prefix="kubevip-") as temporary:
        keys = Path(temporary)
        scratch = Installation(installation.options._replace(state_dir=keys))  # keeps this out of the history
        scratch.run_command("raft", "keys", "init", f"--members={','.join(names)}", "--out", temporary)
        ca = _read_pair(keys / "_ca" / CA_FILE, keys / "_ca/ca.key")
        for name in names:
            files["trust", name] = {"certificate": ca["certificate"]}
            files["switch", name] = _read_pair(keys / name / CERTIFICATE_FILE, keys / name / KEY_FILE)
            files["drop", name] = ca
    return files


def _read_pair(certificate: Path, key: Path) -> Message:
    return {"certificate": certificate.read_text(), "key": key.read_text()}
