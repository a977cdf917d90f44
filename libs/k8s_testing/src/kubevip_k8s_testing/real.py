"""Runs a real Kubernetes API server and its etcd as child processes, for tests. Needs the extra `testing`.

This module looks for the programs in the directory KUBEBUILDER_ASSETS, as controller-runtime's envtest does, and then
where `make apiserver` puts them. It also looks for etcd on PATH.
"""

from __future__ import annotations

import json
import os
import re
import shutil
import signal
import ssl
import subprocess
import time
import urllib.error
import urllib.request
from contextlib import contextmanager
from pathlib import Path
from typing import TYPE_CHECKING, Any

from attrs import frozen

from kubevip.testing import free_port
from kubevip_k8s_testing._serving.certificates import Authority, write_kubeconfig

if TYPE_CHECKING:
    from collections.abc import Generator, Sequence

START_SECONDS = 60.0
STOP_SECONDS = 10.0
_POLL_SECONDS = 0.1
_ANY = "0.0.0.0"
_LOOPBACK = "127.0.0.1"
_ADMIN_TOKEN = "admin-of-a-test"
_LOG_CHARACTERS = 2000


@frozen(kw_only=True)
class RealServer:
    """A server that is ready: `kubeconfig` is an administrator's, `version` the server's own ("v1.38.0").

    `store` is the URL of its etcd, on loopback.
    """

    url: str
    kubeconfig: Path
    authority: bytes
    admin_token: str
    version: str
    store: str

    def compact(self) -> None:
        """Compact etcd's history: versions before now are gone. The server's watch cache keeps its copies."""
        now = _ask_etcd(f"{self.store}/v3/kv/range", {"key": "AA=="})["header"]["revision"]
        _ask_etcd(f"{self.store}/v3/kv/compaction", {"revision": now, "physical": True})


def find_program(name: str) -> Path | None:
    """Return the path of "kube-apiserver" or "etcd"; None if it is not found."""
    cache = Path(os.environ.get("XDG_CACHE_HOME") or Path.home() / ".cache") / "kubevip" / "apiserver"
    built = sorted(cache.glob("v*"), key=lambda place: [int(part) for part in re.findall(r"\d+", place.name)])
    directories = [os.environ.get("KUBEBUILDER_ASSETS", ""), *(str(place) for place in reversed(built))]
    if name == "etcd":
        directories.append(os.environ.get("PATH", ""))
    found = shutil.which(name, path=os.pathsep.join(filter(None, directories)))
    return Path(found) if found else None


def missing_programs() -> tuple[str, ...]:
    """Return the names of the programs that are not found."""
    return tuple(name for name in ("kube-apiserver", "etcd") if find_program(name) is None)


