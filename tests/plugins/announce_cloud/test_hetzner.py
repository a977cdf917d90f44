"""The announcer "hetzner", against a fake API with which Hetzner's SDK works, too."""

import logging
from ipaddress import IPv4Address, ip_address

import pytest
from anyio import create_task_group, sleep
from tests.plugins.announce_cloud.accounts import project
from tests.plugins.announce_cloud.nodes import find_faults, make_vip, open_node, read_keys
from tests.support.networks.isolated import MAC, OWN, TOKEN, isolated, run, served
from tests.support.servers.hetzner import NETWORK
from tests.support.waiting import until

from kubevip.testing import Wire, check_announcer, make_host
from kubevip_announce_cloud._driver import CloudError
from kubevip_announce_cloud._drivers.opening import open_driver
from kubevip_announce_cloud.plugin import HETZNER

VIP = "203.0.113.5"


@isolated
def test_hetzners_sdk_works_with_the_fake(tmp_path):
    import hcloud

    with project(tmp_path) as (fake, keys):
        for number in range(60):
            fake.add_floating_ip(f"203.0.113.{number}", server=2)
        client = hcloud.Client(TOKEN, api_endpoint=keys["endpoint"], poll_interval=0.05)
        floating = client.floating_ips.get_all()[-1]
        other, own = client.servers.get_all()
        assert (floating.ip, floating.server.id, own.public_net.ipv4.ip) == ("203.0.113.59", other.id, OWN)
        floating.assign(own).wait_until_finished()
        assert client.floating_ips.get_by_id(floating.id).server.id == own.id
        floating.unassign().wait_until_finished()
        network = client.networks.get_by_id(NETWORK)
        own.change_alias_ips(network, ["10.0.0.100"]).wait_until_finished()
        assert own.update().private_net[0].alias_ips == ["10.0.0.100"]
        fake.next_faults = ["error"]
        with pytest.raises(hcloud.actions.ActionFailedException):
            floating.assign(own).wait_until_finished()
        fake.tokens[TOKEN] = "read"
        with pytest.raises(hcloud.APIException) as refusal:
            floating.assign(own)
        assert refusal.value.code == "token_readonly"


@isolated
async def test_hetzner_keeps_the_duties_of_an_announcer(tmp_path):
    with project(tmp_path) as (fake, keys):
        fake.action_seconds = 0
        floating = fake.add_floating_ip(VIP)

        async def is_here():
            return floating["server"] == 1

        async def take_away():
            await sleep(0.05)  # after any request that is on its way
            floating["server"] = 2

        wire = Wire(is_reachable=is_here, count_sent=lambda: len(fake.writes), disturb=take_away)
        config = read_keys(HETZNER, keys)
        await check_announcer(
            lambda: HETZNER.open(config, make_host(tmp_path)), make_vip(VIP), wire, quiet_seconds=0.2, cuts=2
        )


@pytest.mark.parametrize(
    ("fault", "writes"), [("lost reply", 1), ("error", 2), ("endless", 2), ("locked", 2), ("rate_limit_exceeded", 2)]
)
@isolated
async def test_holder_gets_the_address_after_a_failed_write(tmp_path, monkeypatch, fault, writes):
    monkeypatch.setattr("kubevip_announce_cloud._drivers.hetzner_api.ACTION_SECONDS", 1.0)
    with project(tmp_path) as (fake, keys):
        floating = fake.add_floating_ip(VIP, server=2)
        fake.next_faults = [fault]
        async with open_node(HETZNER, keys, tmp_path, VIP) as node:
            await node.take()
            await node.wait_until_announced(VIP)
            assert (floating["server"], len(fake.writes), node.reason()) == (1, writes, "")


@isolated
async def test_holder_unassigns_only_if_hetzner_demands_it(tmp_path):
    with project(tmp_path) as (fake, keys):
        floating = fake.add_floating_ip(VIP, server=2)
        fake.needs_unassign = True
        async with open_node(HETZNER, keys, tmp_path, VIP) as node:
            await node.take()
            await node.wait_until_announced(VIP)
    assert [path.rpartition("/")[2] for path, _ in fake.writes] == ["assign", "unassign", "assign"]
    assert floating["server"] == 1


@isolated
async def test_status_follows_the_address_and_the_token(tmp_path, caplog):
    caplog.set_level(logging.DEBUG)
    with project(tmp_path) as (fake, keys):
        floating = fake.add_floating_ip(VIP)
        async with open_node(HETZNER, keys, tmp_path, VIP) as node:

            async def expect(words, shortfall):
                await until(lambda: words in node.reason(), explain=node.reason)
                assert (node.health().shortfall, TOKEN in node.reason()) == (shortfall, False)

            await node.take()
            await until(lambda: floating["server"], 1)
            floating["blocked"] = True
            await expect("blocked", 0)
            fake.floating_ips.clear()
            await expect("no such Floating IP", 0)
            floating = fake.add_floating_ip(VIP, server=2)
            await until(lambda: floating["server"], 1)
            await until(lambda: fake.exchanges[-1][1], "/floating_ips")  # the node has seen the end of the action
            await until(node.is_healthy)

            fake.refusal = "rate_limit_exceeded"
            await expect("rate_limit_exceeded", 0)
            fake.refusal = ""
            fake.tokens = {}
            await expect("unauthorized; put a valid token", 0)
            fake.tokens = {TOKEN: "read", "second": "write"}
            floating["server"] = 2
            await expect("token_readonly", 1)
            (tmp_path / "token").write_text("second")
            await until(lambda: floating["server"], 1)
            await until(node.is_healthy)
    assert "unauthorized" in caplog.text
    assert TOKEN not in caplog.text


