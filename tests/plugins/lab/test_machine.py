from __future__ import annotations

from typing import TYPE_CHECKING

import pytest

from kubevip.errors import KubevipError
from kubevip_lab._commands.machine import Machine, inspect_machine

if TYPE_CHECKING:
    from pathlib import Path


def test_machine_measures_the_disk_and_leaves_no_file(tmp_path: Path) -> None:
    machine = inspect_machine(tmp_path)

    assert 0 <= machine.sync_p99_ms < 10_000
    assert machine.tick_ms in (1, 3.333, 4, 10)  # CONFIG_HZ 1000, 300, 250, 100
    assert list(tmp_path.iterdir()) == []


def test_machine_names_the_place_that_it_cannot_write(tmp_path: Path) -> None:
    with pytest.raises(KubevipError, match=r"cannot write to .*nowhere: No such file"):
        inspect_machine(tmp_path / "nowhere")


def test_machine_is_described_in_one_line() -> None:
    machine = Machine(kernel="6.1.0", processors=2, tick_ms=4.0, sync_p99_ms=0.81)

    assert machine.describe() == ("Linux 6.1.0, 2 CPUs, tick 4 ms; fdatasync of the state directory: p99 0.81 ms")
