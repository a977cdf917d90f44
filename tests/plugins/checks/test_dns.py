"""The check `dns`, against a real name server and a scripted one."""

import subprocess
from contextlib import contextmanager
from ipaddress import ip_address
from typing import get_type_hints

import pytest
from anyio import create_task_group, create_udp_socket
from tests.support.networks.ipv6 import has_ipv6_loopback
from tests.support.networks.pair import find_program

from kubevip import BackendCheck, CheckResult, Machine, Outlook, Section, Target, VirtualIP, structure
from kubevip.errors import ConfigError
from kubevip.testing import check_health_check, free_port, make_host
from kubevip_checks.plugin import DNS

pytestmark = pytest.mark.anyio

HERE = Target(address="127.0.0.1", port=0)


def config_of(**keys):
    return structure(Section(provider="dns", data=keys), DNS.config)


@pytest.fixture
def probe(tmp_path):
    async def probe_once(**keys):
        async with DNS.open(config_of(**keys), make_host(tmp_path)) as check:
            return await check.probe(HERE)

    return probe_once


@contextmanager
def run_dnsmasq(port):
    options = "--no-daemon --conf-file=/dev/null --no-resolv --no-hosts --local=/lan/ --host-record=ns.lan,192.0.2.1"
    command = [find_program("dnsmasq"), *options.split(), "--interface=lo", "--bind-interfaces", f"--port={port}"]
    with subprocess.Popen(command, stderr=subprocess.PIPE) as server:
        try:
            assert b"started" in server.stderr.readline()
            yield
        finally:
            server.kill()


@pytest.mark.process
@pytest.mark.parametrize(
    ("keys", "problem"),
    [
        ({}, ""),  # dnsmasq refuses to resolve the root zone
        ({"query": "ns.lan"}, ""),
        ({"query": "ns.lan.", "address": "::1"}, ""),
        ({"query": "1.2.0.192.in-addr.arpa", "queryType": "PTR"}, ""),
        ({"query": "other.lan"}, "it answered NXDOMAIN"),
        ({"query": "example.org"}, "it answered REFUSED"),
    ],
)
async def test_response_code_of_a_real_server_decides(probe, keys, problem):
    if "address" in keys and not has_ipv6_loopback():
        pytest.skip("no IPv6 here")
    port = free_port()
    with run_dnsmasq(port):
        result = await probe(port=port, **keys)
    assert result == CheckResult(is_good=not problem, reason=problem and f"127.0.0.1:{port}: {problem}")


async def test_closed_port_fails_at_once(probe):
    port = free_port()
    assert await probe(port=port) == CheckResult(is_good=False, reason=f"127.0.0.1:{port}: connection refused")


async def test_check_waits_for_the_response_to_its_own_query(probe):
    port = free_port()
    results = []

    async def ask():
        results.append(await probe(port=port, query="ns.lan", queryType="AAAA"))

    async with await create_udp_socket(local_host="127.0.0.1", local_port=port) as server, create_task_group() as tg:
        tg.start_soon(ask)
        query, client = await server.receive()
        other_id = bytes(it ^ 1 for it in query[:2])
        for datagram in (b"", query, other_id + b"\x81\x80" + query[4:], query[:2] + b"\x81\x82" + query[4:]):
            await server.sendto(datagram, *client)
    assert query[12:] == b"\x02ns\x03lan\x00\x00\x1c\x00\x01"
    assert [it.reason for it in results] == [f"127.0.0.1:{port}: it answered SERVFAIL"]


async def test_dns_check_keeps_the_contract(tmp_path):
    port = free_port()
    code = bytearray(1)

    async def serve(server):
        async for query, client in server:
            await server.sendto(query[:2] + b"\x81" + code + query[4:], *client)

    async def spoil():
        code[0] = 2

    async def mend():
        code[0] = 0

    config = config_of(port=port, query="ns.lan")
    async with await create_udp_socket(local_host="127.0.0.1", local_port=port) as server, create_task_group() as tg:
        tg.start_soon(serve, server)
        await check_health_check(lambda: DNS.open(config, make_host(tmp_path)), spoil=spoil, mend=mend)
        tg.cancel_scope.cancel()


@pytest.mark.parametrize(
    "keys", [{"query": "a b"}, {"query": ""}, {"query": "a" * 64}, {"queryType": "ANY"}, {"port": 0}], ids=str
)
def test_check_refuses_bad_keys(keys):
    with pytest.raises(ConfigError, match=next(iter(keys))):
        config_of(**keys)


def test_check_takes_the_record_types_of_backend_checks():
    assert get_type_hints(DNS.config)["query_type"] == get_type_hints(BackendCheck)["query_type"]


def test_check_refuses_to_ask_the_virtual_ip():
    vip = VirtualIP(name="dns", address=ip_address("192.0.2.75"), group="dns")
    outlook = Outlook(node_name="n1", instance="test", machine=Machine(), vips=(vip,))
    assert DNS.describe(config_of(), outlook).problems == ()
    (problem,) = DNS.describe(config_of(address="192.0.2.75"), outlook).problems
    assert problem.place.path == ("address",)
