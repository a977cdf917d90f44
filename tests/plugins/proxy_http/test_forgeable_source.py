"""If every client is a trusted proxy, no rule believes the client's address."""

from contextlib import closing
from http.client import HTTPConnection
from ipaddress import ip_network

import pytest
import yaml
from anyio import to_thread
from tests.support.proxies.every_proxy import every_http_proxy, open_rig
from tests.support.proxies.http_routes import get, read, serving

from kubevip import Backend
from kubevip.cli import Options, survey
from kubevip_proxy_http.plugin import HTTP

OFFICE = ["192.168.7.0/24"]
FROM_OFFICE = {"of": "source", "is": OFFICE}
RULES = {
    "ranges": {"sourceRanges": OFFICE},
    "route": {"routes": [{"path": "/shop/admin", "sourceRanges": OFFICE}]},
    "allow": {"routes": [{"path": "/shop/admin", "when": [FROM_OFFICE], "balance": "roundRobin"}]},
    "deny": {"routes": [{"path": "/shop/admin", "when": [FROM_OFFICE | {"negate": True}], "answer": {"status": 404}}]},
    "guard": {"routes": [{"path": "/shop/admin", "when": [FROM_OFFICE], "sourceRanges": OFFICE}]},
}


@pytest.mark.parametrize("rule", RULES)
@pytest.mark.parametrize(
    ("trusted", "is_forgeable"),
    [(["0.0.0.0/0"], True), (["::/0"], True), (["0.0.0.0/1", "128.0.0.0/1"], True), (["10.0.0.0/8"], False)],
)
def test_source_is_forgeable_if_a_family_is_trusted(rule, trusted, is_forgeable):
    options = read(trustedProxies=trusted, routeOrder="written", **RULES[rule])
    assert bool(options.why_source_is_forgeable()) is is_forgeable


@pytest.mark.parametrize(("rule", "places"), [({}, []), (RULES["ranges"], ["trustedProxies"])])
def test_check_refuses_a_file_with_which_a_node_starts(rule, places, tmp_path):
    balancer = {"name": "site", "type": "http", "port": 80, "bindTo": "all", "backends": ["192.0.2.81:8080"]}
    balancer["http"] = {"trustedProxies": ["0.0.0.0/0"], **rule}
    (tmp_path / "config.yaml").write_text(yaml.safe_dump({"apiVersion": "kubevip/v1", "loadBalancers": [balancer]}))
    result = survey(Options(config=tmp_path / "config.yaml"), is_about_file=True)
    assert [it.place.path[-1] for it in result.errors] == places
    assert not result.is_refused


@pytest.mark.on_asyncio
@pytest.mark.process
@pytest.mark.anyio
async def test_proxy_refuses_the_guarded_requests_and_reports_it(tmp_path):
    forged = {"X-Forwarded-For": "192.168.7.5"}
    async with open_rig(HTTP, tmp_path) as rig:
        shop = rig.backend("shop")
        for name, rule in RULES.items():
            async with serving(rig, shop, trustedProxies=["0.0.0.0/0"], routeOrder="written", **rule):
                statuses = [(await get(rig, path, **forged))[0] for path in ("/shop/admin", "/shop")]
                assert statuses == [403, 403 if name == "ranges" else 200], name
                assert "trustedProxies" in rig.reports[-1].warning
        assert not any(it.problem for it in rig.reports)  # a lower fitness would move the address during an upgrade


@pytest.mark.on_asyncio
@pytest.mark.process
@pytest.mark.anyio
@every_http_proxy
async def test_front_that_trusts_everybody_opens_no_site(provider, tmp_path):
    """Envoy has no rules of its own. It appends the client's address, which the load balancer behind it tests."""
    async with open_rig(HTTP, tmp_path) as sites, open_rig(provider, tmp_path) as front:
        async with (
            serving(
                sites, sites.backend("shop"), trustedProxies=["127.0.0.1/32"], sourceRanges=[*OFFICE, "127.0.0.3/32"]
            ),
            front.serve(Backend(address="127.0.0.1", port=sites.port), trusted_proxies=(ip_network("0.0.0.0/0"),)),
        ):
            statuses = [await to_thread.run_sync(forge, front.port, it) for it in ("127.0.0.2", "127.0.0.3")]
    assert statuses == [403, 200]


def forge(port, source):
    with closing(HTTPConnection("127.0.0.1", port, timeout=20, source_address=(source, 0))) as connection:
        connection.request("GET", "/shop", headers={"X-Forwarded-For": "192.168.7.5"})
        return connection.getresponse().status
