"""The client, the source and the agent against a scripted server, on virtual time."""

import subprocess
import sys
from contextlib import asynccontextmanager
from ipaddress import IPv4Address
from random import Random

import pytest
from anyio import create_task_group, current_time, sleep
from attrs import evolve
from tests.support.k8s.cloud_provider import change, cluster_with, put_service, service
from tests.support.k8s.source import Following
from tests.support.samples.dhcp import FIRST, IDENTITY, SECOND, make_answer

import kubevip_address_dhcp.plugin
from kubevip.testing import check_plugin, make_host
from kubevip_address_dhcp import _agent, _client, _source
from kubevip_address_dhcp._agent_config import DhcpAgentConfig
from kubevip_address_dhcp._client import Client
from kubevip_address_dhcp._config import DhcpSourceConfig, LeasedIPConfig
from kubevip_address_dhcp._lease import make_hardware_address, read_lease, write_lease
from kubevip_address_dhcp._messages import Kind, Reply, Request, build_request, peek_xid, read_reply
from kubevip_daemon._cli.main import main
from kubevip_k8s import SERVICES
from kubevip_k8s.pools import LEASED, condition_of, leased_address
from kubevip_k8s.testing import Fail

pytestmark = pytest.mark.virtual_time

LEASE_SECONDS = 600


class Server:
    """Stands for the network, with one server that never gives an address twice."""

    def __init__(self):
        self.is_up, self.leases, self.requests, self._next = True, {}, [], IPv4Address(FIRST)

    async def ask(self, request, xid, seconds):
        self.requests.append(request)
        if not self.is_up:
            await sleep(seconds)
            raise TimeoutError
        client = request.identity.client_id or request.identity.hardware_address
        if request.kind is Kind.DISCOVER and client not in self.leases:
            self.leases[client], self._next = self._next, self._next + 1
        kind = Kind.ACK if self.leases.get(client) == request.address else Kind.NAK
        return Reply(
            kind=Kind.OFFER if request.kind is Kind.DISCOVER else kind,
            xid=xid,
            hardware_address=request.identity.hardware_address,
            address=self.leases.get(client, IPv4Address(0)),
            server=IPv4Address("192.168.0.1"),
            via="02:00:00:00:00:99",
            lease_seconds=LEASE_SECONDS,
            renewal_seconds=LEASE_SECONDS / 2,
        )

    async def release(self, lease, interface):
        del self.leases[lease.client_id or lease.hardware_address]


@pytest.fixture
def server(monkeypatch):
    made = Server()
    monkeypatch.setattr(_agent, "Network", lambda host, tasks: made)
    monkeypatch.setattr(_client, "wall_clock", current_time)
    return made


@asynccontextmanager
async def running(run, *arguments):
    async with create_task_group() as tg:
        tg.start_soon(run, *arguments)
        await sleep(3)
        yield
        tg.cancel_scope.cancel()


def leasing(cluster, tmp_path, **config):
    return running(_agent.DhcpAgent(cluster.api(), DhcpAgentConfig(**config), make_host(tmp_path)).run, print)


@pytest.mark.process
def test_plugin():
    check_plugin(kubevip_address_dhcp.plugin)


@pytest.mark.anyio
async def test_client_keeps_the_address_until_the_lease_ends(server):
    client = Client("web", IDENTITY)
    async with running(client.run, server, Random(1), lambda: None):
        await sleep(2 * LEASE_SECONDS)
        assert [it.kind for it in server.requests] == [Kind.DISCOVER, *[Kind.REQUEST] * 5]
        server.is_up = False
        await sleep(LEASE_SECONDS - 5)
        assert (str(client.lease.address), client.describe_problem().kind) == (FIRST, "lease-not-renewed")
        await sleep(4)
        assert (client.lease, client.describe_problem().is_urgent) == (None, True)
        server.is_up = True
        await sleep(70)
        assert (str(client.lease.address), client.problem) == (FIRST, "")


@pytest.mark.anyio
async def test_client_drops_the_address_after_a_refusal(server):
    client, seen = Client("web", IDENTITY), []
    async with running(client.run, server, Random(1), lambda: seen.append(client.lease and str(client.lease.address))):
        server.leases.clear()
        await sleep(LEASE_SECONDS / 2)
    assert seen == [FIRST, None, SECOND]


@pytest.mark.anyio
async def test_only_the_server_of_a_lease_can_refuse_it(server):
    client = Client("web", IDENTITY)
    async with running(client.run, server, Random(1), lambda: None):
        await sleep(LEASE_SECONDS / 2)
    first, renewal = server.requests[1:3]
    server.leases.clear()
    own = await server.ask(renewal, 0, 1)
    other = evolve(own, server=IPv4Address("192.168.0.2"))
    assert (own.kind, own.answers(renewal), other.answers(renewal), other.answers(first)) == (
        Kind.NAK,
        True,
        False,
        False,
    )


