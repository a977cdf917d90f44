"""A member's side of `kubevip join`: the only requests that a machine without a certificate may send."""

from __future__ import annotations

import logging
import socket
import time
from typing import TYPE_CHECKING

from anyio import current_time, to_thread

from kubevip import __version__
from kubevip.errors import KubevipError
from kubevip.status import HistoryRow, printable, text
from kubevip_cluster._channel.connection import ChannelError
from kubevip_cluster._channel.tls import CA_FILE, has_several_cas
from kubevip_cluster._member.rotation import UNFINISHED
from kubevip_cluster._token import Token, TokenError

if TYPE_CHECKING:
    from pathlib import Path

    from kubevip import Host
    from kubevip_cluster._channel.connection import Message
    from kubevip_cluster._config import ClusterConfig
    from kubevip_cluster._member.peers import Peers
    from kubevip_cluster._member.removals import Removals
    from kubevip_cluster._member.updates import Updates

logger = logging.getLogger("kubevip.cluster")

#: An address may send this many wrong tokens in a period. Its further tokens are refused without being examined.
MAX_FAILURES = 5
PERIOD_SECONDS = 30.0
#: If more addresses than this send wrong tokens in a period, all tokens are refused until the period ends.
MAX_ADDRESSES = 256


class JoinError(KubevipError):
    """A machine may not join."""


class Failures:
    """Counts the wrong tokens of each address in the current period."""

    def __init__(self) -> None:
        self._counts: dict[str, int] = {}
        self._ends_at = 0.0

    def check(self, address: str, now: float) -> None:
        """Check that `address` may try a token.

        :raises JoinError: otherwise.
        """
        if now >= self._ends_at:
            self._counts = {}
        if self._counts.get(address, 0) >= MAX_FAILURES or len(self._counts) >= MAX_ADDRESSES:
            raise JoinError(f"too many wrong tokens: try again in {self._ends_at - now + 1:.0f} s")

    def count(self, address: str, now: float) -> None:
        """Count a wrong token."""
        if not self._counts:
            self._ends_at = now + PERIOD_SECONDS
        self._counts[address] = self._counts.get(address, 0) + 1


class Admission:
    """Gives the CA and the configuration to machines that have a valid token."""

    def __init__(self, config: ClusterConfig, host: Host, peers: Peers, updates: Updates, removals: Removals) -> None:
        self._config = config
        self._host = host
        self._peers = peers
        self._updates = updates
        self._removals = removals
        self._failures = Failures()

    async def show_ca(self) -> Message:
        """Return the CA's certificate, which the machine compares with its token."""
        self._find_ca_key()
        return {"certificate": await self._read_ca()}

    async def admit(self, address: str, args: Message) -> Message:
        """Verify a machine's token, name and version. Return all that it needs to become a member.

        The machine becomes a member only when its daemon starts, so a join that fails later leaves nothing behind.
        """
        ca_key = await _read(self._find_ca_key())
        self._verify_token(args, ca_key, address)
        await self._read_ca()
        name = printable(text(args, "name"))
        release = text(args, "release", __version__)
        if release != __version__:
            raise JoinError(
                f"{self._host.node_name} runs kubevip {__version__}, and this machine has {printable(release)}: "
                "install the same version, or add --ignore-version"
            )
        await self._check_name(name)
        if name in self._peers.removed and args.get("sends_rejoin") is not True:  # an earlier release does not
            await self._removals.change(name, is_removed=False)
        message = f"gave the cluster's key to {name} at {address}, which had a valid token"
        logger.info("%s", message)
        self._host.record(HistoryRow(kind="member", message=message, member=name))
        return {
            "node": self._host.node_name,
            "address": _find_own_address(address),
            "peers": {other: it.address for other, it in self._peers.endpoints.items() if other != name},
            "ca_key": ca_key.decode(errors="replace"),
            "version": await self._updates.fetch(),
            "is_replacement": name in self._peers.endpoints or name in self._peers.removed,
            "has_local_edits": await self._updates.has_local_edits(),
        }

    async def readmit(self, address: str, args: Message) -> Message:
        """Let a removed machine in again once it has its files, if it has a new token.

        A refusal is an answer and no error, because the machine has to ignore the errors of earlier releases.
        """
        name = text(args, "name")
        if name not in self._peers.removed:
            return {}
        if name == self._host.node_name:
            return {"refusal": "this machine has that address itself: give the address of a member"}
        try:
            self._verify_token(args, await _read(self._find_ca_key()), address)
        except KubevipError as error:
            return {"refusal": str(error)}
        await self._removals.change(name, is_removed=False)
        return {}

    async def _read_ca(self) -> str:
        """Return the CA's certificate. Refuse while the CA is being replaced, which would shut a new machine out."""
        certificate = (await _read(self._config.pki / CA_FILE)).decode(errors="replace")
        if has_several_cas(certificate):
            raise JoinError(UNFINISHED)
        return certificate

    def _find_ca_key(self) -> Path:
        if self._config.ca_key is None:
            raise JoinError("this cluster accepts no tokens, because its file lacks `observers.cluster.caKey`")
        return self._config.ca_key

    def _verify_token(self, args: Message, ca_key: bytes, address: str) -> None:
        self._failures.check(address, current_time())
        try:
            now = time.time()  # noqa: TID251 -- another machine has set the expiry
            removals = Token.parse(text(args, "token")).verify(ca_key, now, self._removals.count)
        except TokenError as error:
            self._failures.count(address, current_time())
            logger.warning("refused a machine that wants to join from=%s: %s", address, error)
            raise
        if text(args, "name") in self._peers.removed and removals < self._removals.count:
            raise JoinError("this name was removed, and needs a new token: run `kubevip token` on a member")

    async def _check_name(self, name: str) -> None:
        """Refuse the name of a running member. A member that is down may come back reinstalled."""
        await self._peers.refresh()
        answers = await self._peers.ask(self._peers.endpoints.keys() & {name}, "rank")
        if name == self._host.node_name or any(not isinstance(answer, ChannelError) for answer in answers.values()):
            raise JoinError(f"a running member is already called {name}: change the host name, or add --node NAME")


async def _read(path: Path) -> bytes:
    try:
        return await to_thread.run_sync(path.read_bytes, abandon_on_cancel=True)
    except OSError as error:
        raise JoinError(f"the member cannot read {path.name}: {error.strerror}") from None


def _find_own_address(remote: str) -> str:
    """Return the address from which this machine would connect to `remote`. Connecting UDP sends nothing."""
    with socket.socket(socket.AF_INET6 if ":" in remote else socket.AF_INET, socket.SOCK_DGRAM) as probe:
        probe.connect((remote, 1))
        return str(probe.getsockname()[0])
