"""The announcer "hoster", with real commands; and what `kubevip check` says about all announcers."""

import json
import os
import shutil
import subprocess

import pytest
from tests.plugins.announce_cloud.accounts import commands
from tests.plugins.announce_cloud.nodes import find_faults, make_outlook, make_vip, open_node, read_keys
from tests.support.manual import blocks
from tests.support.networks.isolated import OWN, isolated, run, served
from tests.support.waiting import until

from kubevip.errors import ConfigError
from kubevip.testing import Wire, check_announcer, make_host
from kubevip_announce_cloud.plugin import AWS, HETZNER, HOSTER, PROBE
from kubevip_daemon._cli.main import main

VIP = "203.0.113.5"


@pytest.mark.process
@pytest.mark.anyio
@pytest.mark.on_asyncio
async def test_hoster_keeps_the_duties_of_an_announcer(tmp_path):
    async def is_here():
        return (tmp_path / VIP).read_text() == "n1\n"

    async def take_away():
        (tmp_path / VIP).write_text("n2\n")

    config = read_keys(HOSTER, commands(tmp_path))
    wire = Wire(is_reachable=is_here, disturb=take_away)
    patient = {"enter_within_seconds": 30, "repair_within_seconds": 30, "quiet_seconds": 0.2, "cuts": 0}
    await check_announcer(lambda: HOSTER.open(config, make_host(tmp_path)), make_vip(VIP), wire, **patient)


@pytest.mark.process
@pytest.mark.anyio
@pytest.mark.on_asyncio
@pytest.mark.parametrize(
    ("key", "script", "reason"),
    [
        ("isHere", 'echo "bad token $TOKEN"; exit 1', "isHere: sh exited with status 1: bad token ***"),
        ("moveHere", "exit 10", "moveHere: sh exited with status 10"),
        ("moveHere", "sleep 100", "moveHere: sh did not end within 2 s, and was killed"),
    ],
)
async def test_failed_command_shows_without_its_secret(tmp_path, key, script, reason):
    keys = commands(tmp_path) | {key: ["sh", "-c", script], "environment": {"TOKEN": "s3cret"}, "timeout": "2s"}
    async with open_node(HOSTER, keys, tmp_path, VIP) as node:
        await node.take()
        await until(node.reason, reason)
        assert node.health().shortfall == 1


@isolated
async def test_hoster_finds_its_anchor_on_the_machine(tmp_path):
    keys = commands(tmp_path) | {"anchors": ["10.19.0.0/16"]}
    (fault,) = await find_faults(HOSTER, keys, VIP)
    assert "no address in the networks of `anchors`" in fault
    run("ip address add 10.19.0.5/16 dev e0")
    async with open_node(HOSTER, keys, tmp_path, VIP):
        await until(lambda: f'oifname "e0" ip saddr {VIP} ip saddr set 10.19.0.5' in run("nft list ruleset"))
        assert OWN not in run("nft list ruleset")
    assert not (tmp_path / VIP).exists()


@isolated
async def test_doctor_names_the_networks_that_stay_untranslated(tmp_path):
    run("ip address add 10.19.0.5/16 dev e1")
    run("ip route add 198.51.100.0/24 via 10.19.0.1")
    config = read_keys(HOSTER, commands(tmp_path) | {"anchors": ["10.19.0.0/16"]})
    findings = await HOSTER.examine(config, make_outlook(VIP))
    assert "10.19.0.0/16, 198.51.100.0/24" in findings[0].fact


@isolated
async def test_hoster_refuses_the_main_address_as_anchor(tmp_path):
    async with open_node(HOSTER, commands(tmp_path) | {"anchors": [f"{OWN}/32"]}, tmp_path, VIP) as node:
        await until(lambda: node.health().shortfall, 1)
        assert run("nft list ruleset") == ""


@isolated
async def test_doctor_names_the_local_route_of_a_guest_agent():
    held = "203.0.113.6"
    run(f"ip address add {held}/32 dev e0")
    assert await find_faults(PROBE, {}, VIP, held, status={}) == []
    run(f"ip route add to local {VIP}/32 scope host dev e0 proto 66")
    (fault,) = await find_faults(PROBE, {}, VIP, held, status={})
    assert VIP in fault
    assert await find_faults(PROBE, {}, VIP) == []  # before the first start
    of_services = [{"address": address} for address in ("dhcp", held, VIP)]
    assert await find_faults(PROBE, {}, status={"vips": of_services}) == [fault]


