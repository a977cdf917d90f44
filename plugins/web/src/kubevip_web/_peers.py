"""Fetches the reports of the other cluster members, so that this node's status page can show the whole cluster.

A report has the details that only one node knows, such as its problems and the state of its load balancers. The daemon
collects the reports if it has a channel to the other members (`kubevip.abc.SupportsPeers`). Any report that is still
missing is fetched from `/report` on that member's page. A page that fails to answer is skipped for a while.
"""

from __future__ import annotations

from contextlib import suppress
from ipaddress import ip_address
from typing import TYPE_CHECKING

from anyio import (
    BrokenResourceError,
    CapacityLimiter,
    EndOfStream,
    connect_tcp,
    create_task_group,
    current_time,
    fail_after,
    to_thread,
)

from kubevip.errors import KubevipError
from kubevip.status import part, text
from kubevip_observing.client import get
from kubevip_web._facts.report import MAX_REPORT_BYTES, Report, decode_report

if TYPE_CHECKING:
    from collections.abc import Sequence

    from kubevip.control import Client
    from kubevip.status import Status

TIMEOUT_SECONDS = 1.0  # the timeout for fetching a report
RETRY_SECONDS = 10.0  # the delay before retrying a peer that failed
MAX_PEERS = 64


class Peers:
    """A client for the other members' status pages, which must use the same port and token as this node.

    :param port: 0 if the pages listen on loopback, which makes the peers unreachable.
    :param daemon: this node's daemon.
    """

    def __init__(self, port: int, daemon: Client | None = None) -> None:
        self._port = port
        self._daemon = daemon
        self._retry_at: dict[str, float] = {}
        self._thread = CapacityLimiter(1)

    def pages(self, status: Status) -> dict[str, str]:
        """Return the URL of each peer's page, by node name."""
        return {name: f"http://{host}:{self._port}/" for name, host in self._hosts(status).items()}

    async def ask(self, status: Status, cookie: str) -> Sequence[Report]:
        """Return the reports of the members that answer in time."""
        found = await to_thread.run_sync(self._ask_daemon, status, abandon_on_cancel=True, limiter=self._thread)

        async def ask_one(name: str, host: str) -> None:
            try:
                with fail_after(TIMEOUT_SECONDS):
                    answer = await _get(host, self._port, "/report", cookie)
                report = await to_thread.run_sync(decode_report, answer, limiter=self._thread)
            except OSError, TimeoutError, EndOfStream, BrokenResourceError, ValueError:
                self._retry_at[name] = current_time() + RETRY_SECONDS
            else:
                if report.node == name:
                    found[name] = report

        async with create_task_group() as tasks:
            for name, host in self._hosts(status).items():
                if name not in found and self._retry_at.get(name, 0.0) <= current_time():
                    tasks.start_soon(ask_one, name, host)
        return [found[name] for name in sorted(found)]

    def _ask_daemon(self, status: Status) -> dict[str, Report]:
        """Return the reports that the daemon gets from the other members. This method blocks."""
        if self._daemon is None:
            return {}
        observer = next((service.name for service in status.services if service.provider == "web"), "web")
        try:
            answers = part({"": self._daemon.request("peers", {"verb": "report", "args": {"observer": observer}})}, "")
        except KubevipError:
            return {}
        found: dict[str, Report] = {}
        for name in answers:
            with suppress(ValueError):  # the member has sent an error, or has no page
                found[name] = decode_report(text(part(answers, name), "answer").encode(errors="replace"))
        return found

    def _hosts(self, status: Status) -> dict[str, str]:
        """Return the peers' IP addresses by node name. etcd endpoints are skipped, because they are not nodes."""
        found: dict[str, str] = {}
        for election in status.elections if self._port else ():
            for member in election.members:
                name = member.name
                host = member.address.rpartition(":")[0].strip("[]")
                if name and name != status.node and len(found) < MAX_PEERS:
                    try:
                        found[name] = f"[{host}]" if ip_address(host).version == 6 else host
                    except ValueError:
                        continue
        return found


async def _get(host: str, port: int, path: str, cookie: str) -> bytes:
    """Fetch `path` from a peer, and return the response body.

    :raises ValueError: the status is not 200, or the body is truncated or exceeds `MAX_REPORT_BYTES`.
    """
    headers = [("Host", f"{host}:{port}"), ("Cookie", cookie)]
    async with await connect_tcp(host.strip("[]"), port) as stream:
        reply = await get(stream, path, headers, most_bytes=MAX_REPORT_BYTES, wants_body=lambda status: status == 200)
    if not reply.is_whole:
        raise ValueError(f"no whole page: status {reply.status}")
    return reply.body
