"""Envoy serves the automatic certificates of the state directory, and follows their changes."""

import json
import logging
from ipaddress import ip_network

import aiohttp
import anyio
import httpx
import pytest
from tests.plugins.proxy_envoy.site import TEXT, Site, read_der
from tests.stages import long_except
from tests.support.waiting import until

from kubevip_dataplane.options import BackendTls, Certificate, FrontTls
from kubevip_dataplane.pem import SHARED_SELF_SIGNED
from kubevip_proxy_envoy._admin import Admin
from kubevip_proxy_envoy._automatic import DRAIN_SECONDS, MAX_RETIRED, AutomaticCertificates
from kubevip_proxy_envoy._config import EnvoyOptions

pytest.importorskip("envoy", reason="there is no Envoy for this machine")
import aioquic.tls
from cryptography.hazmat.primitives.asymmetric import ec
from tests.plugins.proxy_envoy import http3  # needs aioquic, which the same machines lack
from tests.support.certificates import make_certificate

pytestmark = [pytest.mark.anyio, pytest.mark.on_asyncio]  # aiohttp and aioquic run on nothing else

OPTIONS = EnvoyOptions(tls=FrontTls(automatic_certificates=True), http3=True)


@pytest.fixture
def site(tmp_path):
    return Site(tmp_path)


async def get_by_http3(site, name):
    """The client verifies the name in the certificate."""
    with anyio.fail_after(20):
        return await http3.get(site.port, name, site.authority.file)


@pytest.mark.process
async def test_port_is_open_and_fit_without_a_certificate(site):
    async with site.serve(OPTIONS):
        for _ in range(2):  # the second time, the last certificate has vanished
            await until(lambda: site.shake_hands("shop.example"), None)
            assert [await site.shake_hands("shop.example") for _ in range(5)] == [None] * 5

            certificate = site.issue("shop.example")
            await until(lambda: site.shake_hands("shop.example"), certificate)
            await until(lambda: get_by_http3(site, "shop.example"), ignoring=ConnectionError)
            assert [await get_by_http3(site, "shop.example") for _ in range(10)] == [(200, TEXT)] * 10
            site.file_of("shop.example").unlink()
    assert {(it.problem, it.warning, it.is_broken, it.is_unusable) for it in site.reports} == {("", "", False, False)}


@pytest.mark.process
@pytest.mark.parametrize("count", long_except([100, 1000], 100))
async def test_server_name_selects_the_certificate(site, count):
    listed = site.authority.issue("listed.example").rename(site.host.state_dir / "listed.pem")
    expected = {f"site{number}.example": site.issue(f"site{number}.example") for number in range(count)}
    expected["any.wild.example"] = site.issue("*.wild.example")
    expected["own.wild.example"] = site.issue("own.wild.example")
    site.issue("listed.example")
    expected["listed.example"] = read_der(listed)
    tls = FrontTls(certificates=(Certificate(cert_file=listed),), automatic_certificates=True)
    async with site.serve(EnvoyOptions(tls=tls, http3=True)):
        assert [name for name, it in expected.items() if await site.shake_hands(name) != it] == []
        assert await site.shake_hands("site70.example.") == expected["site70.example"]
        assert await site.shake_hands("unknown.example") == read_der(listed)
        for name in list(expected)[-5:]:
            assert await get_by_http3(site, name) == (200, TEXT)

        renewed = site.issue("site7.example")
        await until(lambda: site.shake_hands("site7.example"), renewed)
        site.file_of("own.wild.example").unlink()
        await until(lambda: site.shake_hands("own.wild.example"), expected["any.wild.example"])


@pytest.mark.process
@pytest.mark.parametrize("trusted", [(), (ip_network("127.0.0.0/8"),)], ids=["direct", "trusted"])
async def test_any_spelling_selects_the_same_certificate(site, trusted):
    first = site.issue("*.a.example")
    expected = {"own.a.example.": site.issue("own.a.example"), "any.b.example.": site.issue("*.b.example")}
    expected |= dict.fromkeys(["Shop.example.", "Shop.example"], site.issue("shop.example"))
    expected |= {"unknown.example.": first}
    async with site.serve(EnvoyOptions(tls=OPTIONS.tls, trusted_proxies=trusted)):
        assert {name: await site.shake_hands(name) for name in expected} == expected


@pytest.mark.process
@pytest.mark.parametrize("spelling", ["Shop.Example", "shop.example."])
async def test_any_spelling_works_over_http3(site, spelling, monkeypatch, usual_log_of_envoy):
    site.issue("blog.example")
    site.issue("shop.example")
    push = aioquic.tls.push_server_name  # the client itself refuses a final dot
    monkeypatch.setattr(aioquic.tls, "push_server_name", lambda buffer, name: push(buffer, spelling))
    async with site.serve(OPTIONS):
        await until(lambda: get_by_http3(site, "shop.example"), (200, TEXT), ignoring=ConnectionError)


@pytest.mark.process
async def test_renewal_drains_only_its_own_site(site):
    for name in ("a.example", "b.example", "c.example"):
        site.issue(name)
    async with site.serve(EnvoyOptions(tls=OPTIONS.tls)):
        await site.shake_hands("c.example")
        (admin_socket,) = site.host.state_dir.glob("envoy-*/admin.sock")
        renewed = site.issue("c.example")
        await until(lambda: site.shake_hands("c.example"), renewed)
        stats = Admin(admin_socket)._get("/stats?format=json&filter=listener_manager.total_filter_chains_draining")
        assert stats["stats"][0]["value"] == 1


