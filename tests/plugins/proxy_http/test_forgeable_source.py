"""If every client is a trusted proxy, no rule believes the client's address."""

import pytest
import yaml
from tests.support.proxies.every_proxy import open_rig
from tests.support.proxies.http_routes import get, read, serving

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
