"""The announcer "aws", against moto."""

import json
import logging
import os
from datetime import UTC, datetime, timedelta

import pytest
from anyio import sleep
from tests.plugins.announce_cloud.accounts import account
from tests.plugins.announce_cloud.nodes import find_faults, make_vip, open_node, read_keys
from tests.support.networks.isolated import AWS_SECRET, AWS_SESSION, MAC, isolated, run
from tests.support.servers.aws import INDEXED_FILTERS, REGION
from tests.support.waiting import until

from kubevip.testing import Wire, check_announcer, make_host
from kubevip_announce_cloud._config import AwsConfig
from kubevip_announce_cloud._drivers import aws_credentials
from kubevip_announce_cloud.plugin import AWS

pytestmark = pytest.mark.slow

VIP = "203.0.113.5"
VIP6 = "2001:db8::5"


@isolated
async def test_aws_keeps_the_duties_of_an_announcer(tmp_path):
    with account() as (moto, keys):
        table = moto.add_table(moto.other, VIP)

        async def is_here():
            return moto.targets(table) == [moto.own]

        async def take_away():
            await sleep(0.1)  # after any request that is on its way
            moto.ec2.replace_route(RouteTableId=table, DestinationCidrBlock=f"{VIP}/32", NetworkInterfaceId=moto.other)

        wire = Wire(is_reachable=is_here, count_sent=lambda: len(moto.writes), disturb=take_away)
        config = read_keys(AWS, keys)
        patient = {"enter_within_seconds": 30, "repair_within_seconds": 30, "quiet_seconds": 0.2, "cuts": 1}
        await check_announcer(lambda: AWS.open(config, make_host(tmp_path)), make_vip(VIP), wire, **patient)


@isolated
async def test_status_names_the_table_that_refuses(tmp_path, caplog):
    caplog.set_level(logging.DEBUG)
    with account() as (moto, keys):
        first, refusing, third, foreign = (moto.add_table(moto.other, VIP, VIP6) for _ in range(4))
        keys["routeTables"] = [first, refusing, third]
        caplog.clear()  # of the test's own client
        assert await find_faults(AWS, keys, VIP, VIP6) == []
        moto.refuse = lambda form: "UnauthorizedOperation" if form.get("RouteTableId") == refusing else ""
        assert await find_faults(AWS, keys, VIP) == [f"AWS refuses ReplaceRoute for {refusing}: UnauthorizedOperation"]
        assert moto.writes == []

        async with open_node(AWS, keys, tmp_path, VIP, VIP6) as node:
            await node.take()
            await until(lambda: refusing in node.reason(VIP) and not node.health(VIP).shortfall, explain=node.reason)
            await until(lambda: [moto.targets(first), moto.targets(third)], [[moto.own] * 2] * 2)
            moto.refuse = lambda form: ""
            await until(lambda: moto.targets(refusing), [moto.own] * 2)
            await until(node.is_healthy)
            assert [form["RouteTableId"] for form in moto.writes].count(first) == 2
            assert moto.targets(foreign) == [moto.other] * 2

            moto.backend.get_network_interface(moto.own).source_dest_check = True
            await until(lambda: "source/destination check" in node.reason(VIP))
            assert node.health(VIP).shortfall == 1
    logged = "".join(record.getMessage() for record in caplog.records if record.threadName == "MainThread")
    assert refusing in logged
    assert AWS_SECRET not in logged
    assert AWS_SESSION not in logged


@isolated
async def test_node_finds_its_interface_in_a_large_account(tmp_path):
    def refuse(form):
        is_limited = "MaxResults" in form or form.get("Filter.1.Name") in INDEXED_FILTERS
        return "OperationNotPermitted" if form["Action"] == "DescribeNetworkInterfaces" and not is_limited else ""

    with account() as (moto, keys):
        moto.refuse = refuse
        twin = moto.add_interface("10.77.0.13", MAC, subnet=moto.add_vpc()[1])
        moto.backend.enis = {twin: moto.backend.enis[twin], **moto.backend.enis}
        table = moto.add_table(moto.other, VIP)
        async with open_node(AWS, keys, tmp_path, VIP) as node:
            await node.take()
            await until(lambda: moto.targets(table), [moto.own], explain=node.reason)
            requests = len(moto.requests)
            await until(lambda: len(moto.requests) > requests + 2)
            assert node.is_healthy()


