"""The plugins of docs/how-to/extend/plugins.md work as they are written there."""

from __future__ import annotations

import os
import re
import shlex
import subprocess
import sys
import tomllib
from contextlib import asynccontextmanager
from importlib import import_module
from ipaddress import IPv4Address
from typing import TYPE_CHECKING

import anyio
import attrs
import pytest
from tests.support.checkout import ROOT
from tests.support.waiting import wait_until

from kubevip import Backend, Handover, Listener
from kubevip.abc import SupportsHandover
from kubevip.testing import free_port, make_host, make_tenure

if TYPE_CHECKING:
    from pathlib import Path

GUIDE = (ROOT / "docs/how-to/extend/plugins.md").read_text()
BLOCKS = re.findall(r"((?:.+\n)+)\n```(\w+)\n((?s:.*?))^```$", GUIDE, re.MULTILINE)
"""Each block of code, with the paragraph before it and its language."""
(TRIAL,) = (code for paragraph, _, code in BLOCKS if paragraph.endswith("as `try.yaml`:\n"))


def write_files(directory: Path, name: str, *, with_handover: bool = False) -> None:
    """Save the files of the plugin `name` under the paths that the guide gives."""
    for paragraph, _, code in BLOCKS:
        paths = re.findall(rf"\bas\s`((?:src|tests)/\S*{name}\S*\.py)`", paragraph)
        if paths:
            file = directory / paths[-1]
            file.parent.mkdir(parents=True, exist_ok=True)
            file.write_text(code)
    (entry_module,) = directory.glob("src/*/plugin.py")
    entry_module.with_name("__init__.py").touch()
    if with_handover:
        (function,) = (code for paragraph, _, code in BLOCKS if "Replace the function `open_relay`" in paragraph)
        text = re.sub(r"(?s)@asynccontextmanager\n.*?\n(?=\n\n)", function, entry_module.read_text())
        entry_module.write_text(text)


@pytest.mark.process
@pytest.mark.parametrize(("name", "with_handover"), [("smtp", False), ("relay", False), ("relay", True)])
def test_plugin_passes_the_guides_tests(name: str, with_handover: bool, tmp_path: Path) -> None:
    write_files(tmp_path, name, with_handover=with_handover)
    command = [sys.executable, "-m", "pytest", "-q", "-W", "error", "--timeout", "60", "-k", "not trio"]
    variables = {**os.environ, "PYTHONPATH": str(tmp_path / "src")}
    result = subprocess.run(command, capture_output=True, text=True, check=False, cwd=tmp_path, env=variables)
    assert result.returncode == 0, result.stdout
    assert "2 passed" in result.stdout


def install_plugins(tmp_path: Path) -> dict[str, str]:
    """Return the variables with which kubevip finds both plugins of the guide."""
    for name, package in (("smtp", "kubevip_check_smtp"), ("relay", "kubevip_proxy_relay")):
        write_files(tmp_path / name, name)
        metadata = tmp_path / name / "src" / f"{package}-0.1.0.dist-info"
        metadata.mkdir()
        (metadata / "METADATA").write_text(f"Name: {package}\nVersion: 0.1.0\n")
        (metadata / "entry_points.txt").write_text(f"[kubevip]\n{name} = {package}.plugin\n")
    return {**os.environ, "PYTHONPATH": f"{tmp_path}/smtp/src:{tmp_path}/relay/src"}


@pytest.mark.process
def test_check_accepts_the_guides_configuration(tmp_path: Path) -> None:
    variables = install_plugins(tmp_path)
    check, proxy = (code for _, _, code in BLOCKS if code.startswith("# kubevip edit"))
    (tmp_path / "config.yaml").write_text(TRIAL.partition("groups:")[0] + check + proxy)
    command = [sys.executable, "-m", "kubevip", "check", "config.yaml"]
    result = subprocess.run(command, capture_output=True, text=True, check=False, cwd=tmp_path, env=variables)
    assert result.returncode == 0, result.stdout + result.stderr


@pytest.mark.netns
def test_daemon_runs_both_plugins_with_the_guides_file(tmp_path: Path) -> None:
    variables = install_plugins(tmp_path)
    _, proxy = (code for _, _, code in BLOCKS if code.startswith("# kubevip edit"))
    (tmp_path / "try.yaml").write_text(TRIAL + proxy)
    kubevip = [sys.executable, "-m", "kubevip"]
    run = shlex.join([*kubevip, "run", "--config", "try.yaml", "--state-dir", str(tmp_path)])

    def shows_both() -> bool:
        status = subprocess.run([*kubevip, "status", "--state-dir", tmp_path], capture_output=True, check=False).stdout
        return b"no mail server greets on port 25" in status and b"192.0.2.50:587" in status

    command = ["unshare", "--net", "sh", "-c", f"ip link set lo up && exec {run}"]
    with subprocess.Popen(command, cwd=tmp_path, env=variables) as daemon:
        try:
            wait_until(shows_both)
        finally:
            daemon.terminate()


