"""The election follows its `passwordFile`."""

import anyio
import pytest
from tests.waiting import until

from kubevip.testing import make_host
from kubevip_election_vrrp._config import VrrpConfig
from kubevip_election_vrrp._election import open_election


@pytest.mark.anyio
async def test_election_takes_a_new_password_and_keeps_it(tmp_path, monkeypatch):
    """It keeps it when the file goes, and says so."""
    monkeypatch.setattr("kubevip_election_vrrp._election._PASSWORD_SECONDS", 0.01)
    (file := tmp_path / "password").write_text("first\n")
    async with open_election(VrrpConfig(id=1, version=2, password_file=file), make_host(tmp_path)) as election:
        file.write_text("second\n")
        with anyio.fail_after(20):
            await until(lambda: election._password, b"second")
            file.unlink()
            await until(lambda: "No such file" in str(election.status()))
        assert election._password == b"second"
