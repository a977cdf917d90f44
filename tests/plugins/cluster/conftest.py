import pytest
from tests.plugins.cluster.loopback import open_machines
from tests.plugins.cluster.new_machine import open_site


@pytest.fixture
def machines(tmp_path, monkeypatch):
    with open_machines(tmp_path, monkeypatch) as machines:
        yield machines


@pytest.fixture
def site(tmp_path, capsys, monkeypatch):
    with open_site(tmp_path, capsys, monkeypatch) as site:
        yield site
