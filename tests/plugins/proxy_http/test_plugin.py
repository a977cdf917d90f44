"""The parts that users meet before the proxy runs: settings, files, imports."""

from __future__ import annotations

import subprocess
import sys
from pathlib import Path

import pytest

from kubevip import Duration
from kubevip_proxy_http._config import BackendTls, HttpOptions

#: As kube-vip's first documentation has it, with addresses of this test's machines.
ORIGINAL = """
localPeer: {id: server1, address: 192.168.0.70, port: 10000}
remotePeers:
- {id: server2, address: 192.168.0.71, port: 10000}
- {id: server3, address: 192.168.0.72, port: 10000}
vip: 192.168.0.75
gratuitousARP: true
singleNode: false
startAsLeader: false
interface: lo
loadBalancers:
- name: Kubernetes Control Plane
  type: http
  port: 6443
  bindToVip: true
  backends:
  - port: 6444
    address: https://192.168.0.70
"""


def _plan(file: Path, text: str) -> subprocess.CompletedProcess[str]:
    file.write_text(text)
    command = [sys.executable, "-m", "kubevip", "plan", "--node", "server1", str(file)]
    return subprocess.run(command, capture_output=True, text=True, timeout=60, check=False)


@pytest.mark.process
def test_plan_shows_the_original_example(tmp_path: Path) -> None:
    planned = _plan(tmp_path / "config.yaml", ORIGINAL)
    assert "6443/tcp on vip -> 192.168.0.70:6444 (worker)" in planned.stdout, planned.stderr


@pytest.mark.process
def test_plan_refuses_options_at_their_line(tmp_path: Path) -> None:
    planned = _plan(tmp_path / "config.yaml", ORIGINAL + "  http: {backendTls: {verify: false, caFile: /a}}\n")
    said = planned.stdout + planned.stderr
    assert "config.yaml:19: loadBalancers[0].http.backendTls.verify: false ignores caFile" in said


@pytest.mark.process
def test_plan_refuses_a_route_to_nowhere(tmp_path: Path) -> None:
    planned = _plan(tmp_path / "config.yaml", ORIGINAL + "  http: {routes: [{path: /a, backends: ['10.0.0.1:80']}]}\n")
    expected = "loadBalancers[0].http.routes[0].backends[0]: 10.0.0.1:80 is no backend of this load balancer"
    assert expected in planned.stdout + planned.stderr


def test_options_that_make_no_sense_are_named_at_once() -> None:
    with pytest.raises(ValueError, match=r"headerTimeout.*tries.*maxHeaderBytes"):
        HttpOptions(header_timeout=Duration(0.0), tries=0, max_header_bytes=0)
    with pytest.raises(ValueError, match="keyFile without certFile"):
        BackendTls(key_file=Path("/a"))


@pytest.mark.process
@pytest.mark.parametrize(
    ("module", "unwanted"),
    [
        ("kubevip_proxy_http.plugin", "kubevip_dataplane.pool kubevip_dataplane.worker ssl"),
        ("kubevip_proxy_http._worker", "anyio attrs attr kubevip asyncio cattrs pluggy ssl"),
    ],
)
def test_modules_import_no_more_than_they_may(module: str, unwanted: str) -> None:
    """A worker is small and starts at once; `plugin.py` is imported on every start of every command."""
    code = f"import sys, {module}; print(sorted(set({unwanted.split()!r}) & set(sys.modules)))"
    found = subprocess.run([sys.executable, "-P", "-c", code], capture_output=True, text=True, check=True, timeout=30)
    assert found.stdout.strip() == "[]"
