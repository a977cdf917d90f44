"""Every common way to install kubevip ends with a machine that holds its address and balances load."""

from __future__ import annotations

import re
import shutil
import sys
from pathlib import Path
from typing import TYPE_CHECKING

import pytest
from tests.stages import long_except
from tests.support.builds import run
from tests.support.checkout import ROOT

from kubevip._version import CORE_VERSION

if TYPE_CHECKING:
    from collections.abc import Mapping

pytestmark = [pytest.mark.packaging, pytest.mark.slow, pytest.mark.timeout(700)]

GUIDE = ROOT / "docs" / "how-to/install/bare-metal.md"

CONFIG = """\
apiVersion: kubevip/v1
elections: {single: {}}
virtualIPs:
- {name: web, address: 198.51.100.9, interface: d0}
loadBalancers:
- {name: web, type: tcp, port: 80, bindTo: [web], backends: [{address: 198.51.100.1, port: 8080}]}
"""
JOB = """\
ip link add d0 type veth peer name d1
ip link set lo up
ip link set d0 up
ip link set d1 up
ip address add 198.51.100.1/24 dev d0
"$1" -m http.server --bind 198.51.100.1 8080 >/dev/null 2>&1 &
"$2" run --config config.yaml --state-dir state --plugins file,arp,tcp 2>log &
exec "$1" ask.py
"""
ASK = """\
import time, urllib.request
for _ in range(300):
    try:
        print(urllib.request.urlopen("http://198.51.100.9/answer", timeout=1).read().decode())
        break
    except OSError:
        time.sleep(0.1)
"""


def serve(kubevip: Path, folder: Path) -> str:
    """Run a node in namespaces of its own, which end its processes; return what a client got through the address."""
    for name, text in {"config.yaml": CONFIG, "ask.py": ASK, "answer": "served", "log": ""}.items():
        (folder / name).write_text(text)
    apart = ("unshare", "--net", "--pid", "--mount-proc", "--fork", "--kill-child")
    answer = run(*apart, "sh", "-ec", JOB, "sh", sys.executable, kubevip, cwd=folder).stdout.strip()
    return answer or (folder / "log").read_text()


def tool(name: str) -> Path:
    """Return a program of the environment that runs the tests, or of PATH."""
    found = shutil.which(name, path=str(Path(sys.executable).parent)) or shutil.which(name)
    if found is None:
        pytest.skip(f"{name} is not installed")
    return Path(found)


def by_pip(source: list[str | Path], folder: Path, variables: Mapping[str, str]) -> Path:
    run(sys.executable, "-m", "venv", "--without-pip", folder / "env")
    pip = (sys.executable, "-m", "pip", "--python", folder / "env" / "bin" / "python")
    run(*pip, "install", "-q", *source, env=variables)
    run(*pip, "check", env=variables)
    return folder / "env" / "bin" / "kubevip"


def by_uv(source: list[str | Path], folder: Path, variables: Mapping[str, str]) -> Path:
    run(tool("uv"), "venv", "-q", "--python", sys.executable, folder / "env", env=variables)
    python = folder / "env" / "bin" / "python"
    run(tool("uv"), "pip", "install", "-q", "--python", python, *source, env=variables)
    return folder / "env" / "bin" / "kubevip"


def by_uv_tool(source: list[str | Path], folder: Path, variables: Mapping[str, str]) -> Path:
    places = {"UV_TOOL_DIR": str(folder / "tools"), "UV_TOOL_BIN_DIR": str(folder / "bin")}
    run(tool("uv"), "tool", "install", "-q", "--python", sys.executable, *source, env={**variables, **places})
    return folder / "bin" / "kubevip"


def by_pipx(source: list[str | Path], folder: Path, variables: Mapping[str, str]) -> Path:
    places = {"PIPX_HOME": str(folder / "pipx"), "PIPX_BIN_DIR": str(folder / "bin"), "HOME": str(folder)}
    run(tool("pipx"), "install", *source, env={**variables, **places})
    return folder / "bin" / "kubevip"


@pytest.mark.long
@pytest.mark.netns
@pytest.mark.parametrize("install", [by_uv, by_uv_tool, by_pipx])
def test_kubevip_serves_when_installed_from_git(install, clone: Path, offline, tmp_path: Path) -> None:
    source = [f"kubevip[raft,arp,tcp] @ git+{clone.as_uri()}"]
    assert serve(install(source, tmp_path, offline), tmp_path) == "served"