@pytest.mark.process
async def test_self_signed_certificate_serves_until_the_first(site):
    pair = make_certificate("kubevip has no certificate yet")
    site.host.shared(SHARED_SELF_SIGNED).set({"pem": (pair.pem + pair.key_pem()).decode()})
    async with site.serve(OPTIONS):
        async with httpx.AsyncClient(verify=False) as client:
            assert (await client.get(f"https://127.0.0.1:{site.port}/", timeout=30)).content == TEXT
        certificate = site.issue("shop.example")
        await until(lambda: site.shake_hands("other.example"), certificate)


@pytest.mark.process
async def test_changes_fail_no_request_and_end_no_stream(site):
    statuses = []

    async def keep_requesting(client):
        while not site.may_finish.is_set():
            statuses.append((await client.get("/")).status_code)
            async with site.client() as new_client:
                statuses.append((await new_client.get("/")).status_code)
            statuses.append((await get_by_http3(site, "shop.example"))[0])

    async def download_by_http3():
        assert await http3.get(site.port, "shop.example", site.authority.file, "/stream") == (200, b"first\nlast\n")

    site.issue("shop.example")
    async with (
        site.serve(OPTIONS),
        site.client() as client,
        client.stream("GET", "/stream") as download,
        aiohttp.ClientSession() as session,
        session.ws_connect(f"wss://127.0.0.1:{site.port}/echo", ssl=False) as websocket,
        site.client() as other_client,
    ):
        async with anyio.create_task_group() as tg:
            tg.start_soon(keep_requesting, other_client)
            tg.start_soon(download_by_http3)
            await until(lambda: site.streams, 2)
            for name in ("shop.example", "blog.example", "shop.example"):
                certificate = site.issue(name)
                await until(lambda name=name: site.shake_hands(name), certificate)
            site.file_of("blog.example").unlink()
            await until(lambda: site.shake_hands("blog.example"), certificate)
            site.may_finish.set()
        await websocket.send_str("still there")
        assert await websocket.receive_str() == "still there"
        assert await download.aread() == b"first\nlast\n"
    assert set(statuses) == {200}


@pytest.mark.process
async def test_damaged_certificate_spares_the_others(site):
    site.issue("shop.example")
    site.file_of("blog.example").write_text("damaged")
    async with site.serve(OPTIONS):
        renewed = site.issue("shop.example")
        await until(lambda: site.shake_hands("shop.example"), renewed)
        assert str(site.file_of("blog.example")) in site.reports[-1].warning
        assert not site.reports[-1].is_unusable


@pytest.mark.process
async def test_no_private_key_is_shown_when_envoy_refuses_one(site, capfd, caplog, usual_log_of_envoy):
    caplog.set_level(logging.DEBUG, "kubevip")
    site.issue("shop.example")
    own = site.authority.issue("own.example")  # a file with a key, in every role
    tls = FrontTls(certificates=(Certificate(cert_file=own),), automatic_certificates=True, client_ca_file=own)
    refused = site.host.state_dir / "refused.pem"
    weak = make_certificate("refused", key=ec.generate_private_key(ec.SECP224R1()))
    refused.write_bytes(weak.key_pem() + weak.pem)
    async with site.serve(EnvoyOptions(tls=tls, backend_tls=BackendTls(cert_file=own))):
        refused = refused.rename(site.file_of("refused.example"))
        await until(lambda: site.reports[-1].problem)
        (admin_socket,) = site.host.state_dir.glob("envoy-*/admin.sock")
        dump = json.dumps(Admin(admin_socket)._get("/config_dump"))
        assert admin_socket.parent.stat().st_mode & 0o777 == 0o700
    assert "BEGIN CERTIFICATE" in dump
    shown = dump + repr(site.reports) + caplog.text + "".join(capfd.readouterr())
    for file in (own, refused, site.file_of("shop.example")):
        first_line_of_key = file.read_text().partition("BEGIN PRIVATE KEY-----\n")[2].splitlines()[0]
        assert first_line_of_key not in shown


@pytest.mark.process
async def test_postponed_change_is_reported_and_applied_later(site, monkeypatch):
    first = site.issue("shop.example")
    async with site.serve(OPTIONS):
        with monkeypatch.context() as patch:
            patch.setattr(AutomaticCertificates, "_has_room", lambda *_: False)
            renewed = site.issue("shop.example")
            await until(lambda: site.reports[-1].warning)
            assert await site.shake_hands("shop.example") == first
        await until(lambda: site.shake_hands("shop.example"), renewed)
        await until(lambda: site.reports[-1].warning, "")


def texts(count, version):
    return [f"certificate {version}", "key"] * count


def test_hundred_names_are_ordered_without_a_delay():
    automatic = AutomaticCertificates()
    for count in range(1, 101):
        automatic.offer(texts(count, 1), now=0)
        assert automatic.texts == texts(count, 1)


def test_thousand_renewals_retire_a_bounded_number():
    automatic = AutomaticCertificates()
    changes = 0
    for version in range(1000):
        before = automatic.texts
        automatic.offer(texts(1000, version), now=version * DRAIN_SECONDS / 1000)
        changes += automatic.texts != before
    assert MAX_RETIRED <= changes * 1000 <= 2 * MAX_RETIRED + 2000
    assert automatic.is_postponed
    assert automatic.is_due(now=1.1 * DRAIN_SECONDS)