@pytest.mark.packaging
def test_guides_commands_install_the_kit_and_the_check(clone: Path, offline: dict[str, str], tmp_path: Path) -> None:
    write_files(tmp_path, "smtp")
    (project,) = (code for _, language, code in BLOCKS if language == "toml")
    (tmp_path / "pyproject.toml").write_text(project)
    (console,) = (code for _, _, code in BLOCKS if "CLONE/core" in code)
    (trial,) = (code.partition("$ sudo")[0] for _, _, code in BLOCKS if "CLONE[arp]" in code)
    (tmp_path / "try.yaml").write_text(TRIAL)
    commands = re.sub(r"(?m)^\$ ", "", console + trial) + ".venv/bin/kubevip plugins"
    commands = commands.replace("'CLONE", f"'{clone}").replace("CLONE", shlex.quote(str(clone)))
    variables = {**offline, "PATH": f"{os.path.dirname(sys.executable)}:{offline['PATH']}"}
    result = subprocess.run(
        ["sh", "-ec", commands], capture_output=True, text=True, check=False, cwd=tmp_path, env=variables
    )
    assert result.returncode == 0, result.stdout + result.stderr
    assert "2 passed" in result.stdout
    assert re.search(rf"check +smtp +{tomllib.loads(project)['project']['name']}", result.stdout)


@pytest.fixture
def relay(tmp_path: Path, monkeypatch: pytest.MonkeyPatch):
    """A function that opens the proxy with its handover."""
    write_files(tmp_path, "relay", with_handover=True)
    monkeypatch.syspath_prepend(tmp_path / "src")
    plugin = import_module("kubevip_proxy_relay.plugin")

    def open_proxy(handed_over: Handover | None = None):
        return plugin.RELAY.open(plugin.RelayConfig(), attrs.evolve(make_host(tmp_path), handed_over=handed_over))

    yield open_proxy
    for name in [it for it in sys.modules if it.startswith("kubevip_proxy_relay")]:
        del sys.modules[name]


@asynccontextmanager
async def listener_with_backend():
    """Yield a listener on a virtual IP, whose backend greets each client and then waits for its end."""

    async def greet(stream) -> None:
        async with stream:
            await stream.send(b"hello")
            async for _ in stream:
                pass

    backend = Backend(address="127.0.0.1", port=free_port())
    server = await anyio.create_tcp_listener(local_host=backend.address, local_port=backend.port)
    with anyio.fail_after(30):
        async with server, anyio.create_task_group() as tg:
            tg.start_soon(server.serve, greet)
            yield Listener(
                name="mail",
                protocol="tcp",
                address=IPv4Address("127.0.0.1"),
                port=free_port(),
                backends=(backend,),
                tenure=make_tenure(seconds=3600),
            )
            tg.cancel_scope.cancel()


def ignore(health) -> None:
    pass


def keep_open(handover: Handover) -> Handover:
    """Copy the one descriptor, because the old proxy closes its own here, which it does not do in a real upgrade."""
    (key,) = handover.state["sockets"]
    descriptor = os.dup(*handover.descriptors)
    return Handover(state={**handover.state, "sockets": {key: descriptor}}, descriptors=(descriptor,))


@pytest.mark.anyio
@pytest.mark.process
async def test_next_version_serves_a_client_that_came_meanwhile(relay) -> None:
    async with listener_with_backend() as listener:
        async with relay() as old, old.serve(listener, ignore):
            assert isinstance(old, SupportsHandover)
            async with old.hand_over(30) as describe:
                handover = keep_open(describe())
        async with await anyio.connect_tcp("127.0.0.1", listener.port) as client:
            async with relay(handover) as new, new.serve(listener, ignore):
                assert await client.receive() == b"hello"


@pytest.mark.anyio
@pytest.mark.process
async def test_proxy_refuses_a_handover_and_goes_on_when_busy(relay) -> None:
    async with listener_with_backend() as listener, relay() as proxy, proxy.serve(listener, ignore):
        async with await anyio.connect_tcp("127.0.0.1", listener.port) as first:
            assert await first.receive() == b"hello"
            async with proxy.hand_over(30) as describe:
                with pytest.raises(BlockingIOError):
                    describe()
                second = await anyio.connect_tcp("127.0.0.1", listener.port)
                with pytest.raises(TimeoutError), anyio.fail_after(0.2):
                    await second.receive()
            async with second:
                assert await second.receive() == b"hello"


@pytest.mark.anyio
@pytest.mark.process
async def test_next_version_closes_a_socket_that_it_does_not_use(relay) -> None:
    async with listener_with_backend() as listener:
        async with relay() as old, old.serve(listener, ignore), old.hand_over(0.2) as describe:
            handover = keep_open(describe())
        async with relay(handover), await anyio.connect_tcp("127.0.0.1", listener.port) as client:
            with pytest.raises(anyio.BrokenResourceError):
                await client.receive()


@pytest.mark.anyio
@pytest.mark.process
async def test_proxy_resets_its_clients_when_it_stops(relay) -> None:
    """`check_proxy` accepts an orderly end too, which a client would take for the end of the data."""
    async with listener_with_backend() as listener:
        async with relay() as proxy, proxy.serve(listener, ignore):
            client = await anyio.connect_tcp("127.0.0.1", listener.port)
            assert await client.receive() == b"hello"
        async with client:
            with pytest.raises(anyio.BrokenResourceError):
                await client.receive()
