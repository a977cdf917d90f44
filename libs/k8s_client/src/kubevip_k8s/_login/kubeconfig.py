"""Reads the login (the server and the credentials) from a kubeconfig, and caches the result.

The module `loader` parses the file in a child process, which keeps the large package `kubernetes` out of kubevip's
memory. The child takes about a second. So it runs only when a kubeconfig has changed, or when a token from a command or
an `auth-provider` expires or is refused. Renewed tokens stay in memory; kubevip never writes to a kubeconfig.
"""

from __future__ import annotations

import json
import os
import signal
import sys
from collections import defaultdict
from contextlib import suppress
from datetime import UTC, datetime, timedelta
from pathlib import Path
from subprocess import DEVNULL
from typing import TYPE_CHECKING, Any

from anyio import BrokenResourceError, CapacityLimiter, Lock, move_on_after, open_process, to_thread
from attrs import define, field, frozen

if TYPE_CHECKING:
    from collections.abc import Mapping, Sequence

#: A command that gives tokens may ask a cloud for them.
LOADER_SECONDS = 45.0
#: A token is used for this fraction of its lifetime. A token without a known expiry is used for `_UNKNOWN_LIFETIME`,
#: because the shortest lifetime among the large clouds is 14 minutes.
_USED_FRACTION = 0.8
_UNKNOWN_LIFETIME = timedelta(minutes=5)
#: The minimum time between two children for unchanged files, also when this machine's clock is wrong.
MIN_USE = timedelta(seconds=10)

#: Limits file reads to one thread, so that a stalled disk blocks only that thread.
disk = CapacityLimiter(1)

#: The inode, change time and size of each file, or None for a missing file.
FileStates = tuple[tuple[int, int, int] | None, ...]


@frozen(kw_only=True)
class Login:
    """One context: the server, its CA, and the credentials of its user. "" stands for a missing value.

    `file` is the kubeconfig that names the cluster. Certificates and the key are {"text": PEM}, {"file": path} or {}.
    `is_temporary`: the credentials are from a command or an `auth-provider`, and last until `end` (seconds since 1970)
    where that is known. `renewed` has the newest tokens of an `auth-provider`.
    """

    file: str
    server: str
    tls_server_name: str
    is_verified: bool
    proxy: str = field(repr=False)
    authority: Mapping[str, str] = field(repr=False)
    certificate: Mapping[str, str] = field(repr=False)
    key: Mapping[str, str] = field(repr=False)
    headers: Sequence[Sequence[str]]
    authorization: str = field(default="", repr=False)
    token_file: str = ""
    is_temporary: bool = False
    end: float | None = None
    renewed: Mapping[str, object] = field(factory=dict[str, object], repr=False)


@define
class _Reading:
    """The last result for some files and a context: a login, or an error and the last login before it."""

    lock: Lock = field(factory=Lock)
    states: FileStates = ()
    login: Login | None = None
    error: str = ""
    renew_at: datetime | None = None  # when to run the child again; None: only after a file has changed
    keep_until: datetime | None = None  # the earliest time for that, even if the server refuses the token


_readings: defaultdict[tuple[tuple[Path, ...], str | None], _Reading] = defaultdict(_Reading)


async def read_login(
    files: Sequence[Path], context: str | None = None, refused: str | None = None
) -> tuple[Login, datetime | None]:
    """Return the login of a context, or of the current one, and the time to ask again if its token runs out.

    :param refused: the authorization that a server refused just now, "" for a client certificate.
    :raises OSError: none of the files can be read.
    :raises ValueError: naming the key that is wrong, or the command that failed.
    """
    reading = _readings[tuple(files), context]
    async with reading.lock:
        if reading.renew_at is not None and reading.login is not None and reading.login.authorization == refused:
            reading.renew_at = reading.keep_until
        is_due = reading.renew_at is not None and reading.renew_at <= datetime.now(UTC)
        while (states := file_states(files)) != reading.states or is_due:  # also a change while the child ran
            readable = await to_thread.run_sync(_readable, files, limiter=disk)
            await _read_again(reading, readable, context, is_due=states == reading.states and not reading.error)
            reading.states = states
            is_due = False
    if reading.error or reading.login is None:
        raise ValueError(reading.error)
    return reading.login, reading.renew_at


def file_states(files: Sequence[Path]) -> FileStates:
    """Return values that change when a file does; the links that Kubernetes swaps are followed."""
    found: list[tuple[int, int, int] | None] = []
    for file in files:
        try:
            status = os.stat(file)
            found.append((status.st_ino, status.st_ctime_ns, status.st_size))
        except OSError:
            found.append(None)
    return tuple(found)


def _readable(files: Sequence[Path]) -> list[str]:
    """Return the files that exist; raise the OSError of one that cannot be read, so that no child starts in vain."""
    found = [file for file in files if len(files) == 1 or file.exists()]
    if not found:
        raise FileNotFoundError("none of these files is there")
    for file in found:
        file.open("rb").close()
    return [str(file.absolute()) for file in found]


async def _read_again(reading: _Reading, files: list[str], context: str | None, *, is_due: bool) -> None:
    """Run the child, store its result in `reading`, and schedule the next run."""
    renewed = reading.login.renewed if reading.login is not None else dict[str, object]()
    result = await run_loader({"files": files, "context": context, "renewed": renewed, "is_due": is_due})
    now = datetime.now(UTC)
    reading.error = result.pop("error", "")
    reading.renew_at = reading.keep_until = now + MIN_USE
    if reading.error:
        reading.renew_at = None if result.get("is_lasting") else reading.renew_at
        return
    reading.login = login = Login(**result)
    if not login.is_temporary:
        reading.renew_at = None
    elif login.end is None:
        reading.renew_at = now + _UNKNOWN_LIFETIME
    else:
        reading.renew_at = now + max((datetime.fromtimestamp(login.end, UTC) - now) * _USED_FRACTION, MIN_USE)


async def run_loader(request: Mapping[str, object]) -> dict[str, Any]:
    """Run `loader` in a child process, and return its result. Cancellation kills the child and its command."""
    command = (sys.executable, "-P", "-m", "kubevip_k8s._login.loader")
    async with await open_process(command, stderr=DEVNULL, start_new_session=True) as child:
        assert child.stdin is not None
        assert child.stdout is not None
        try:
            with move_on_after(LOADER_SECONDS):
                with suppress(BrokenResourceError):
                    await child.stdin.send(json.dumps(request).encode())
                    await child.stdin.aclose()
                printed = b"".join([part async for part in child.stdout])
                status = await child.wait()
                if status:
                    return {"error": f"its reader ended with status {status}; is the package `kubernetes` installed?"}
                result: dict[str, Any] = json.loads(printed)
                return result
            return {"error": f"its command (exec) or issuer gave no token within {LOADER_SECONDS:g} s"}
        finally:
            if child.returncode is None:
                with suppress(ProcessLookupError):
                    os.killpg(child.pid, signal.SIGKILL)
