"""If every client is a trusted proxy, no rule believes the client's address."""

from contextlib import closing
from http.client import HTTPConnection
from ipaddress import ip_network

import pytest
import yaml
from anyio import to_thread
from attrs import evolve
from tests.support.proxies.every_proxy import every_http_proxy, open_rig
from tests.support.proxies.http_routes import serving

from kubevip import Backend, Section, structure
from kubevip.cli import Options, survey
from kubevip_proxy_http.plugin import HTTP
from kubevip_proxy_tcp.plugin import TCP

OFFICE = ["192.168.7.0/24"]
FROM_OFFICE = {"of": "source", "is": OFFICE}
RULES = {
    "ranges": {"sourceRanges": OFFICE},
    "route": {"routes": [{"path": "/shop/admin", "sourceRanges": OFFICE}]},
    "allow": {"routes": [{"path": "/shop/admin", "when": [FROM_OFFICE], "balance": "roundRobin"}]},
    "deny": {"routes": [{"path": "/shop/admin", "when": [FROM_OFFICE | {"negate": True}], "answer": {"status": 404}}]},
    "guard": {"routes": [{"path": "/shop/admin", "when": [FROM_OFFICE], "sourceRanges": OFFICE}]},
}
every_key = pytest.mark.parametrize(
    ("provider", "key"),
    [(HTTP, "trustedProxies"), (HTTP, "proxyProtocolFrom"), (TCP, "proxyProtocolFrom")],
    ids=lambda it: getattr(it, "name", it),
)


def list_rules(provider):
    """Return the options for each rule that a proxy has, by the rule's name."""
    if provider is TCP:
        return {"ranges": RULES["ranges"]}
    return {name: rule | {"routeOrder": "written"} for name, rule in RULES.items()}


def check(directory, provider, options):
    """Return the keys that `kubevip check` refuses. A node has to start with the file all the same."""
    balancer = {"name": "site", "type": provider.name, "port": 80, "bindTo": "all", "backends": ["192.0.2.81:8080"]}
    balancer[provider.name] = options
    (directory / "config.yaml").write_text(yaml.safe_dump({"apiVersion": "kubevip/v1", "loadBalancers": [balancer]}))
    result = survey(Options(config=directory / "config.yaml"), is_about_file=True)
    assert not result.is_refused
    return [it.place.path[-1] for it in result.errors]


@every_key
@pytest.mark.parametrize(
    ("trusted", "is_forgeable"),
    [(["0.0.0.0/0"], True), (["::/0"], True), (["0.0.0.0/1", "128.0.0.0/1"], True), (["10.0.0.0/8"], False)],
)
def test_check_refuses_rules_if_a_family_is_trusted(provider, key, trusted, is_forgeable, tmp_path):
    assert check(tmp_path, provider, {key: trusted}) == []
    for name, rule in list_rules(provider).items():
        assert check(tmp_path, provider, {key: trusted, **rule}) == ([key] if is_forgeable else []), name


@pytest.mark.parametrize(
    ("trusted", "greeting", "key"),
    [("0.0.0.0/1", "128.0.0.0/1", "trustedProxies"), ("10.0.0.0/8", "0.0.0.0/0", "proxyProtocolFrom")],
)
def test_check_adds_up_both_keys(trusted, greeting, key, tmp_path):
    options = {"trustedProxies": [trusted], "proxyProtocolFrom": [greeting], **RULES["ranges"]}
    assert check(tmp_path, HTTP, options) == [key]


def ask_as_office(port, path, key):
    """Return the status for a client that claims an address in the office; None if its connection is reset."""
    with closing(HTTPConnection("127.0.0.1", port, timeout=20)) as connection:
        try:
            if key == "proxyProtocolFrom":
                connection.send(b"PROXY TCP4 192.168.7.5 127.0.0.1 40000 80\r\n")
            connection.request("GET", path, headers={"X-Forwarded-For": "192.168.7.5"})
            return connection.getresponse().status
        except ConnectionResetError, BrokenPipeError:
            return None


@pytest.mark.on_asyncio
@pytest.mark.process
@pytest.mark.anyio
@every_key
async def test_proxy_refuses_the_guarded_requests_and_reports_it(provider, key, tmp_path):
    refused = 403 if provider is HTTP else None
    async with open_rig(provider, tmp_path) as rig:
        listener = rig.listener(rig.backend("shop"))

        async def ask(keys):
            options = structure(Section(provider=provider.name, data=keys), provider.options)
            async with rig.proxy.serve(evolve(listener, options=options), rig.reports.append):
                statuses = [
                    await to_thread.run_sync(ask_as_office, rig.port, it, key) for it in ("/shop/admin", "/shop")
                ]
                return statuses, key in rig.reports[-1].warning

        for name, rule in list_rules(provider).items():
            assert await ask({key: ["0.0.0.0/0"], **rule}) == ([refused, refused if name == "ranges" else 200], True), (
                name
            )
        assert await ask({key: ["0.0.0.0/0"]}) == ([200, 200], False)
        assert await ask({key: ["127.0.0.0/8"], **RULES["ranges"]}) == ([200, 200], False)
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
