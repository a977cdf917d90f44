"""Both API servers, and kubeconfigs that are read without a child process."""

from __future__ import annotations

from typing import TYPE_CHECKING

import anyio
import pytest
from tests.libs.k8s_client.both_servers import SECONDS, Client, numbers
from tests.support.k8s.api_servers import ApiServer, fake_server

from kubevip_k8s import NAMESPACES, open_api
from kubevip_k8s._login import kubeconfig, loader

if TYPE_CHECKING:
    from collections.abc import AsyncGenerator, Generator


@pytest.fixture(autouse=True)
def loader_in_a_thread(request: pytest.FixtureRequest, monkeypatch: pytest.MonkeyPatch) -> None:
    """Save a second for each kubeconfig, unless the test asks for the fixture `children`."""
    if "children" not in request.fixturenames:
        monkeypatch.setattr(kubeconfig, "run_loader", lambda asked: anyio.to_thread.run_sync(loader.answer, asked))
        monkeypatch.setattr(loader.resource, "setrlimit", lambda *_: None)


@pytest.fixture
def children(monkeypatch: pytest.MonkeyPatch) -> list[object]:
    """The requests for which a child process was started."""
    started, run_loader = [], kubeconfig.run_loader
    monkeypatch.setattr(kubeconfig, "run_loader", lambda asked: started.append(asked) or run_loader(asked))
    return started


@pytest.fixture(scope="session")
def fake_api_server(tmp_path_factory: pytest.TempPathFactory) -> Generator[ApiServer]:
    with fake_server(tmp_path_factory.mktemp("fake")) as server:
        yield server


@pytest.fixture(
    params=[pytest.param("fake", marks=pytest.mark.process), pytest.param("real", marks=pytest.mark.apiserver)]
)
def server(request: pytest.FixtureRequest) -> ApiServer:
    found: ApiServer = request.getfixturevalue("api_server" if request.param == "real" else "fake_api_server")
    return found


@pytest.fixture
async def client(server: ApiServer) -> AsyncGenerator[Client]:
    namespace = f"test-{next(numbers)}"
    async with open_api(server.access) as api:
        await api.request("POST", NAMESPACES.path(), body={"metadata": {"name": namespace}}, timeout_seconds=SECONDS)
        yield Client(api, namespace)
