"""Registers the health checks "tcp", "http", "dns" and "process", which keep an address on a node that serves it.

Each `Provider` gives kubevip's core the configuration class of one check, and its functions for the daemon (`open`) and
for `kubevip check` (`describe`). An `Outlook` has the facts that `describe` works from, such as the configured virtual
IPs.
"""

from __future__ import annotations

from contextlib import asynccontextmanager
from importlib import import_module
from typing import TYPE_CHECKING

from kubevip import Description, Place, Problem, Provider, hookimpl, make_tls_context
from kubevip_checks._config import DnsConfig, HttpConfig, ProcessConfig, TcpConfig, show_server

if TYPE_CHECKING:
    from collections.abc import AsyncGenerator, Iterable

    from kubevip import CheckProvider, Host, Outlook
    from kubevip.abc import Check

NetworkConfig = TcpConfig | HttpConfig | DnsConfig


@asynccontextmanager
async def open_network_check(config: NetworkConfig, host: Host) -> AsyncGenerator[Check]:
    """Open a `tcp`, `http` or `dns` check."""
    from anyio import to_thread

    await to_thread.run_sync(import_module, "kubevip_checks._network")  # in a thread, so heartbeats are not delayed
    from kubevip_checks._network import DnsCheck, HttpCheck, TcpCheck

    if isinstance(config, TcpConfig):
        yield TcpCheck(config)
    elif isinstance(config, DnsConfig):
        yield DnsCheck(config)
    else:
        yield HttpCheck(config)


@asynccontextmanager
async def open_process_check(config: ProcessConfig, host: Host) -> AsyncGenerator[Check]:
    """Open a `process` check."""
    from kubevip_checks._process import ProcessCheck

    yield ProcessCheck(config)


def describe_network_check(config: NetworkConfig, outlook: Outlook) -> Description:
    """Describe the check, and report an error if its address is a virtual IP."""
    if isinstance(config, TcpConfig):
        line = f"a connection to {show_server(config)}"
    elif isinstance(config, DnsConfig):
        line = f"a DNS query for {config.query or '.'} ({config.query_type}) to {show_server(config)}"
    else:
        line = f"GET {'https' if config.tls else 'http'}://{show_server(config.server)}{config.path}"
    if all(vip.address != config.address for vip in outlook.vips):
        return Description(lines=(line,), problems=_try_ca_file(config, outlook))
    message = f"{config.address} is a virtual IP, where only the holder answers; check this node's own address"
    return Description(lines=(line,), problems=(Problem(place=Place(file="", path=("address",)), message=message),))


def _try_ca_file(config: NetworkConfig, outlook: Outlook) -> tuple[Problem, ...]:
    if not isinstance(config, HttpConfig) or config.ca_file is None:
        return ()
    return outlook.try_file("caFile", config.ca_file, lambda path: make_tls_context(ca_file=path))


def describe_process_check(config: ProcessConfig, outlook: Outlook) -> Description:
    """Name the process that the check looks for."""
    which = f"process {config.name}" if config.name else f"the process in {config.pid_file}"
    return Description(lines=(f"{which}, or at once when it ends" if config.immediate else which,))


TCP = Provider(
    name="tcp",
    summary="Check that a port of this node accepts connections",
    config=TcpConfig,
    open=open_network_check,
    describe=describe_network_check,
)

HTTP = Provider(
    name="http",
    summary="Check that a web server of this node answers with a good status",
    config=HttpConfig,
    open=open_network_check,
    describe=describe_network_check,
)

DNS = Provider(
    name="dns",
    summary="Check that a name server of this node answers a query",
    config=DnsConfig,
    open=open_network_check,
    describe=describe_network_check,
)

PROCESS = Provider(
    name="process",
    summary="Check that a process runs on this node, and notice its end at once",
    config=ProcessConfig,
    open=open_process_check,
    describe=describe_process_check,
)


@hookimpl
def kubevip_checks() -> Iterable[CheckProvider]:
    """Provide the checks."""
    yield from (TCP, HTTP, DNS, PROCESS)
