import pytest
from tests.plugins.cluster.loopback import open_machines


@pytest.fixture
def machines(tmp_path, monkeypatch):
    with open_machines(tmp_path, monkeypatch) as machines:
        yield machines