@pytest.mark.process
@pytest.mark.anyio
@pytest.mark.on_asyncio
async def test_doctor_examines_the_addresses_of_the_daemon(tmp_path):
    status = {"services": [{"kind": "announcer", "provider": "hoster", "detail": {"addresses": [VIP]}}]}
    findings = await HOSTER.examine(read_keys(HOSTER, commands(tmp_path)), make_outlook(status=status))
    assert findings[0].fact == f"{VIP} does not point at this node"


@pytest.mark.parametrize(
    ("provider", "keys", "message"),
    [
        (HOSTER, {"isHere": ["true"], "moveHere": []}, "moveHere: expected a program"),
        (HOSTER, {"isHere": ["true"], "moveHere": ["true"], "poll": "10ms"}, "expected 1s-24h"),
        (HETZNER, {"tokenFile": "/t", "endpoint": "https://user:s3cret@api.example"}, "without a user"),
        (HETZNER, {"tokenFile": "/t", "endpoint": "https://api.example:99999"}, "endpoint"),
        (AWS, {"region": "eu-central-1a"}, "expected a region"),
        (AWS, {"region": "eu-central-1", "routeTables": ["main"]}, "expected IDs"),
    ],
)
def test_wrong_key_is_refused(provider, keys, message):
    with pytest.raises(ConfigError, match=message) as refusal:
        read_keys(provider, keys)
    assert "s3cret" not in str(refusal.value)


@pytest.mark.parametrize(
    ("token", "announce", "message"),
    [
        ("s3cret", ["address", "arp", "hetzner"], "remove `arp` from this list"),
        ("s3cret", ["hetzner"], "list `address` before it"),
        ("TOKEN = s3cret", ["address", "hetzner"], "has to contain the API token"),
        ("", ["address"], "has to contain the API token"),  # a source could still use the announcer
    ],
)
def test_check_explains_a_mistake(tmp_path, capsys, token, announce, message):
    (tmp_path / "token").write_text(token)
    config = {
        "apiVersion": "kubevip/v1",
        "elections": {"single": {}},
        "announcers": {"hetzner": {"tokenFile": str(tmp_path / "token"), "endpoint": "http://127.0.0.1:1"}},
        "virtualIPs": [{"name": "web", "address": VIP, "interface": "lo", "announce": announce}],
    }
    (tmp_path / "config.yaml").write_text(json.dumps(config))
    main(["check", "--config", str(tmp_path / "config.yaml")])
    printed = " ".join("".join(capsys.readouterr()).split())
    assert message in printed
    assert "s3cret" not in printed


@pytest.mark.skipif(not shutil.which("jq") or not shutil.which("curl"), reason="jq or curl is not installed")
@isolated
async def test_script_of_the_guide_speaks_to_hetzners_robot(tmp_path):
    from werkzeug import Response

    failover = {"active_server_ip": "198.51.100.2"}
    logins = []

    def robot(request):
        logins.append(request.authorization.password)
        if (request.path, logins[-1]) != (f"/failover/{VIP}", "right"):
            return Response(json.dumps({"error": {"status": 401, "code": "UNAUTHORIZED"}}), 401)
        if request.form.to_dict() == failover:
            return Response(json.dumps({"error": {"status": 409, "code": "FAILOVER_ALREADY_ROUTED"}}), 409)
        failover.update(request.form.to_dict())
        return Response(json.dumps({"failover": failover}))

    with served(robot) as url:
        (script,) = blocks("docs/how-to/serve/cloud.md", "sh")
        script = script.replace("https://robot-ws.your-server.de", url).replace("/etc/kubevip", str(tmp_path))
        variables = {"PATH": os.environ["PATH"], "KUBEVIP_ADDRESS": VIP, "KUBEVIP_STATE_DIR": str(tmp_path)}

        def statuses(*verbs):
            return [subprocess.run(["sh", "-c", script, "sh", verb], env=variables).returncode for verb in verbs]

        (tmp_path / "robot").write_text('user = "name:wrong"')
        os.utime(tmp_path / "robot", (0, 0))
        assert (statuses("is-here", "is-here", "move-here"), logins) == ([1, 1, 1], ["wrong"])
        (tmp_path / "robot").write_text('user = "name:right"')
        assert statuses("is-here", "move-here", "move-here", "is-here") == [10, 0, 0, 0]
        assert failover == {"active_server_ip": OWN}
