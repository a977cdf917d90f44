"""One bad address harms no other, whatever the driver and the refusal."""

from contextlib import contextmanager

import pytest
from tests.plugins.announce_cloud.accounts import account, commands, project
from tests.plugins.announce_cloud.nodes import open_node
from tests.support.networks.isolated import isolated, run
from tests.support.users import outside_user_namespace
from tests.support.waiting import until

from kubevip_announce_cloud.plugin import AWS, HETZNER, HOSTER, PROBE, kubevip_announcers

GOOD = "203.0.113.5"
BAD = "203.0.113.4"
ALIASES = [f"10.0.0.{number}" for number in range(101, 106)]
BAD_ALIAS = "10.0.0.100"

# Each cloud yields the announcer's keys, the addresses with the bad one first, and whether the others have arrived.


@contextmanager
def floating_ips(directory, refusal):
    with project(directory) as (fake, keys):
        good = fake.add_floating_ip(GOOD, server=2)
        if refusal != "missing":
            fake.add_floating_ip(BAD, server=2)["blocked"] = refusal == "blocked"
        fake.refused[BAD] = refusal
        yield keys, [BAD, GOOD], lambda: good["server"] == 1


@contextmanager
def aliases(directory, refusal):
    good = ALIASES if refusal == "sixth" else ALIASES[:2]
    with project(directory) as (fake, keys):
        fake.aliases(2).extend(good)
        if refusal != "sixth":
            fake.refused[BAD_ALIAS] = refusal
        yield keys, [BAD_ALIAS, *good], lambda: sorted(fake.aliases(1)) == good


@contextmanager
def routes(directory, action):
    with account("10.77.1.1") as (moto, keys):
        table = moto.add_table(moto.other, GOOD)
        if action == "ReplaceRoute":
            moto.add_table(moto.other, BAD)
        if action == "AssociateAddress":
            moto.add_elastic_ip(BAD)
        moto.refuse = lambda form: form["Action"] == action and table not in form.values() and "UnauthorizedOperation"
        yield keys, [BAD, GOOD], lambda: moto.targets(table) == [moto.own]


@contextmanager
def elastic_ips(directory, action):
    with account("10.77.1.1") as (moto, keys):
        good = moto.add_elastic_ip(GOOD)
        moto.refuse = lambda form: form["Action"] == action and "UnauthorizedOperation"
        yield keys, [BAD, GOOD], lambda: [form["AllocationId"] for form in moto.writes] == [good]


@contextmanager
def scripts(directory, key):
    keys = commands(directory)
    keys[key][-1] = f"[ $KUBEVIP_ADDRESS = {BAD} ] && exit 1; {keys[key][-1]}"
    yield keys, [BAD, GOOD], (directory / GOOD).exists


REFUSALS = [
    (HETZNER, floating_ips, ["missing", "blocked", "locked", "invalid_input", "resource_limit_exceeded"]),
    (HETZNER, aliases, ["sixth", "invalid_input", "ip_not_available", "no_subnet_available"]),
    (AWS, routes, ["DescribeAddresses", "ReplaceRoute", "AssociateAddress"]),
    (AWS, elastic_ips, ["DescribeRouteTables"]),
    (HOSTER, scripts, ["isHere", "moveHere"]),
]


def test_each_driver_has_its_refusals_listed():
    assert {provider.name for provider, _, _ in REFUSALS} == {it.name for it in kubevip_announcers()} - {PROBE.name}


@pytest.mark.slow
@pytest.mark.parametrize(
    ("provider", "cloud", "refusal"),
    [
        pytest.param(provider, cloud, it, id=f"{cloud.__name__}-{it}")
        for provider, cloud, some in REFUSALS
        for it in some
    ],
)
@outside_user_namespace
@isolated
async def test_group_arrives_and_stays_despite_a_bad_address(tmp_path, monkeypatch, provider, cloud, refusal):
    monkeypatch.setattr("kubevip_announce_cloud._reconciling.rules.OFFER_SECONDS", 0.1)
    standby_shortfall = refusal in ("DescribeAddresses", "DescribeRouteTables", "isHere")  # standby nodes read too
    with cloud(tmp_path, refusal) as (keys, (bad, *good), have_arrived):
        async with open_node(provider, keys, tmp_path, bad, *good) as node:
            await node.take()
            await until(have_arrived)
            await until(lambda: node.reason(bad) and node.health(bad).shortfall == standby_shortfall)
            assert not any(map(node.reason, good))


@isolated
async def test_full_server_takes_what_fits_and_offers_the_group(tmp_path):
    with project(tmp_path) as (fake, keys):
        fake.aliases(1).append("10.0.0.200")
        fake.aliases(2).extend(ALIASES)
        async with open_node(HETZNER, keys, tmp_path, *ALIASES) as node:
            await node.take()
            await until(lambda: sorted(node.health(alias).shortfall for alias in ALIASES), [0, 0, 0, 0, 1])
            assert len(fake.aliases(1)) == 5


@isolated
async def test_sixth_alias_takes_no_slot_after_an_interrupted_move(tmp_path):
    with project(tmp_path) as (fake, keys):
        fake.aliases(2).extend(ALIASES)
        async with open_node(HETZNER, keys, tmp_path, BAD_ALIAS, *ALIASES) as node:
            await until(lambda: len(fake.exchanges) > 2)
            fake.aliases(2).clear()  # a third node has taken them off, and has crashed
            await node.take()
            await until(lambda: len(fake.aliases(1)), 5)
            assert sorted(fake.aliases(1)) == ALIASES


@outside_user_namespace
@isolated
async def test_second_address_does_not_take_the_only_anchor(tmp_path):
    run("ip address add 10.19.0.5/16 dev e0")
    (tmp_path / GOOD).write_text("n1\n")
    keys = commands(tmp_path) | {"anchors": ["10.19.0.0/16"], "standbyPoll": "1s"}
    async with open_node(HOSTER, keys, tmp_path, GOOD, BAD) as node:
        await until(lambda: GOOD in node.reason(BAD))
        await until(lambda: GOOD in run("nft list ruleset"))
        assert not node.reason(GOOD)


@isolated
async def test_last_usable_anchor_goes_to_the_address_in_use(tmp_path):
    run("ip address add 10.77.1.1/16 dev e0")
    run("ip route replace default via 10.77.0.1 src 10.77.1.1")
    with account("10.77.1.1", "10.77.1.2") as (moto, keys):
        moto.add_elastic_ip(BAD)
        good = moto.add_elastic_ip(GOOD)
        moto.ec2.associate_address(AllocationId=good, NetworkInterfaceId=moto.other, PrivateIpAddress="10.77.0.12")
        async with open_node(AWS, keys, tmp_path, BAD, GOOD) as node:
            await node.take()
            await until(
                lambda: [(it["AllocationId"], it["PrivateIpAddress"]) for it in moto.writes], [(good, "10.77.1.2")]
            )
            assert node.reason(BAD)
