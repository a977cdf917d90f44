"""The election follows its `passwordFile`."""

import anyio
import pytest
from tests.support.networks.vrrp_segment import config_of, open_segment
from tests.support.waiting import until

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
            await until(lambda: election._password.text, b"second")
            file.unlink()
            await until(lambda: "No such file" in str(election.status()))
        assert election._password.text == b"second"


@pytest.mark.anyio
@pytest.mark.parametrize(
    ("saved", "heard", "sent", "ignored"),
    [
        ("\ufeffsecret12", "secret12", "secret12", 0),
        ("\ufeffsecret12", "\ufeffsecre", "\ufeffsecre", 0),
        ("secret12", "\ufeffsecre", "secret12", 0),
        ("\ufeffsecret12", "\ufeffother", "\ufeffsecre", 1),
    ],
)
async def test_node_follows_its_peers_byte_order_mark(tmp_path, saved, heard, sent, ignored):
    (file := tmp_path / "password").write_bytes(saved.encode())
    async with open_segment(tmp_path) as segment:
        node = segment.start("n1", config_of(id=1, version=2, passwordFile=str(file)))
        peer = segment.start("n2", config_of(id=1, version=2, password=heard))
        await until(lambda: len(segment.links), 2)
        port_of(peer).send(100, 1)
        list(port_of(node).receive())
        assert (port_of(node).advertisement.password, port_of(node).ignored["password"]) == (sent.encode(), ignored)


@pytest.mark.anyio
@pytest.mark.parametrize("encoding", ["utf-8", "utf-16-le", "utf-16-be"])
async def test_node_begins_with_the_bytes_of_its_file(tmp_path, encoding):
    """A silent backup may expect exactly those. A peer without the mark accepts them too."""
    saved = "\ufeffsecret12\r\n".encode(encoding)
    (file := tmp_path / "password").write_bytes(saved)
    async with open_segment(tmp_path) as segment:
        node = segment.start("n1", config_of(id=1, version=2, passwordFile=str(file)))
        peer = segment.start("n2", config_of(id=1, version=2, password="secret12"))
        await until(lambda: len(segment.links), 2)
        assert port_of(node).advertisement.password == (b"secret12" if encoding == "utf-16-le" else saved[:8])
        port_of(node).send(100, 1)
        assert len(list(port_of(peer).receive())) == 1


def port_of(node):
    return node.election._candidates["web"].ports[0]
