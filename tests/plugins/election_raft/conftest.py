"""Asynchronous tests of raft run on a clock that leaves out stalls, so a busy machine costs no lease."""

import pytest
from tests.support.raft_members import stall_free_backend

from kubevip.testing import free_port


@pytest.fixture
def anyio_backend(request, anyio_backend, backend_name, monkeypatch):
    if request.node.get_closest_marker("virtual_time"):
        return anyio_backend
    return stall_free_backend(backend_name, monkeypatch)


@pytest.fixture
def port():
    """A port that is free on the addresses of three members."""
    return free_port("127.0.0.1", "127.0.0.2", "127.0.0.3")
