"""An installation of a later release, or of another build, leaves nothing of the earlier one."""

from __future__ import annotations

import shutil
import subprocess
import sys
from pathlib import Path

import pytest
from tests.support.builds import LATER_CORE, copy_as_release, install_by_uv, run
from tests.support.checkout import ROOT

from kubevip import __version__

pytestmark = [pytest.mark.packaging, pytest.mark.slow, pytest.mark.timeout(700)]

LATER = f"{__version__}.1"  # the smallest step: no range of versions would force an upgrade


@pytest.fixture(scope="module")
def later(tmp_path_factory: pytest.TempPathFactory) -> Path:
    """The wheels of a later release."""
    copy = copy_as_release(tmp_path_factory.mktemp("later"), LATER)
    run(sys.executable, copy / "tools/distributions.py", copy / "dist", "wheel")
    for file in ("tools/install", "constraints.txt"):
        shutil.copy(ROOT / file, copy / "dist")
    return copy / "dist"


@pytest.fixture
def installed(dist: Path, offline, tmp_path: Path) -> Path:
    return install_by_uv(tmp_path / "env", offline, "--find-links", dist, "pip", "kubevip[arp,tcp]")


def versions_in(folder: Path) -> set[str]:
    return {it.stem.partition("-")[2] for it in folder.parent.glob("lib/*/site-packages/kubevip*.dist-info")}


def test_pip_upgrades_every_part(installed: Path, later: Path, offline) -> None:
    run(installed / "python", "-m", "pip", "install", "-U", "--find-links", later, "kubevip[arp,tcp]", env=offline)
    assert versions_in(installed) == {LATER, LATER_CORE}


@pytest.mark.long
def test_install_replaces_the_parts_of_unnamed_extras_too(installed: Path, later: Path, offline) -> None:
    run(sys.executable, later / "install", installed.parent, "arp", env=offline)
    assert versions_in(installed) == {LATER, LATER_CORE}


@pytest.mark.long
def test_install_replaces_another_build_of_its_version(installed: Path, dist: Path, offline) -> None:
    (module,) = installed.parent.glob("lib/*/site-packages/kubevip_proxy_tcp/__init__.py")
    module.unlink()  # it may be a link into uv's cache
    module.write_text("# of another build\n")
    run(sys.executable, dist / "install", installed.parent, "arp", env=offline)
    assert "another build" not in module.read_text()


@pytest.mark.long
@pytest.mark.netns
def test_daemon_names_parts_of_another_release(installed: Path, later: Path, offline, tmp_path: Path) -> None:
    """pip has forgotten the extras, so an upgrade without them leaves their parts. A stranger's plugin is no part."""
    run(installed / "python", "-m", "pip", "install", "-U", "--find-links", later, "kubevip", env=offline)
    (packages,) = installed.parent.glob("lib/*/site-packages")
    (packages / "kubevip_mine-7.dist-info").mkdir()
    (packages / "kubevip_mine-7.dist-info/METADATA").write_text("Name: kubevip-mine\nVersion: 7\n")
    (tmp_path / "config.yaml").write_text("apiVersion: kubevip/v1\nelections: {single: {}}\n")
    apart = ("unshare", "--net", "--pid", "--mount-proc", "--fork", "--kill-child")
    command = [*apart, installed / "kubevip", "run", "--config", "config.yaml", "--state-dir", "state"]
    with subprocess.Popen(command, cwd=tmp_path, stderr=subprocess.PIPE, text=True) as daemon:
        try:
            said = next(line for line in daemon.stderr if "another release" in line or "app started" in line)
        finally:
            daemon.kill()
    parts = f"kubevip-announce-arp {__version__}, kubevip-dataplane {__version__}, kubevip-proxy-tcp {__version__}"
    assert f"kubevip {LATER} runs with parts of another release: {parts}; upgrade them too" in said