@pytest.mark.anyio
@pytest.mark.parametrize("may_patch", [True, False])
async def test_next_agent_goes_on_while_the_server_is_down(server, tmp_path, may_patch):
    cluster = cluster_with()
    if not may_patch:
        cluster.fail(Fail(status=403), when=lambda it: it.method == "PATCH" and it.path.endswith("/status"))
    for name in ("shop/a", "shop/b"):
        put_service(cluster, name, loadBalancerIP="0.0.0.0")
    put_service(cluster, "shop/plain")
    async with leasing(cluster, tmp_path):
        server.is_up = False
        leased = [leased_address(service(cluster, f"shop/{it}")) for it in ("a", "b", "plain")]
        assert sorted(leased) == ["", FIRST, SECOND]
    async with leasing(cluster, tmp_path):
        await sleep(60)
        assert [leased_address(service(cluster, f"shop/{it}")) for it in ("a", "b", "plain")] == leased
        cluster.delete(SERVICES, "shop", "a")
        await change(cluster, "shop/b", {"spec": {"loadBalancerIP": None}})
        assert (server.leases, dict(condition_of(service(cluster, "shop/b"), LEASED))) == ({}, {})


@pytest.mark.anyio
async def test_service_waits_beyond_the_max_leases(server, tmp_path):
    cluster = cluster_with()
    for name in ("shop/a", "shop/b"):
        put_service(cluster, name, loadBalancerIP="0.0.0.0")
    async with leasing(cluster, tmp_path, max_leases=1):
        assert "maxLeases" in condition_of(service(cluster, "shop/b"), LEASED)["message"]
        cluster.delete(SERVICES, "shop", "a")
        await sleep(3)
        assert leased_address(service(cluster, "shop/b")) == SECOND


@pytest.mark.anyio
@pytest.mark.parametrize("is_trusted", [False, True])
async def test_service_chooses_its_identity_only_if_trusted(server, tmp_path, is_trusted):
    cluster = cluster_with()
    wishes = {"hwaddr": "00:00:6C:01:02:03", "requestedIP": SECOND, "serviceInterface": "eth9"}
    wishes |= {"loadbalancerIPs": "0.0.0.0", "loadbalancerHostname": "Shop.example.com"}
    put_service(cluster, "shop/a", annotations={f"kube-vip.io/{key}": it for key, it in wishes.items()})
    async with leasing(cluster, tmp_path, trust_annotations=is_trusted):
        first = server.requests[0]
        await change(cluster, "shop/a", {"metadata": {"annotations": {"kube-vip.io/loadbalancerHostname": "a b"}}})
        assert leased_address(service(cluster, "shop/a")) == FIRST
    chosen = [first.identity.hardware_address == "00:00:6c:01:02:03", first.identity.interface == "eth9"]
    assert [*chosen, str(first.address) == SECOND] == [is_trusted] * 3
    assert first.identity.host_name == "shop"


@pytest.mark.anyio
@pytest.mark.parametrize(("is_trusted", "address"), [(True, SECOND), (False, FIRST)])
async def test_service_keeps_a_lease_under_its_host_name(server, tmp_path, is_trusted, address):
    """kube-vip took it. It outlasts another host name and another agent, and is given back under the first name."""
    cluster, server.leases["Shop.lan"] = cluster_with(), IPv4Address(SECOND)
    wishes = {"hwaddr": "00:00:6C:01:02:03", "loadbalancerIPs": "0.0.0.0", "loadbalancerHostname": "Shop.lan"}
    put_service(cluster, "shop/a", annotations={f"kube-vip.io/{key}": it for key, it in wishes.items()})
    async with leasing(cluster, tmp_path, trust_annotations=is_trusted):
        await change(cluster, "shop/a", {"metadata": {"annotations": {"kube-vip.io/loadbalancerHostname": "web"}}})
    async with leasing(cluster, tmp_path, trust_annotations=is_trusted):
        assert leased_address(service(cluster, "shop/a")) == address
        cluster.delete(SERVICES, "shop", "a")
        await sleep(3)
    assert list(server.leases) == ([] if is_trusted else ["Shop.lan"])


@pytest.mark.anyio
@pytest.mark.parametrize("taken_as", ["web", IDENTITY.hardware_address])
@pytest.mark.parametrize("is_stored", [False, True])
async def test_client_keeps_the_identifier_of_a_lease(server, taken_as, is_stored):
    server.leases[taken_as] = IPv4Address(SECOND)
    client = Client("web", evolve(IDENTITY, client_id="web"))
    await client.find_lease(server, IPv4Address(SECOND), Random(1))
    if is_stored:
        client = Client("web", client.identity, known=read_lease(write_lease(client.lease)))
    async with running(client.run, server, Random(1), lambda: None):
        await sleep(2 * LEASE_SECONDS)
    assert (str(client.lease.address), list(server.leases)) == (SECOND, [taken_as])