@contextmanager
def run_real_server(
    directory: Path,
    *,
    address: str = "127.0.0.1",
    port: int = 0,
    names: Sequence[str] = (),
    has_watch_cache: bool = True,
) -> Generator[RealServer]:
    """Run API server and etcd inside the block, with RBAC; etcd on loopback. Files and logs go to `directory`.

    :param port: 0: a free one.
    :param names: more names or addresses for the certificate.
    :param has_watch_cache: whether watches are served from the server's memory, which knows more than a compacted etcd.
    :raises FileNotFoundError: a program is not found.
    :raises RuntimeError: a program did not start; the message has the end of its log.
    """
    etcd = find_program("etcd")
    server = find_program("kube-apiserver")
    if etcd is None or server is None:
        raise FileNotFoundError(f"no {' and no '.join(missing_programs())}")
    port = port or free_port()
    url = f"https://{address}:{port}"
    store = f"http://127.0.0.1:{free_port()}"
    peer = f"http://127.0.0.1:{free_port()}"
    authority = Authority()
    authority.server_context(directory, [address, *names])
    public, private = authority.server()
    (directory / "accounts.crt").write_bytes(public)
    (directory / "accounts.key").write_bytes(private)
    (directory / "tokens.csv").write_text(f'{_ADMIN_TOKEN},admin,admin,"system:masters"\n')
    context = ssl.create_default_context(cadata=authority.certificate.decode())
    etcd_log = directory / "etcd.log"
    server_log = directory / "kube-apiserver.log"
    etcd_arguments = [
        *(str(etcd), f"--data-dir={directory / 'etcd'}", "--log-level=warn"),
        *(f"--listen-client-urls={store}", f"--advertise-client-urls={store}"),
        *(f"--listen-peer-urls={peer}", f"--initial-advertise-peer-urls={peer}", f"--initial-cluster=default={peer}"),
    ]
    server_arguments = [
        *(str(server), f"--bind-address={address}", f"--secure-port={port}", f"--etcd-servers={store}"),
        *(f"--tls-cert-file={directory / 'server.crt'}", f"--tls-private-key-file={directory / 'server.key'}"),
        *(f"--token-auth-file={directory / 'tokens.csv'}", "--authorization-mode=RBAC"),
        *(f"--advertise-address={_LOOPBACK if address == _ANY else address}", f"--service-account-issuer={url}"),
        f"--service-account-key-file={directory / 'accounts.crt'}",
        f"--service-account-signing-key-file={directory / 'accounts.key'}",
        "--service-cluster-ip-range=10.96.0.0/16,fd96::/112",
        *("--endpoint-reconciler-type=none", "--profiling=false"),
        f"--watch-cache={str(has_watch_cache).lower()}",
    ]
    with _process(etcd_arguments, etcd_log) as process:
        _await_ready(f"{store}/health", process, etcd_log)
        with _process(server_arguments, server_log) as process:
            _await_ready(f"{url}/readyz", process, server_log, context)
            kubeconfig = directory / "kubeconfig"
            write_kubeconfig(kubeconfig, url, _ADMIN_TOKEN, authority=authority.certificate)
            yield RealServer(
                url=url,
                kubeconfig=kubeconfig,
                authority=authority.certificate,
                admin_token=_ADMIN_TOKEN,
                version=_version(server),
                store=store,
            )


def _make_opener(context: ssl.SSLContext | None = None) -> urllib.request.OpenerDirector:
    """Return an HTTP client that ignores `http_proxy`, because the servers run on this machine."""
    return urllib.request.build_opener(urllib.request.ProxyHandler({}), urllib.request.HTTPSHandler(context=context))


def _ask_etcd(url: str, body: object) -> Any:
    """Ask etcd's JSON gateway."""
    request = urllib.request.Request(url, data=json.dumps(body).encode(), method="POST")
    with _make_opener().open(request, timeout=START_SECONDS) as answer:
        return json.load(answer)


def _version(server: Path) -> str:
    result = subprocess.run(
        [str(server), "--version"], capture_output=True, text=True, check=True, timeout=START_SECONDS
    )
    return result.stdout.split()[-1]


@contextmanager
def _process(arguments: list[str], log: Path) -> Generator[subprocess.Popen[bytes]]:
    with log.open("wb") as output:
        process = subprocess.Popen(arguments, stdout=output, stderr=subprocess.STDOUT, stdin=subprocess.DEVNULL)
    try:
        yield process
    finally:
        process.send_signal(signal.SIGTERM)
        try:
            process.wait(STOP_SECONDS)
        except subprocess.TimeoutExpired:
            process.kill()
            process.wait()


def _await_ready(url: str, process: subprocess.Popen[bytes], log: Path, context: ssl.SSLContext | None = None) -> None:
    deadline = time.monotonic() + START_SECONDS
    while not _is_ready(url, context):
        if process.poll() is not None or time.monotonic() > deadline:
            tail = log.read_text(errors="replace")[-_LOG_CHARACTERS:]
            raise RuntimeError(f"{url} was not ready within {START_SECONDS:g} s: {tail}")
        time.sleep(_POLL_SECONDS)  # noqa: TID251 -- a process outside says nothing when it is ready


def _is_ready(url: str, context: ssl.SSLContext | None) -> bool:
    try:
        with _make_opener(context).open(url, timeout=5) as answer:
            return bool(answer.status == 200)
    except urllib.error.HTTPError as error:
        error.close()  # it is also the open response
        return False
    except OSError:
        return False
