"""A real API server behind the proxy, asked by kubectl: TLS on both sides, a watch, a command in a container."""

from __future__ import annotations

import json
import os
import subprocess
from pathlib import Path
from typing import TYPE_CHECKING

import anyio
import pytest
from tests.plugins.proxy_http.kubelet import EXIT_CODE, open_kubelet
from tests.support.certificates import Authority
from tests.support.k8s.api_servers import ApiServer, find_kubectl

from kubevip import Backend, Listener
from kubevip.testing import free_port, make_host
from kubevip_proxy_http._config import BackendTls, Certificate, FrontTls, HttpConfig, HttpOptions
from kubevip_proxy_http.plugin import HTTP

if TYPE_CHECKING:
    from collections.abc import Awaitable, Callable

pytestmark = [
    pytest.mark.anyio,
    pytest.mark.apiserver,
    pytest.mark.kubectl,
    pytest.mark.on_asyncio,  # the code under test runs in the worker
]

NAME = "api.example.org"


async def test_kubectl_works_through_the_proxy(api_server: ApiServer, tmp_path: Path) -> None:
    program = find_kubectl()
    assert program is not None  # the mark says so
    authority, known = Authority(tmp_path), tmp_path / "cluster.crt"
    known.write_bytes(api_server.authority)
    host, port = api_server.url.removeprefix("https://").split(":")
    front = FrontTls(certificates=(Certificate(cert_file=authority.issue(NAME)),))
    listener = Listener(
        name="api",
        protocol="http",
        address=None,
        port=free_port(),
        backends=(Backend(address=host, port=int(port), url=api_server.url),),
        options=HttpOptions(tls=front, backend_tls=BackendTls(ca_file=known)),
    )
    server = ["--server", f"https://127.0.0.1:{listener.port}", "--tls-server-name", NAME]
    access = ["--certificate-authority", str(authority.file), "--token", api_server.admin_token]
    files = ["--kubeconfig", "/dev/null", "--cache-dir", str(tmp_path / "cache")]

    async def kubectl(*arguments: str, said: str = "", **environment: str) -> str:
        command = [program, *server, *access, *files, *arguments]
        with anyio.fail_after(60):
            ended = await anyio.run_process(
                command, input=said.encode(), check=False, stderr=subprocess.STDOUT, env={**os.environ, **environment}
            )
        return ended.stdout.decode()

    async with HTTP.open(HttpConfig(), make_host(tmp_path)) as proxy, proxy.serve(listener, lambda health: None):
        assert "created" in await kubectl("create", "configmap", "through-http", "--from-literal=a=" + "b" * 100_000)
        assert "b" * 100_000 in await kubectl("get", "configmap", "through-http", "-o", "yaml")
        watched = await kubectl("get", "configmaps", "--watch", "--request-timeout=2s")
        assert "through-http" in watched
        await kubectl("create", "serviceaccount", "default")  # a Pod needs it, and no controller runs here
        assert "created" in await kubectl("run", "nowhere", "--image=none")
        assert "does not have a host assigned" in await kubectl("exec", "nowhere", "--", "true")
        assert "deleted" in await kubectl("delete", "pod", "nowhere", "--force", "--grace-period=0")
        async with open_kubelet(authority.server(NAME)) as kubelet:
            await _run_commands(kubectl, kubelet)
        assert "deleted" in await kubectl("delete", "configmap", "through-http")


async def _run_commands(kubectl: Callable[..., Awaitable[str]], kubelet: int) -> None:
    """Run commands in a container of a node whose kubelet has that port."""
    node = {"apiVersion": "v1", "kind": "Node", "metadata": {"name": "n"}}
    assert "created" in await kubectl("create", "-f", "-", said=json.dumps(node))
    port = {"kubeletEndpoint": {"Port": kubelet}}
    status = {"addresses": [{"type": "InternalIP", "address": "127.0.0.1"}], "daemonEndpoints": port}
    patch = ("--subresource", "status", "--type", "merge", "-p", json.dumps({"status": status}))
    assert "patched" in await kubectl("patch", "node", "n", *patch)
    spec = json.dumps({"spec": {"nodeName": "n"}})
    assert "created" in await kubectl("run", "somewhere", "--image=none", "--overrides", spec)
    said = "first\n" + "x" * 300_000
    for is_websocket in ("true", "false"):  # kubectl's protocol today, and SPDY until 1.30
        heard = await kubectl(
            "exec", "-i", "somewhere", "--", "cat", said=said, KUBECTL_REMOTE_COMMAND_WEBSOCKETS=is_websocket
        )
        assert heard == said + f"command terminated with exit code {EXIT_CODE}\n"
    assert "deleted" in await kubectl("delete", "pod", "somewhere", "--force", "--grace-period=0")
    assert "deleted" in await kubectl("delete", "node", "n")