@pytest.mark.anyio
@pytest.mark.parametrize(("is_named", "is_in_dns"), [(True, True), (True, False), (False, True)])
async def test_new_node_finds_the_lease_of_its_host_name(server, tmp_path, monkeypatch, is_named, is_in_dns):
    """kube-vip took it under the name, or a node without `identifyByName` under the MAC address."""

    async def look_up(name, port, family):
        if not is_in_dns:
            raise OSError
        return [(0, 0, 0, "", (SECOND, 0))]

    async def in_this_thread(function):  # virtual time would run away from a thread
        return function()

    monkeypatch.setattr(_source, "getaddrinfo", look_up)
    monkeypatch.setattr(_source, "in_background", in_this_thread)
    monkeypatch.setattr(_source, "Network", lambda host, tasks: server)
    server.leases["Api" if is_named else make_hardware_address("api")] = IPv4Address(SECOND)
    entry = LeasedIPConfig(name="api", host_name="Api.example.com", identify_by_name=True)
    told = Following(_source.DhcpSource(DhcpSourceConfig(addresses=(entry,)), make_host(tmp_path)))
    async with running(told.source.run, told.feed):
        assert ([str(it.address) for it in told.now.vips], len(server.leases)) == ([SECOND], 1)


@pytest.mark.parametrize(("name", "option"), [("shop", b"\x3d\x04shop"), ("", b"\x3d\x07\x01\x02\0\0\0\0\x01")])
def test_request_bears_the_client_identifier(name, option):
    assert option in build_request(Request(kind=Kind.DISCOVER, identity=evolve(IDENTITY, client_id=name)), 7, bytes(6))


@pytest.mark.process
def test_only_the_agent_needs_the_kubernetes_client():
    code = "import sys; sys.modules['kubevip_k8s'] = None; import kubevip_address_dhcp._source;"
    code += "from kubevip_address_dhcp.plugin import *; AGENT.config()"
    last = subprocess.run(
        [sys.executable, "-c", code], capture_output=True, text=True, check=False
    ).stderr.splitlines()[-1]
    assert last.startswith("ValueError: this agent needs the Kubernetes client")
    assert "[k8s]" in last


@pytest.mark.process
def test_agent_loads_pyroute2_only_for_a_lease():
    code = "import sys, kubevip_address_dhcp._agent; print('pyroute2' in sys.modules)"
    assert subprocess.run([sys.executable, "-c", code], capture_output=True, text=True, check=True).stdout == "False\n"


def test_client_survives_every_damaged_answer():
    frame = make_answer()
    answer = read_reply(bytes(frame))
    assert (peek_xid(bytes(frame)), str(answer.address), answer.lease_seconds) == (7, FIRST, 2**32 - 1)
    changed = [frame[:at] + bytes([byte]) + frame[at + 1 :] for at in range(282, len(frame)) for byte in (0, 1, 3, 61)]
    refused = 0
    for damaged in (*changed, *(frame[:at] for at in range(0, len(frame), 7))):
        try:
            read_reply(bytes(damaged))
        except ValueError:
            refused += 1
    assert refused > len(frame) // 7


@pytest.mark.parametrize("text", ["", "[]", "{}", '{"address": 1}', "no DHCP server answers", "[" * 100_000], ids=len)
def test_damaged_lease_counts_as_none(text):
    assert read_lease(text) is None


@pytest.mark.parametrize(
    ("entries", "problem"),
    [
        ([{"name": "a", "host_name": "a b"}], "expected a host name"),
        ([{"name": "a", "host_name": "a", "hardware_address": "01:00:5e:00:00:01"}], "unicast MAC"),
        ([{"name": "a", "host_name": "x"}, {"name": "b", "host_name": "X.example"}], "two have the hostName x"),
    ],
)
def test_source_refuses_bad_entries(entries, problem):
    with pytest.raises(ValueError, match=problem):
        DhcpSourceConfig(addresses=tuple(LeasedIPConfig(**it) for it in entries))


def test_check_and_plan_show_the_addresses_that_come_by_dhcp(tmp_path, capsys):
    (file := tmp_path / "config.yaml").write_text("""
apiVersion: kubevip/v1
elections: {single: {}}
sources: {dhcp: {addresses: [{name: web, hostName: shop}]}}
virtualIPs: [{name: fixed, address: 192.0.2.10, interface: lo, announce: [address]}]
loadBalancers: [{name: web, type: tcp, port: 80, bindTo: [web], backends: [{address: 192.0.2.20, port: 8080}]}]
""")
    assert (main(["check", str(file)]), main(["plan", str(file)])) == (0, 0)
    printed = " ".join(capsys.readouterr().out.split())
    assert printed.count("2 groups, 2 virtual IPs (1 by dhcp), 1 load balancer.") == 2
    assert "while leading web web: the address from dhcp (address, arp) 80/tcp on web -> 192.0.2.20:8080" in printed
    assert "198.19." not in printed  # the placeholder
