"""How a member that the election cannot help finds the others."""

import pytest
from attrs import evolve
from tests.support.certificates import make_keys
from tests.support.waiting import until

from kubevip.testing import free_port, make_host
from kubevip_cluster._config import ClusterConfig
from kubevip_cluster._member.observer import open_member
from kubevip_cluster._member.peers import Peers, load_peers
from kubevip_cluster._member.search import Search

pytestmark = pytest.mark.anyio

RAFT = {"leader": "n1", "members": [{"name": f"n{it}", "address": f"127.0.0.1{it}:10000"} for it in (1, 2, 3)]}
VIPS = [{"address": "dhcp"}, {"address": "127.0.0.2"}]


@pytest.fixture
def member(tmp_path):
    """Return a function that returns the settings and the host of a member with this status."""
    keys = make_keys(tmp_path / "keys", ["n1", "n2"])
    port = free_port()

    def member(name, **fields):
        async def status():
            return fields

        (tmp_path / name).mkdir(exist_ok=True)
        config = ClusterConfig(port=port, pki=keys / name, ca_key=keys / "_ca/ca.key")
        return config, evolve(make_host(tmp_path / name), node_name=name, status=status)

    return member


async def search(config, host):
    await Search(config, host, Peers(config, host, {})).order_restore()
    return [host.shared(f"{name} of {config.pki}").value for name in ("members", "restore")]


async def test_election_learns_the_members_from_the_holder(member):
    async with open_member(*member("n1", elections=[RAFT])):
        assert await search(*member("n2", vips=VIPS)) == [
            {"n1": "127.0.0.11", "n3": "127.0.0.13"},
            {"is_ordered": True},
        ]


async def test_holder_of_a_pair_learns_of_its_partner(member, tmp_path):
    async with open_member(*member("n1")):
        await search(*member("n2", vips=VIPS))
    assert load_peers(tmp_path / "n1").keys() == {"n2"}


async def test_running_election_gets_no_order_to_restore(member):
    assert (await search(*member("n2", elections=[RAFT])))[1] == {}


async def test_election_that_starts_meanwhile_gets_no_order(member, monkeypatch):
    elections = []

    async def start_election(_):
        elections.append(RAFT)

    monkeypatch.setattr(Search, "ask_all", start_election)
    monkeypatch.setattr("kubevip_cluster._member.peers.CACHE_FACTOR", 0)
    assert (await search(*member("n2", elections=elections)))[1] == {}


async def test_partner_moves_only_if_its_old_address_is_silent(member):
    peers = Peers(*member("n2"), {"n1": "127.0.0.2"})
    async with open_member(*member("n1")):
        await peers.identify(["n1"], "127.0.0.99")
        assert peers.addresses == {"n1": "127.0.0.2"}
    await peers.identify(["n1"], "127.0.0.99")
    assert peers.addresses == {"n1": "127.0.0.99"}


async def test_restored_member_asks_at_the_addresses_in_its_backup(member):
    config, host = member("n2", elections=[{"leader": "n1", "members": [{"name": "n1", "address": "127.0.0.2:1"}]}])
    async with open_member(config, host):
        await until((config.pki / "addresses").exists)
    async with open_member(*member("n1", elections=[RAFT])):
        assert (await search(*member("n2")))[0].keys() == {"n1", "n3", "127.0.0.2"}


@pytest.mark.parametrize("name", ["keys/n2/addresses", "n2/cluster/peers.json"])
async def test_member_saves_the_addresses_after_a_failed_save(member, tmp_path, caplog, name):
    file = tmp_path / name
    file.mkdir(parents=True)
    async with open_member(*member("n2", elections=[RAFT])):
        await until(lambda: any(record.levelname == "WARNING" for record in caplog.records))
        file.rmdir()
        await until(file.is_file)


async def test_election_gets_saved_addresses_that_give_no_answer(member):
    config, host = member("n2")
    (config.pki / "addresses").write_text("127.0.0.2\n")
    assert list((await search(config, host))[0].values()) == ["127.0.0.2"]
