"""A machine whose address comes late waits for it, and says so."""

from __future__ import annotations

import logging
from functools import partial
from ipaddress import IPv4Interface
from typing import TYPE_CHECKING

import pytest
from anyio import create_task_group, fail_after, to_thread
from tests.support.waiting import until

from kubevip import Interface, Machine
from kubevip._plugins.registry import PluginRegistry
from kubevip.control import Client
from kubevip_daemon._config.loading import load
from kubevip_daemon._config.options import Options
from kubevip_daemon._process import identity
from kubevip_daemon._process.identity import Identification
from kubevip_daemon._process.keeper import Command

if TYPE_CHECKING:
    from pathlib import Path

pytestmark = pytest.mark.anyio

TEXT = """\
apiVersion: kubevip/v1
elections: {raft: {insecure: true, members: [{name: n1, address: 192.0.2.1}]}}
"""


class Rig:
    """A machine that waits; the test sets its address."""

    def __init__(self, folder: Path, monkeypatch: pytest.MonkeyPatch) -> None:
        self.file = folder / "config.yaml"
        self.file.write_text(TEXT)
        self.options = Options(config=self.file, state_dir=folder)
        self.address = "198.51.100.7/24"
        self.found: list[str | None] = []
        monkeypatch.setattr(identity, "read_machine", self.machine)
        monkeypatch.setattr(identity, "POLL_SECONDS", 0.01)

    def machine(self) -> Machine:
        device = Interface(name="e0", addresses=(IPv4Interface(self.address),))
        return Machine(host_name="late", interfaces=(device,))

    async def wait(self) -> None:
        registry = PluginRegistry.load()
        self.waiting = Identification(self.options, registry, load(self.options, registry))
        found = await self.waiting.wait()
        self.found.append(found[0].node if found is not None else None)

    async def status(self) -> dict[str, object]:
        with fail_after(30):
            await until((self.options.state_dir / "control.sock").exists)
            return dict(await to_thread.run_sync(partial(Client(self.options.state_dir).request, "status")))


@pytest.fixture
def rig(tmp_path: Path, monkeypatch: pytest.MonkeyPatch) -> Rig:
    return Rig(tmp_path, monkeypatch)


async def test_machine_takes_part_when_its_address_comes_late(rig: Rig, caplog: pytest.LogCaptureFixture) -> None:
    async with create_task_group() as tg:
        tg.start_soon(rig.wait)
        (service,) = (await rig.status())["services"]
        assert service["state"] == "waiting"
        assert "n1 192.0.2.1" in service["problem"]
        assert [it.levelno for it in caplog.records if "waiting for the address" in it.getMessage()] == [
            logging.WARNING
        ]
        rig.address = "192.0.2.1/24"
    assert rig.found == ["n1"]


async def test_machine_takes_part_when_the_file_is_mended(rig: Rig) -> None:
    async with create_task_group() as tg:
        tg.start_soon(rig.wait)
        await rig.status()
        rig.file.write_text("elections: [")
        rig.waiting.obey(Command.RELOAD)
        await rig.status()
        rig.file.write_text(TEXT.replace("192.0.2.1", "198.51.100.7"))
    assert rig.found == ["n1"]


async def test_machine_stops_at_once_when_it_waits(rig: Rig) -> None:
    async with create_task_group() as tg:
        tg.start_soon(rig.wait)
        await rig.status()
        rig.waiting.obey(Command.STOP)
    assert rig.found == [None]
