"""A member's side of replacing the cluster's key, which is the key of its CA.

The command takes three steps. It begins a step only when all members have confirmed that they use the step before.

    step     ca.crt        tls.crt is from   cluster.key
    trust    old and new   the old CA        old
    switch   old and new   the new CA        old
    drop     new           the new CA        new

So all members trust each other at every moment. That is also all that `trust` needs. An interrupted rotation therefore
leaves no record: the next run makes yet another CA, and its `drop` removes all earlier ones.
"""

from __future__ import annotations

import logging
import math
import os
from functools import partial
from hashlib import sha256
from typing import TYPE_CHECKING

from anyio import current_time

from kubevip import save_file
from kubevip.errors import ControlError
from kubevip.status import HistoryRow, ProblemDetail, items, list_some, rows, text
from kubevip_cluster._channel import server
from kubevip_cluster._channel.tls import CA_FILE, CERTIFICATE_FILE, KEY_FILE, has_several_cas
from kubevip_cluster._config import RENEW_COMMAND

if TYPE_CHECKING:
    from pathlib import Path

    from kubevip import Host
    from kubevip_cluster._channel.connection import Message
    from kubevip_cluster._channel.server import Caller
    from kubevip_cluster._config import ClusterConfig
    from kubevip_cluster._member.peers import Peers
    from kubevip_cluster._member.updates import Updates

logger = logging.getLogger("kubevip.cluster")

STEPS = ("trust", "switch", "drop")
UNFINISHED = f"the cluster's key is being replaced; if that was interrupted, run `{RENEW_COMMAND}` again"


class Rotation:
    """Changes this member's keys for the command that has the lock."""

    def __init__(self, config: ClusterConfig, host: Host, peers: Peers, updates: Updates) -> None:
        self.problem: ProblemDetail | None = None
        self._config = config
        self._host = host
        self._peers = peers
        self._updates = updates
        self._command: Caller | None = None
        self._steps_done = 0  # by `_command`
        self._reloaded_at = -math.inf  # from then on, the channel's server uses the present files
        self._old_ca_until = -math.inf

    async def update_problem(self) -> None:
        """Report an unfinished rotation."""
        certificates = await self._updates.run(partial((self._config.pki / CA_FILE).read_text, errors="replace"))
        problem = ProblemDetail("cluster-key-rotation", (), UNFINISHED, "the old key works, and no machine can join")
        self.problem = problem if has_several_cas(certificates) else None

    def may_have_old_key(self, caller: Caller) -> bool:
        """Return whether a connection dates from the time in which a dropped CA was trusted."""
        return caller.connected_at < self._old_ca_until <= current_time() and caller is not self._command

    async def confirm(self, args: Message) -> Message:
        """Check that this member can take part. Return whether the channel and the election use the present files."""
        for directory in (self._config.pki, self._find_ca_key().parent):
            if not await self._updates.run(partial(os.access, directory, os.W_OK)):
                raise ControlError(f"the daemon may not write to {directory}: check its owner, and ReadWritePaths")
        await self._peers.refresh()
        others = sorted(self._peers.endpoints.keys() - set(map(str, items(args, "members"))))
        if others:
            raise ControlError(f"it also knows the member {list_some(others)}, which would be shut out")
        digest = await self._updates.run(partial(_hash_certificates, self._config.pki))
        elections = [it for it in rows(await self._host.status(), "elections") if it.get("provider") == "raft"]
        is_used = all(it.get("certificates_digest") == digest for it in elections)
        return {"is_in_use": is_used and current_time() >= self._reloaded_at}

    async def take_step(self, caller: Caller, args: Message) -> Message:
        """Write the files of one step."""
        self._updates.check_lock(caller)
        step = text(args, "step")
        done = self._steps_done if caller is self._command else 0
        if step not in STEPS[done : done + 1]:
            raise ControlError(f"{step[:40]!r} is not the next step")
        await self._updates.run(partial(self._write, step, args))
        self._command = caller
        self._steps_done = done + 1
        self._reloaded_at = current_time() + server.RELOAD_SECONDS
        await self.update_problem()
        if step == "drop":
            self._old_ca_until = self._reloaded_at
            message = f"replaced the cluster's key, as {caller.name} asked"
            logger.info("%s", message)
            self._host.record(HistoryRow(kind="command", message=message))
        return {}

    def _write(self, step: str, args: Message) -> None:
        pki = self._config.pki
        certificate = text(args, "certificate").encode()
        key = text(args, "key").encode()
        match step:
            case "trust":
                save_file(pki / CA_FILE, (pki / CA_FILE).read_bytes().rstrip() + b"\n" + certificate)
            case "switch":
                replace_certificate(pki, certificate, key)
            case _:
                save_file(self._find_ca_key(), key)
                save_file(pki / CA_FILE, certificate)  # last, because it shows that the rotation is finished

    def _find_ca_key(self) -> Path:
        if self._config.ca_key is None:
            raise ControlError("its file lacks `observers.cluster.caKey`")
        return self._config.ca_key


def replace_certificate(pki: Path, certificate: bytes, key: bytes) -> None:
    """Replace a member's certificate and key, so that the two files match after a power cut at any moment.

    Two files cannot be replaced at once. Meanwhile both names therefore lead to one file, which has both parts.
    """
    certificate_file = pki / CERTIFICATE_FILE
    key_file = pki / KEY_FILE
    if not key_file.samefile(certificate_file):
        save_file(certificate_file, certificate_file.read_bytes() + key_file.read_bytes())
        link = pki / f"{KEY_FILE}.link"
        link.unlink(missing_ok=True)
        link.symlink_to(CERTIFICATE_FILE)
        link.replace(key_file)
    save_file(certificate_file, certificate + key)
    save_file(key_file, key)
    save_file(certificate_file, certificate)


def _hash_certificates(pki: Path) -> str:
    """Return the `certificates_digest` that the election `raft` reports for these files."""
    return sha256(((pki / CA_FILE).read_text() + (pki / CERTIFICATE_FILE).read_text()).encode()).hexdigest()