@pytest.mark.netns
@pytest.mark.parametrize("install", long_except([by_pip, by_uv], by_pip))
def test_kubevip_serves_when_installed_from_wheels(install, dist: Path, offline, tmp_path: Path) -> None:
    source = ["--find-links", dist, "kubevip[raft,arp,tcp]"]
    assert serve(install(source, tmp_path, offline), tmp_path) == "served"


@pytest.mark.long
@pytest.mark.netns
def test_kubevip_serves_when_installed_editable(clone: Path, offline, tmp_path: Path) -> None:
    kubevip = by_pip(["-e", f"{clone}[raft,arp,tcp]"], tmp_path, offline)
    assert serve(kubevip, tmp_path) == "served"
    found = run(kubevip.with_name("python"), "-I", "-c", "import kubevip; print(kubevip.__file__)").stdout
    assert Path(found.strip()).is_relative_to(clone)


@pytest.mark.long
@pytest.mark.netns
def test_kubevip_serves_when_pip_installs_its_commit_again(clone: Path, offline, tmp_path: Path) -> None:
    """pip keeps the wheel of a commit that was asked for by its hash, but not the directory in which it was built."""
    commit = run("git", "rev-parse", "HEAD", cwd=clone).stdout.strip()
    variables = {**offline, "PIP_CACHE_DIR": str(tmp_path / "cache")}
    source = f"kubevip[arp,tcp] @ git+{clone.as_uri()}@{commit}"
    run(
        sys.executable, "-m", "pip", "install", "-q", "--no-deps", "--target", tmp_path / "first", source, env=variables
    )
    assert serve(by_pip([source], tmp_path, variables), tmp_path) == "served"


def test_install_completes_the_environment_of_a_failed_run(dist: Path, offline, tmp_path: Path) -> None:
    """Without Debian's python3-venv, the first run ends with an environment that has no pip."""
    run(sys.executable, "-m", "venv", "--without-pip", tmp_path / "env")
    run(sys.executable, dist / "install", tmp_path / "env", "tcp", env=offline)
    assert "kubevip-proxy-tcp" in run(tmp_path / "env/bin/kubevip", "plugins").stdout


@pytest.mark.long
def test_plugin_installs_without_the_root_distribution(dist: Path, offline, tmp_path: Path) -> None:
    kubevip = by_pip(["--find-links", dist, "kubevip-proxy-tcp"], tmp_path, offline)
    assert "kubevip-proxy-tcp" in run(kubevip, "plugins").stdout


@pytest.mark.long
@pytest.mark.netns
def test_guide_installs_from_its_archive_and_takes_no_strangers_wheel(dist: Path, offline, tmp_path: Path) -> None:
    """The manual's commands, beside an index that has a later build of one of kubevip's names."""
    commands = re.findall(
        r"^[$#] (tar .* kubevip.tar.*|dist/install /opt/kubevip/0.8.0 .*)$", GUIDE.read_text(), re.MULTILINE
    )
    assert len(commands) == 3
    builder, machine, index = (tmp_path / name for name in ("builder", "a machine", "index"))
    shutil.copytree(dist, builder / "dist")
    shutil.copytree(ROOT / "examples", builder / "examples", symlinks=True)
    (builder / "plugins").symlink_to(ROOT / "plugins")
    index.mkdir()
    (index / f"kubevip_core-{CORE_VERSION}-9-py3-none-any.whl").write_text("a stranger's")
    run("sh", "-ec", commands[0], cwd=builder)
    machine.mkdir()
    shutil.move(builder / "kubevip.tar", machine)
    variables = {**offline, "PIP_FIND_LINKS": f"{offline['PIP_FIND_LINKS']} {index}"}
    variables["PATH"] = f"{Path(sys.executable).parent}:{variables['PATH']}"
    run("sh", "-ec", "\n".join(commands[1:]).replace("/opt", str(tmp_path)), cwd=machine, env=variables)
    assert "[Service]" in (machine / "examples" / "kubevip.service").read_text()
    kubevip = tmp_path / "kubevip" / "0.8.0" / "bin" / "kubevip"
    assert serve(kubevip, tmp_path) == "served"
    hint = run(kubevip.with_name("python"), "-c", "import kubevip.errors as e; print(e.how_to_install('web'))").stdout
    assert hint == f"'{machine}/dist/install' '{kubevip.parents[1]}' web\n"
