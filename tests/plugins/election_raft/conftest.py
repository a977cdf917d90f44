"""Asynchronous tests of raft run on a clock that leaves out stalls, so a busy machine costs no lease."""

import pytest
from tests.plugins.election_raft.members import stall_free_backend


@pytest.fixture
def anyio_backend(request, anyio_backend, backend_name, monkeypatch):
    if request.node.get_closest_marker("virtual_time"):
        return anyio_backend
    return stall_free_backend(backend_name, monkeypatch)
