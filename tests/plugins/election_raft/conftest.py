"""Asynchronous tests of raft run on a clock that leaves out stalls, so a busy machine costs no lease."""

from __future__ import annotations

from typing import Any

import pytest

from .members import stall_free_backend


@pytest.fixture(params=["asyncio", "trio"])
def anyio_backend(request: pytest.FixtureRequest, monkeypatch: pytest.MonkeyPatch) -> tuple[str, dict[str, Any]]:
    return stall_free_backend(request.param, monkeypatch)
