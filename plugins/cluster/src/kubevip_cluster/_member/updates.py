"""A member's side of `kubevip apply`, and how a member gets a version that it has missed.

The command takes three steps on each member: `lock`, `prepare` and `commit`. It takes the locks in the order of the
members' names, so one of two simultaneous commands gets them all. It commits only after every member has prepared,
which validates and changes nothing. A lock ends with its connection.

No record of a commit in progress is needed. Each member regularly asks the others for their versions, and installs the
highest. That also completes a command that died between two commits.
"""

from __future__ import annotations

import logging
import socket
from contextlib import asynccontextmanager
from functools import partial
from hashlib import sha256
from pathlib import Path
from typing import TYPE_CHECKING, TypeVar

from anyio import CancelScope, CapacityLimiter, Lock

from kubevip import Latest, in_background
from kubevip.errors import KubevipError
from kubevip.status import HistoryRow, ProblemDetail, items, list_some, number, part, text
from kubevip_cluster._channel.client import RefusedError
from kubevip_cluster._channel.connection import explain
from kubevip_cluster._channel.listeners import LOCAL_ADDRESS
from kubevip_cluster._config import DEFAULT_PORT
from kubevip_cluster._member.ports import list_taken_ports
from kubevip_cluster._versions.store import EDIT_SUFFIX, Store, load_record
from kubevip_cluster._versions.version import Rank, Version, VersionError

if TYPE_CHECKING:
    from collections.abc import AsyncGenerator, Callable, Mapping

    from kubevip import Host
    from kubevip_cluster._channel.connection import Message
    from kubevip_cluster._channel.server import Caller
    from kubevip_cluster._config import ClusterConfig
    from kubevip_cluster._member.daemon import Daemon
    from kubevip_cluster._member.peers import Peers

logger = logging.getLogger("kubevip.cluster")

T = TypeVar("T")