def test_endpoint_follows_the_partition_of_the_region():
    from botocore.loaders import Loader

    for partition in Loader().load_data("partitions")["partitions"]:
        for region in (name for name in partition["regions"] if not name.endswith("-global")):
            assert AwsConfig(region=region).url == f"https://ec2.{region}.{partition['outputs']['dnsSuffix']}"


@pytest.mark.long
@isolated
async def test_each_elastic_ip_gets_its_own_anchor(tmp_path):
    addresses = ["203.0.113.5", "203.0.113.6", "203.0.113.7"]
    with account("10.77.0.50", "10.77.1.1", "10.77.1.2", "10.77.1.3") as (moto, keys):
        keys["anchors"] = ["10.77.1.0/24"]
        for address in addresses:
            moto.add_elastic_ip(address)
        foreign = moto.add_elastic_ip("203.0.113.99")
        moto.ec2.associate_address(AllocationId=foreign, NetworkInterfaceId=moto.own, PrivateIpAddress="10.77.1.1")
        async with open_node(AWS, keys, tmp_path, *addresses, "203.0.113.8") as node:
            await node.take()
            await until(lambda: sorted(form["PrivateIpAddress"] for form in moto.writes), ["10.77.1.2", "10.77.1.3"])
            assert "no free secondary" in node.reason("203.0.113.7")
            assert "no Elastic IP" in node.reason("203.0.113.8")
            await until(lambda: "ip saddr 203.0.113.6 ip saddr set 10.77.1.3" in run("nft list ruleset"))
            reads = len(moto.requests)
            await until(lambda: len(moto.requests) > reads + 6)
            assert len(moto.writes) == 2
        assert run("nft list ruleset") == ""

        moto.refuse = lambda form: "Unavailable"
        async with open_node(AWS, keys, tmp_path, *addresses) as restarted:
            await until(lambda: "Unavailable" in restarted.reason("203.0.113.7"))
            assert [restarted.health(address).shortfall for address in addresses] == [0.375, 0.375, 1]
            await until(lambda: "ip saddr 203.0.113.6 ip saddr set 10.77.1.3" in run("nft list ruleset"))


@pytest.mark.long
@isolated
async def test_node_follows_its_credentials_file(tmp_path, monkeypatch):
    monkeypatch.setattr(aws_credentials, "MIN_PAUSE_SECONDS", 0.1)
    file = tmp_path / "credentials"
    with account() as (moto, keys):
        moto.add_table(moto.other, VIP)
        file.write_text(f"aws_secret_access_key = {AWS_SECRET}\n")
        async with open_node(AWS, keys | {"credentialsFile": str(file)}, tmp_path, VIP) as node:
            await until(node.reason, f"there are no AWS credentials (ConfigParseError): check {file}")
            file.write_text("[default]\naws_access_key_id = dummy\naws_secret_access_key = old\n")
            await until(lambda: "AuthFailure" in node.reason())
            file.write_text(f"[default]\naws_access_key_id = dummy\naws_secret_access_key = {AWS_SECRET}\n")
            await until(node.is_healthy)


@isolated
async def test_login_tells_when_credentials_expire(tmp_path):
    for name in ("AWS_ACCESS_KEY_ID", "AWS_SECRET_ACCESS_KEY", "AWS_SESSION_TOKEN"):
        del os.environ[name]
    expiry = (datetime.now(UTC) + timedelta(hours=1)).isoformat()
    keys = {"Version": 1, "AccessKeyId": "dummy", "SecretAccessKey": "s", "SessionToken": "t", "Expiration": expiry}
    (tmp_path / "keys").write_text(json.dumps(keys))
    (tmp_path / "config").write_text(f"[default]\ncredential_process = cat {tmp_path}/keys\n")
    os.environ["AWS_CONFIG_FILE"] = str(tmp_path / "config")
    credentials = aws_credentials.Credentials(read_keys(AWS, {"region": REGION, "endpoint": "http://127.0.0.1:1"}))
    found, seconds = await credentials._log_in()
    assert (tuple(found), repr(found)) == (("dummy", "s", "t"), "Keys(...)")
    assert 3000 < seconds < 3600
