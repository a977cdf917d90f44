"""A driver writes nothing after the tenure, and nothing that belongs to others."""

from contextlib import asynccontextmanager, suppress
from ipaddress import ip_address

import pytest
from anyio import create_task_group
from tests.plugins.announce_cloud.accounts import account, commands, project
from tests.plugins.announce_cloud.nodes import read_keys
from tests.support.networks.isolated import OWN, isolated
from tests.support.servers.hetzner import NETWORK
from tests.support.users import outside_user_namespace

from kubevip.testing import make_host
from kubevip_announce_cloud._driver import CloudError
from kubevip_announce_cloud._drivers.opening import open_driver
from kubevip_announce_cloud.plugin import AWS, HETZNER, HOSTER

pytestmark = pytest.mark.quick

VIP = ip_address("203.0.113.5")
ELASTIC = ip_address("203.0.113.6")
ALIAS = ip_address("10.0.0.101")


@asynccontextmanager
async def after_read(provider, keys, directory, *addresses):
    async with open_driver(read_keys(provider, keys), make_host(directory)) as driver:
        await driver.read(addresses)
        yield driver


async def assert_move_fails(driver, address, still_holds):
    with pytest.raises(CloudError):
        await driver.move_here(address, still_holds)


@pytest.mark.parametrize(("address", "allowed"), [(VIP, 0), (VIP, 1), (VIP, 2), (ALIAS, 0), (ALIAS, 1)], ids=str)
@isolated
async def test_hetzner_checks_the_tenure_before_each_write(tmp_path, address, allowed):
    with project(tmp_path) as (fake, keys):
        fake.add_floating_ip(str(VIP), server=2)
        fake.needs_unassign = True
        fake.aliases(2).append(str(ALIAS))
        async with after_read(HETZNER, keys, tmp_path, address) as driver:
            await assert_move_fails(driver, address, lambda: len(fake.writes) < allowed)
    assert len(fake.writes) == allowed


@isolated
async def test_lost_alias_does_not_move_with_a_held_one(tmp_path):
    async def move(alias):
        with suppress(CloudError):
            await driver.move_here(alias, lambda: alias != ALIAS)

    with project(tmp_path) as (fake, keys):
        fake.aliases(2).extend([str(ALIAS), str(ALIAS + 1)])
        async with after_read(HETZNER, keys, tmp_path, ALIAS) as driver, create_task_group() as tasks:
            tasks.start_soon(move, ALIAS + 1)
            tasks.start_soon(move, ALIAS)
    assert str(ALIAS) in fake.aliases(2)


@isolated
async def test_hetzner_keeps_the_aliases_of_others(tmp_path):
    with project(tmp_path) as (fake, keys):
        fake.aliases(1).extend(["10.0.0.200", "10.0.0.202"])
        fake.aliases(2).extend([str(ALIAS), "10.0.0.201"])
        fake.add_server(3, aliases=[str(ALIAS)], network=NETWORK + 1)
        # Between the two writes, another node takes an alias from this server.
        fake.on_move = lambda alias, server: server or fake.aliases(1).remove("10.0.0.202")
        async with after_read(HETZNER, keys, tmp_path, ALIAS) as driver:
            await driver.move_here(ALIAS, lambda: True)
            assert (await driver.read([ALIAS]))[ALIAS].is_here
    assert [fake.aliases(server) for server in (1, 2, 3)] == [["10.0.0.200", str(ALIAS)], ["10.0.0.201"], [str(ALIAS)]]


@isolated
async def test_hetzner_keeps_an_address_that_has_just_arrived(tmp_path):
    with project(tmp_path) as (fake, keys):
        floating = fake.add_floating_ip(str(VIP), server=2)
        async with after_read(HETZNER, keys, tmp_path, VIP) as driver:
            floating["server"] = 1
            await driver.move_here(VIP, lambda: True)
    assert fake.actions == {}


@pytest.mark.parametrize("fault", ["error", "endless", "locked"])
@isolated
async def test_hetzner_confirms_only_a_finished_action(tmp_path, monkeypatch, fault):
    monkeypatch.setattr("kubevip_announce_cloud._drivers.hetzner_api.ACTION_SECONDS", 0.3)
    with project(tmp_path) as (fake, keys):
        floating = fake.add_floating_ip(str(VIP), server=2)
        fake.next_faults = [fault]
        async with after_read(HETZNER, keys, tmp_path, VIP) as driver:
            await assert_move_fails(driver, VIP, lambda: True)
    assert floating["server"] == 2


@isolated
async def test_aws_writes_only_what_the_holder_owns(tmp_path):
    """One test for routes and Elastic IPs, because moto takes seconds to start."""
    with account("10.77.0.50", "10.77.1.1", "10.77.1.2") as (moto, keys):
        table = moto.add_table(moto.other, VIP)
        moto.add_table(moto.other, VIP)
        moto.ec2.create_route(RouteTableId=table, NetworkInterfaceId=moto.other, DestinationCidrBlock=f"{ELASTIC}/31")
        moto.add_elastic_ip(str(ELASTIC))
        foreign = moto.add_elastic_ip("203.0.113.99")
        moto.ec2.associate_address(AllocationId=foreign, NetworkInterfaceId=moto.own, PrivateIpAddress="10.77.1.1")
        keys |= {"routeTables": [table], "anchors": [f"{OWN}/32", "10.77.1.0/24"]}
        async with after_read(AWS, keys, tmp_path, VIP, ELASTIC) as driver:
            await driver.examine([VIP, ELASTIC])
            await assert_move_fails(driver, VIP, lambda: False)
            await assert_move_fails(driver, ELASTIC, lambda: False)
            assert moto.writes == []
            for address in (VIP, ELASTIC) * 2:
                await driver.move_here(address, lambda: True)
                await driver.read([VIP, ELASTIC])
    route, association = moto.writes
    assert (route["RouteTableId"], route["NetworkInterfaceId"]) == (table, moto.own)
    assert association["PrivateIpAddress"] == "10.77.1.2"


@outside_user_namespace
@isolated
async def test_hoster_runs_no_command_after_the_tenure(tmp_path):
    async with after_read(HOSTER, commands(tmp_path), tmp_path, VIP) as driver:
        await assert_move_fails(driver, VIP, lambda: False)
    assert not (tmp_path / str(VIP)).exists()


@outside_user_namespace
@isolated
async def test_hoster_takes_a_failed_command_for_no_answer(tmp_path):
    broken = ["sh", "-c", 'echo "$TOKEN"; exit 1']
    keys = {"isHere": broken, "moveHere": broken, "environment": {"TOKEN": "s3cret"}}
    async with after_read(HOSTER, keys, tmp_path) as driver:
        await assert_move_fails(driver, VIP, lambda: True)
        failure = (await driver.read([VIP]))[VIP]
    assert isinstance(failure, CloudError)
    assert "s3cret" not in str(failure)