class Updates:
    """Installs versions of the configuration on this member. `problem` says why it lacks the newest one."""

    def __init__(self, config: ClusterConfig, host: Host, daemon: Daemon, peers: Peers) -> None:
        self.problem: ProblemDetail | None = None
        self.rank: Rank | None = None
        self._own_keys = [config.pki, config.ca_key or config.pki]
        self._port = config.port
        self._host = host
        self._daemon = daemon
        self._peers = peers
        self._store: Store | None = None
        self._locked_by: Caller | None = None
        self._prepared: tuple[Version, str, bool] | None = None  # the arguments of `_install`
        self._busy = Lock()  # the stage and the files serve one version at a time
        self._thread = CapacityLimiter(1)
        self._installed_file: Latest[Mapping[str, object]] = Latest({})  # see `guard_file`

    @asynccontextmanager
    async def guard_file(self) -> AsyncGenerator[None]:
        """Meanwhile, make the daemon wait for a reload when its file is saved with another text than the version's.

        No member has validated such a text, and one typing error in it could take the cluster's address down.
        """
        store = await self.open_store()
        self._installed_file = self._host.shared(f"version of {store.config_file}")  # the source `file` reads it
        self._installed_file.set({"sha256": ""})  # until `read_rank` has loaded the version
        try:
            yield
        finally:
            self._installed_file.set({})

    async def open_store(self) -> Store:
        """Return the store. The first call asks the daemon for its configuration file."""
        if self._store is None:
            file = text(part(await self._daemon.request("process"), "answer"), "config")
            if not file:
                raise VersionError(f"{self._host.node_name} runs without a configuration file")
            self._store = Store(Path(file), self._host.state_dir)
        return self._store

    async def read_rank(self) -> Rank:
        """Return the rank of the installed version."""
        if self.rank is None:
            store = await self.open_store()
            version = await self.run(store.load_current)
            await self._allow_text(version, store)
            self.rank = await self.run(version.compute_rank)
        return self.rank

    async def _allow_text(self, version: Version, store: Store) -> None:
        """Let the daemon load the text of `version` by itself, because the command that installs it may die."""
        if self._installed_file.value:
            digest = await self.run(lambda: sha256(version.write_text(store.directory)).hexdigest())
            self._installed_file.set({"sha256": digest})

    async def read_recorded_rank(self) -> Rank:
        """Return the rank for a member that accepts no versions. Its file is not recorded, because users edit it."""
        version = await self.run(partial(load_record, self._host.state_dir, "current"))
        return Rank(0, 0.0, "") if version is None else await self.run(version.compute_rank)

    async def fetch(self, *, is_previous: bool = False) -> Message:
        """Return the installed version, or the one before it."""
        store = await self.open_store()
        version = await self.run(store.load_previous if is_previous else store.load_current)
        if version is None:
            raise VersionError(f"{self._host.node_name} has no previous version")
        return await self.run(version.to_json)

    async def has_local_edits(self) -> bool:
        """Return whether the files differ from the installed version."""
        store = await self.open_store()
        return bool(await self.run(lambda: store.find_edits(store.load_current())))

    async def lock(self, caller: Caller) -> Message:
        """Reserve this member for one command until its connection ends. Return the rank of its version."""
        if self._locked_by is not None:
            raise VersionError(f"another `kubevip apply` or a change of keys is in progress, on {self._locked_by.name}")
        self._locked_by = caller
        caller.on_close.callback(self._unlock)
        async with self._busy:  # a missed version may be arriving
            return (await self.read_rank())._asdict()

    async def prepare(self, caller: Caller, args: Message) -> Message:
        """Validate the version in `args`, and keep it for `commit`. Return what the daemon has found."""
        self.check_lock(caller)
        version = await self.run(partial(Version.from_json, part(args, "version")))
        source_hash = text(args, "source_hash")
        is_forced = args.get("force") is True
        if version.number <= (await self.read_rank()).number:
            raise VersionError(f"version {version.number} is not newer than the installed one")
        async with self._busy:
            edited = await self._find_edits(version, source_hash, is_forced)
            found = await self._validate(version)
        port = number(args, "new_port")
        if port and port != self._port:  # an edit by hand may have moved the channel there already
            _check_port(int(port))
        taken = await self.run(partial(list_taken_ports, found, await self._host.status()))
        self._prepared = (version, source_hash, is_forced)
        return {
            "warnings": items(found, "warnings"),
            "cannot_hold": items(found, "cannot_hold"),
            "taken_ports": [it._asdict() for it in taken],
            "edited": list(map(str, edited)),
        }

    async def commit(self, caller: Caller) -> Message:
        """Install the prepared version. The daemon notices its new file by itself, or at `reload`."""
        self.check_lock(caller)
        if self._prepared is None:
            raise VersionError("no version is prepared")
        async with self._busy:
            await self._install(*self._prepared)
        return {}

    async def reload(self, *, is_everywhere: bool = False) -> Message:
        """Put the installed version into effect, and return the daemon's report. This may restart the observer."""
        return await self._daemon.request("reload", {"wait": True, "everywhere": is_everywhere})

    async def catch_up(self) -> None:
        """Install the highest version of the other members, if it is higher than this member's."""
        await self.read_rank()  # record the present file as version 0, before anybody edits it
        answers = await self._peers.ask(self._peers.endpoints, "rank")
        ranks = {name: Rank.from_json(it) for name, it in answers.items() if not isinstance(it, KubevipError)}
        source = max(ranks, key=ranks.__getitem__, default="")
        if source not in self._peers.endpoints or not await self._is_wanted(ranks[source]):
            return
        answer = (await self._peers.ask([source], "fetch"))[source]
        if isinstance(answer, RefusedError):
            self._report_outdated(ranks[source].number, f"{source} does not pass it on: copy the file of {source}")
        if isinstance(answer, KubevipError):
            raise answer
        version = await self.run(partial(Version.from_json, answer))
        async with self._busy:
            if not await self._is_wanted(await self.run(version.compute_rank)):
                return
            try:
                await self._validate(version)
                await self._install(version, "", False)
            except KubevipError as error:
                self._report_outdated(version.number, str(error).partition("\n")[0])
                return
            await self.reload()  # if this fails, the daemon finds the file by itself, or reports that it refuses it

    async def _is_wanted(self, rank: Rank) -> bool:
        return rank.number > 0 and rank > await self.read_rank() and self._locked_by is None

    def _report_outdated(self, newest: int, reason: str) -> None:
        node = self._host.node_name
        problem = ProblemDetail(
            kind="cluster-outdated",
            objects=(node,),
            message=f"{node} lacks version {newest} of the configuration: {reason}",
            consequence="it serves an older configuration than the other members",
            remedy="fix the cause; to overwrite a local edit, run `kubevip apply --force` on another member",
        )
        if problem != self.problem:
            logger.warning("%s", problem.message)
        self.problem = problem

    def check_lock(self, caller: Caller) -> None:
        """Raise a `VersionError` unless `caller` has the lock."""
        if self._locked_by is not caller:
            raise VersionError("the member is not locked for this command")

    def _unlock(self) -> None:
        self._locked_by = None
        self._prepared = None

    async def _find_edits(self, version: Version, source_hash: str, is_forced: bool) -> list[Path]:
        """Return the files whose local edits the version would overwrite. Without `is_forced`, refuse to do so."""
        store = await self.open_store()
        edited = await self.run(partial(store.find_edits, version, source_hash))
        links = await self.run(lambda: [str(path) for path in edited if path.is_symlink()])
        if links and not is_forced:
            raise VersionError(
                f"{list_some(links)} is a symbolic link, which a file would replace\n"
                "Give its target the new content first, or use `kubevip apply --force`, "
                f"which keeps the link as *{EDIT_SUFFIX}"
            )
        if edited and not is_forced:
            raise VersionError(
                f"{list_some([str(path) for path in edited])} has a local edit\n"
                "Run `kubevip apply` there to give that edit to all members, or overwrite it from another member "
                f"with `kubevip apply --force`, which keeps a copy as *{EDIT_SUFFIX}"
            )
        return edited

    async def _validate(self, version: Version) -> Message:
        """Let the daemon validate a version as it would in a reload. Return its answer, or raise the errors."""
        store = await self.open_store()
        await self.run(partial(self._check_keys_stay, version, store.directory))
        await self.run(partial(store.check_writable, version))
        try:
            file = await self.run(partial(store.write_stage, version))
            result = part(await self._daemon.request("validate", {"file": str(file)}), "answer")
        finally:
            with CancelScope(shield=True):  # the stage has private keys
                await self.run(store.remove_stage)

        def read_problems(key: str) -> list[str]:
            return [str(problem).replace(str(store.stage), str(store.directory)) for problem in items(result, key)]

        if errors := read_problems("errors"):
            raise VersionError("\n".join(errors))
        return {**result, "warnings": read_problems("warnings")}

    def _check_keys_stay(self, version: Version, directory: Path) -> None:
        """Refuse a version with this member's keys, because restoring it could bring a replaced key back."""
        for name in version.files:
            if any((directory / name).is_relative_to(own) for own in self._own_keys):
                raise VersionError(
                    f"the version would overwrite {directory / name}, which is one of the cluster's keys"
                )

    async def _install(self, version: Version, source_hash: str, is_forced: bool) -> None:
        store = await self.open_store()
        edited = await self._find_edits(version, source_hash, is_forced)
        with CancelScope(shield=True):  # a stop must not leave half of the files
            await self.run(partial(store.keep_edits, edited))
            await self.run(partial(store.install, version))
            await self._allow_text(version, store)
            self.rank = await self.run(version.compute_rank)
        self.problem = None
        message = f"installed version {version.number} of the configuration, which {version.author} applied"
        logger.info("%s", message)
        self._host.record(HistoryRow(kind="command", message=message, user=version.author))

    async def run(self, work: Callable[[], T]) -> T:
        """Do blocking work on the files in a thread, one piece at a time."""
        try:
            return await in_background(work, self._thread)
        except OSError as error:
            raise VersionError(f"{error.filename}: {error.strerror}") from None


def _check_port(port: int) -> None:
    """Refuse to move the channel to a port that is taken, because no `kubevip apply` could move it back."""
    address = str(LOCAL_ADDRESS) if port == DEFAULT_PORT else ""  # the default port is shared with containerd
    try:
        socket.create_server((address, port)).close()
    except OSError as error:
        raise VersionError(f"cannot listen on port {port}: {explain(error)}; choose another `port`") from None
