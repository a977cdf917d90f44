"""The parts that users meet before the proxy runs: settings, files, imports."""

from __future__ import annotations

import subprocess
import sys
from importlib.util import find_spec
from pathlib import Path

import pytest
from tests.plugins.proxy_http.samples import ORIGINAL

from kubevip import Duration
from kubevip.cli import Options, survey
from kubevip_proxy_http._config import BackendTls, HttpOptions
from kubevip_source_file._reading import read_configuration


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
    expected = "loadBalancers[0].http.routes[0].backends[0]: 10.0.0.1:80 is not a backend of this load balancer"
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


NATIVE = "apiVersion: kubevip/v1\nloadBalancers:\n- {name: a, type: http, port: 80, bindTo: all, %s}\n"


def test_backends_of_routes_need_no_entry_of_their_own() -> None:
    keys = "backends: [{url: 'https://b:1', weight: 2}], http: {routes: [{backends: ['b:1', '[::1]:2', 'c:3', 'd']}]}"
    (balancer,) = read_configuration((NATIVE % keys).encode(), "a.yaml", {})[0].load_balancers
    assert [(str(it), it.weight) for it in balancer.backends] == [("b:1", 2), ("[::1]:2", 1), ("c:3", 1)]


@pytest.mark.skipif(find_spec("envoy") is None, reason="there is no Envoy for this machine")
@pytest.mark.parametrize(
    ("keys", "named"),
    [
        ("healthCheck: {type: tcp, connectTimeout: 1s}", "connectTimeout"),
        ("healthCheck: {type: tcp, retryInterval: 1s}", "retryInterval"),
        ("healthCheck: {type: tcp, downInterval: 1s}", "downInterval"),
        ("healthCheck: {type: tcp, expectPattern: a}", "expectPattern"),
        ("healthCheck: {type: tcp, then: [{send: a}]}", "then"),
        (r'healthCheck: {type: http, send: "GET / HTTP/1.0\r\n\r\n"}', "send"),
        ("envoy: {keepAliveTimeout: 1s}", "keepAliveTimeout"),
        ("http: {requestHeaders: {clientAddress: [X-Real-IP]}}", "requestHeaders"),
        ("http: {routes: [{rewritePath: [{pattern: a, to: /b}]}]}", "routes"),
    ],
)
def test_check_refuses_the_keys_that_envoy_lacks(tmp_path: Path, keys: str, named: str) -> None:
    (file := tmp_path / "a.yaml").write_text(NATIVE % f"proxy: envoy, backends: [{{address: b, port: 1}}], {keys}")
    assert named in " ".join(map(str, survey(Options(config=file), is_about_file=True).errors))