@isolated
async def test_holder_moves_120_addresses_of_three_pages(tmp_path):
    with project(tmp_path) as (fake, keys):
        addresses = [str(IPv4Address("203.0.113.0") + number) for number in range(120)]
        for address in (*addresses, "2001:db8:1::/64"):
            fake.add_floating_ip(address, server=2)
        async with open_node(HETZNER, keys, tmp_path, *addresses, "2001:db8:1::5", "2001:db8:1::6") as node:
            await node.take()
            await until(lambda: {floating["server"] for floating in fake.floating_ips.values()}, {1})
            await node.wait_until_announced("2001:db8:1::6")
            assert (len(fake.writes), node.is_healthy()) == (121, True)


@isolated
async def test_aliases_cross_and_foreign_aliases_stay(tmp_path):
    with project(tmp_path, mac=MAC, aliases=["10.0.0.100", "10.0.0.200"]) as (fake, keys):
        fake.aliases(2).extend(["10.0.0.101", "10.0.0.102", "10.0.0.201"])
        fake.add_server(3, aliases=["10.0.0.101"], network=NETWORK + 1)
        async with open_node(HETZNER, keys, tmp_path, "10.0.0.101", "10.0.0.102", "10.0.0.103") as n1:
            await until(lambda: len(fake.exchanges) >= 2)
            run("ip link set e0 address 86:00:00:00:00:02")  # from now on a new announcer finds itself as server 2
            async with open_node(HETZNER, keys, tmp_path, "10.0.0.100") as n2:
                await n1.take()
                await n2.take()
                wanted = [{"10.0.0.101", "10.0.0.102", "10.0.0.103", "10.0.0.200"}, {"10.0.0.100", "10.0.0.201"}]
                await until(lambda: [{*fake.aliases(1)}, {*fake.aliases(2)}], wanted)
        assert fake.aliases(3) == ["10.0.0.101"]


@isolated
async def test_aliases_of_one_failover_move_in_two_actions(tmp_path):
    aliases = [ip_address(f"10.0.0.{number}") for number in (101, 102, 103)]
    with project(tmp_path) as (fake, keys):
        fake.aliases(2).extend(map(str, aliases))
        async with open_driver(read_keys(HETZNER, keys), make_host(tmp_path)) as driver:
            await driver.read(aliases)
            async with create_task_group() as tasks:
                for alias in aliases:
                    tasks.start_soon(driver.move_here, alias, lambda: True)
    assert [body["alias_ips"] for _, body in fake.writes] == [[], [str(alias) for alias in aliases]]


@pytest.mark.parametrize(("nodes", "holders", "count"), [(3, 1, 1), (50, 1, 20), (50, 20, 20), (3, 3, 120)])
@isolated
async def test_cluster_at_rest_uses_a_tenth_of_the_limit(tmp_path, nodes, holders, count):
    with project(tmp_path) as (fake, keys):
        for number in range(3, nodes + 1):
            fake.add_server(number)
        addresses = [IPv4Address("203.0.113.0") + number for number in range(count)]
        for number, address in enumerate(addresses):
            fake.add_floating_ip(str(address), server=1 + number % holders)
        config = read_keys(HETZNER, {key: keys[key] for key in ("endpoint", "tokenFile")})
        async with open_driver(config, make_host(tmp_path)) as driver:
            await driver.read(addresses)
            fake.exchanges.clear()
            await driver.read(addresses)
    reads_in_an_hour = 3600 * (holders / driver.intervals.holder + (nodes - holders) / driver.intervals.standby)
    assert 200 < reads_in_an_hour * len(fake.exchanges) <= 360.01


@isolated
async def test_doctor_finds_each_fault_and_moves_nothing(tmp_path):
    with project(tmp_path) as (fake, keys):
        fake.add_floating_ip(VIP, server=2)
        assert await find_faults(HETZNER, keys, VIP) == []
        (missing,) = await find_faults(HETZNER, keys, "203.0.113.6")
        assert missing.startswith("203.0.113.6: the project has no such Floating IP")
        fake.tokens[TOKEN] = "read"
        assert await find_faults(HETZNER, keys) == ["the token may not write: token_readonly"]
        del fake.servers[1]
        (stranger,) = await find_faults(HETZNER, keys, VIP)
        assert stranger.startswith("no server of the token's project is this machine")
        assert fake.writes == []


@pytest.mark.quick
@isolated
async def test_any_reply_gives_a_clear_error(tmp_path):
    from werkzeug import Response

    replies = {
        "not one of the API": [Response(body) for body in ("", "<html>", "[]", '{"servers": [5]}', "[" * 100_000)],
        "status 302": [Response(status=302, headers={"Location": "/elsewhere"})],
        "status 500": [Response("oops", 500), Response('{"error": {"code": "a b"}}', 500)],
        "more than 8 MB": [Response(b" " * (9 << 20))],
    }
    with project(tmp_path) as (_, keys):
        for words, reply in ((words, reply) for words, some in replies.items() for reply in some):
            with served(lambda request, reply=reply: reply) as url:
                config = read_keys(HETZNER, keys | {"endpoint": url})
                async with open_driver(config, make_host(tmp_path)) as driver:
                    with pytest.raises(CloudError, match=words):
                        await driver.read([])
        (refused,) = await find_faults(HETZNER, keys | {"endpoint": url})
        assert refused.endswith("does not answer: Connection refused")
