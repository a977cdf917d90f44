"""The build of the packages on a machine where some of apt's sources fail."""

import hashlib
import importlib
import shutil
import subprocess

import pytest
from tests.support.checkout import ROOT

from kubevip.testing import free_port

pytestmark = [pytest.mark.process, pytest.mark.skipif(not shutil.which("apt-get"), reason="needs Debian's apt-get")]

CONTROL = "Package: sample\nVersion: 1\nArchitecture: amd64\nMaintainer: nobody\nDescription: sample\n"


@pytest.fixture
def working(tmp_path):
    """The URI of a repository that has the package `sample`, in the suites `stable` and `stable-security`."""
    (tmp_path / "sample/DEBIAN").mkdir(parents=True)
    (tmp_path / "sample/DEBIAN/control").write_text(CONTROL)
    subprocess.run(["dpkg-deb", "--build", tmp_path / "sample"], check=True)
    package = (tmp_path / "sample.deb").read_bytes()
    index = f"{CONTROL}Filename: sample.deb\nSize: {len(package)}\nSHA256: {hashlib.sha256(package).hexdigest()}\n"
    for suite in ("stable", "stable-security"):
        directory = tmp_path / "dists" / suite / "main/binary-amd64"
        directory.mkdir(parents=True)
        (directory / "Packages").write_text(index)
    return f"copy:{tmp_path}"


@pytest.fixture(params=["unreachable", "removed"])
def dead(request, tmp_path):
    """The URI of a repository that fails. apt treats the first kind as temporary, and the second as permanent."""
    return f"http://127.0.0.1:{free_port()}" if request.param == "unreachable" else f"copy:{tmp_path}/removed"


@pytest.fixture
def unpack(tmp_path, monkeypatch):
    monkeypatch.syspath_prepend(ROOT / "tools")
    monkeypatch.setenv("APT_CONFIG", str(tmp_path / "settings"))
    (tmp_path / "settings").write_text(f'Dir::Etc "{tmp_path}"; Acquire::Retries "0"; Acquire::http::Proxy "DIRECT";')

    def unpack_from(*sources):
        (tmp_path / "sources.list").write_text("".join(f"deb [trusted=yes] {it} main\n" for it in sources))
        apt = importlib.import_module("package.debian").Apt("amd64", tmp_path / "apt")
        return [it.name for it in apt.unpack(["sample"], tmp_path / "root")]

    return unpack_from


def test_build_names_a_dead_source_and_continues(unpack, working, dead, capfd):
    assert unpack(f"{dead} vendor", f"{working} stable") == ["sample"]
    assert dead in capfd.readouterr().err


def test_build_stops_without_security_updates(unpack, working, dead):
    with pytest.raises(SystemExit, match="stable-security"):
        unpack(f"{working} stable", f"{dead} stable-security")


def test_build_needs_only_one_source_of_security_updates(unpack, working, dead):
    assert unpack(f"{working} stable-security", f"{dead} oldstable-security") == ["sample"]
