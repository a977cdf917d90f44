"""What the unit keeps from the daemon. The kernel judges the modes; tests/machines has the real systemd."""

from __future__ import annotations

import os
import shutil
import subprocess
from pathlib import Path

import pytest
from tests.support.checkout import ROOT
from tests.support.users import needs_other_users

from kubevip import Place
from kubevip.cli import ConfiguredFile
from kubevip_commands._sandbox import find_unusable_files
from kubevip_netfilter.unit import SAMPLE, Obstacle, Unit, find_unit

SAMPLE_FILE = ROOT / "examples" / "kubevip.service"


def test_assumed_settings_are_those_of_the_sample() -> None:
    assert set(SAMPLE) <= set(SAMPLE_FILE.read_text().splitlines())


@pytest.mark.process
@needs_other_users
@pytest.mark.parametrize("owner", [(0, 0), (65534, 0), (65534, 65534)])
@pytest.mark.parametrize("modes", [(0o700, 0o644), (0o710, 0o640), (0o711, 0o600), (0o755, 0o664), (0o711, 0o606)])
def test_unit_refuses_what_the_kernel_refuses(tmp_path, owner, modes) -> None:
    if not shutil.which("setpriv"):
        pytest.skip("setpriv is not installed")
    file = tmp_path / "data" / "pid"
    file.parent.mkdir()
    file.touch()
    for path, mode in zip((file.parent, file), modes, strict=True):
        os.chown(path, *owner)
        path.chmod(mode)
    command = ["setpriv", "--bounding-set=-all", "--inh-caps=-all", "cat", file]
    is_refused = subprocess.run(command, capture_output=True, check=False).returncode != 0
    assert (Unit(SAMPLE[:1]).refuses_reading(file, with_capabilities=True) is not None) == is_refused


@needs_other_users
def test_check_names_the_line_for_a_pid_file_of_another_user(tmp_path) -> None:
    (tmp_path / "data").mkdir(0o700)
    os.chown(tmp_path / "data", 65534, 65534)
    file, line = tmp_path / "data" / "postmaster.pid", "CapabilityBoundingSet=CAP_DAC_READ_SEARCH"
    (problem,) = find_unusable_files([ConfiguredFile(path=file, place=Place(file=""))], Unit(SAMPLE))
    assert str(file) in problem.message
    assert line in problem.message or "ProtectHome" in problem.message  # the tests' directory may be in a home
    assert Unit([SAMPLE[0], line]).refuses_reading(file, with_capabilities=True) is None
    assert Unit([SAMPLE[0], line]).refuses_reading(file, with_capabilities=False) is not None


@needs_other_users
def test_drop_ins_of_the_installed_unit_count(tmp_path) -> None:
    shutil.copy(SAMPLE_FILE, tmp_path)
    log, script = Path("/var/log/moves.log"), Path("/root/check.sh")

    def obstacles():
        unit = find_unit("default", None, [tmp_path])
        return [unit.refuses_writing(log), unit.refuses_reading(script, with_capabilities=False)]

    assert obstacles() == [
        Obstacle(f"{log} is read-only", ("ReadWritePaths=/var/log",)),
        Obstacle(f"{script} is hidden", ("ProtectHome=read-only",)),
    ]
    lines = [line for it in obstacles() for line in it.lines]
    (tmp_path / "kubevip.service.d").mkdir()
    (tmp_path / "kubevip.service.d" / "override.conf").write_text("\n".join(["[Service]", *lines]))
    assert obstacles() == [None, None]


def test_daemon_that_runs_without_a_unit_has_no_limits(tmp_path) -> None:
    assert find_unit("default", tmp_path, [tmp_path]) is not None
    (tmp_path / "control.sock").touch()
    assert find_unit("default", tmp_path, [tmp_path]) is None
