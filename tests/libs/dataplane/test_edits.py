"""Edits, checks, files and names in a running listener: the same in each proxy, with real processes and sockets."""

import os
import signal
import socket
import ssl
from ipaddress import ip_network

import anyio
import pytest
from attrs import evolve
from tests.support.certificates import Authority
from tests.support.proxies.every_proxy import _ENVOY, _OWN, ONCE, _needs_envoy, ask, every_proxy, open_rig
from tests.support.proxies.traffic import backend
from tests.support.waiting import until

from kubevip import Backend, BackendCheck
from kubevip.testing import make_tenure
from kubevip_dataplane.options import BackendTls
from kubevip_proxy_envoy.plugin import ENVOY
from kubevip_proxy_http._config import Headers, Route
from kubevip_proxy_http.plugin import HTTP
from kubevip_proxy_tcp.plugin import TCP

pytestmark = [pytest.mark.anyio, pytest.mark.process, pytest.mark.on_asyncio]

own_proxies = pytest.mark.parametrize("provider", _OWN)
every_http_proxy = pytest.mark.parametrize("provider", [_OWN[1], _ENVOY])


@every_proxy
async def test_only_a_backend_that_has_passed_gets_clients(provider, tmp_path):
    """At the start, after an edit of another key, and after a replica was added; and no client is turned away."""
    async with open_rig(provider, tmp_path) as rig:
        replica, primary, added = (
            rig.backend("replica", passes=()),
            rig.backend("primary"),
            rig.backend("new", passes=()),
        )
        async with rig.serve(replica, primary, check=ONCE) as serving:
            assert await rig.who() == {"primary"}
            assert serving.edit(rig.listener(replica, primary, check=ONCE, max_connections=7777))
            assert await rig.who() == {"primary"}
            serving.set_backends([replica, primary, added])
            while "new" not in rig.checks:
                assert await rig.who(1) == {"primary"}


@own_proxies
async def test_clients_wait_for_the_answer_to_a_changed_check(provider, tmp_path):
    """The backend that passed the old check gets none, a backup is no stopgap, and open connections stay."""
    async with open_rig(provider, tmp_path) as rig:
        old, new = rig.backend("old"), rig.backend("new", passes=("/leader",))
        async with rig.serve(old, check=evolve(ONCE, close_connections=True)) as serving:
            kept = await rig.connect()
            assert (await ask(kept))[1] == b"old"
            spare = evolve(rig.backend("spare", passes=("/leader",)), is_backup=True)
            assert serving.edit(rig.listener(spare, old, new, check=evolve(ONCE, path="/leader")))
            assert await rig.who() == {"new"}
            assert (await ask(kept))[0] == 200


@own_proxies
async def test_edit_of_the_interval_keeps_a_backend_down(provider, tmp_path):
    async with open_rig(provider, tmp_path) as rig:
        replica, primary = rig.backend("replica", passes=()), rig.backend("primary")
        async with rig.serve(replica, primary, check=ONCE) as serving:
            await until(lambda: [it.is_up for it in rig.reports[-1].backends], [False, True])
            since, told = rig.reports[-1].backends[0].since, len(rig.reports)
            assert serving.edit(rig.listener(replica, primary, check=evolve(ONCE, interval=1800)))
            assert await rig.who() == {"primary"}
            assert {it.backends[0].since for it in rig.reports[told - 1 :]} == {since}


@every_proxy
async def test_takeover_needs_no_check_after_standing_by(provider, tmp_path):
    async with open_rig(provider, tmp_path) as rig:
        listener = rig.listener(rig.backend("replica", passes=()), rig.backend("primary"), check=ONCE)
        async with rig.proxy.stand_by(listener, rig.reports.append) as standby:
            await until(lambda: sorted(rig.checks), ["primary", "replica"])
            for _ in range(2):
                standby.listen(make_tenure(seconds=3600))
                standby.relay()
                assert await rig.who() == {"primary"}
                await standby.close()
            assert len(rig.checks) == 2


async def test_next_request_of_a_kept_connection_follows_edits(tmp_path):
    async with open_rig(HTTP, tmp_path) as rig:
        one, other = rig.backend("one"), rig.backend("other")
        async with rig.serve(one, request_id=True, response_headers=Headers(set={"X-Old": 1})) as serving:
            kept = await rig.connect()
            assert {"X-Old", "X-Request-Id"} <= {*(await ask(kept))[2]}

            async def after(*backends, **options):
                assert serving.edit(rig.listener(*backends, **options))
                await anyio.sleep(0.2)
                return await ask(kept)

            await after(one, response_headers=Headers(set={"X-Old": 1}))
            _, _, fields = await after(
                one, response_headers=Headers(set={"X-New": 1}), request_headers=Headers(set={"A": "b"})
            )
            assert ([it for it in fields if it.startswith("X-")], b"\r\na: b" in rig.heads[-1]) == (["X-New"], True)
            assert (await after(one, other, routes=(Route(path="/shop", backends=(str(other),)),)))[1] == b"other"
            assert (await after(one, source_ranges=(ip_network("10.0.0.0/8"),)))[0] == 403


@_needs_envoy
async def test_envoy_applies_an_edit_to_a_kept_connection(tmp_path):
    async with open_rig(ENVOY, tmp_path) as rig:
        one = rig.backend("one")
        async with rig.serve(one, trusted_proxies=(ip_network("127.0.0.0/8"),)) as serving:
            kept = await rig.connect()

            async def is_trusted():
                assert (await ask(kept))[0] == 200
                assert b"x-kubevip" not in rig.heads[-1]
                return b"x-forwarded-host" not in rig.heads[-1]

            assert await is_trusted()
            assert serving.edit(rig.listener(one))
            await until(is_trusted, False)


@every_http_proxy
async def test_changed_files_are_used_and_broken_ones_are_not(provider, tmp_path):
    """The old content outlives a worker, too."""
    authority, front, trust = Authority(tmp_path), tmp_path / "front.pem", tmp_path / "trust.pem"
    (tmp_path / "second").mkdir()
    second = Authority(tmp_path / "second")
    front.write_text(authority.issue("shop.example").read_text())
    trust.write_text(second.file.read_text())

    def trusting(who):
        context = who.client()
        context.check_hostname = False
        return context

    async def is_served(who):
        try:
            return await rig.who(1, trusting(who)) == {"one"}
        except ssl.SSLError, ConnectionError:
            return False

    async with open_rig(provider, tmp_path) as rig:
        one = rig.backend("one", context=authority.server("127.0.0.1"))
        tls = rig.tls(front)
        async with rig.serve(one, tls=tls, backend_tls=BackendTls(ca_file=trust)):
            assert not await is_served(authority)
            trust.write_text(authority.file.read_text())
            await until(lambda: is_served(authority))
            for file in (front, trust):
                good = file.read_text()
                file.write_text(good[:200])
                await until(lambda file=file: f"{file} cannot be used" in rig.problem)
                assert "its old content stays in use" in rig.problem
                os.kill(rig.proxy.status()["workers"][0], signal.SIGKILL)
                await until(lambda: is_served(authority))
                file.write_text(good)
            front.write_text(second.issue("shop.example").read_text())
            await until(lambda: is_served(second))
            await until(lambda: rig.problem, "")


@pytest.fixture
def answers(monkeypatch):
    """The resolver's answer for shop.example: addresses, or the number of an error."""
    given, look_up = ["127.0.0.1"], socket.getaddrinfo

    def answer(name, *more, **options):
        if name != "shop.example":
            return look_up(name, *more, **options)
        if isinstance(given[0], int):
            raise socket.gaierror(given[0], "no answer")
        return [(socket.AF_INET, socket.SOCK_STREAM, 6, "", (it, 0)) for it in given]

    monkeypatch.setattr(socket, "getaddrinfo", answer)
    for name, seconds in (("REFRESH", 0.05), ("RETRY", 0.05), ("GONE", 1.0)):
        monkeypatch.setattr(f"kubevip_dataplane._control.names.{name}_SECONDS", seconds)
    return given


async def test_connection_outlives_the_answer_but_not_the_name(answers, tmp_path):
    async with open_rig(TCP, tmp_path) as rig:
        first = rig.backend("first")
        rig.backend("second", host="127.0.0.2", port=first.port)
        async with rig.serve(evolve(first, address="shop.example")) as serving:
            kept = await rig.connect()
            assert (await ask(kept))[1] == b"first"
            answers[:] = ["127.0.0.2"]
            await until(rig.who, {"second"})
            assert (await ask(kept))[1] == b"first"
            answers[:] = [socket.EAI_NONAME]
            await until(lambda: "shop.example no longer exists" in rig.problem)
            await until(lambda: [it.backend.address for it in rig.reports[-1].backends], ["shop.example"])
            assert (await ask(kept))[1] == b"first"
            serving.set_backends([rig.backend("third")])
            await until(rig.who, {"third"})
            with pytest.raises(OSError, match=r"reset|pipe"):
                await ask(kept)


@every_proxy
async def test_next_process_has_the_answer_without_a_resolver(provider, answers, tmp_path):
    with backend(0, host="127.0.0.1") as port:
        for answer in ("127.0.0.1", socket.EAI_AGAIN):
            answers[:] = [answer]
            async with open_rig(provider, tmp_path) as rig, rig.serve(Backend(address="shop.example", port=port)):
                assert await rig.who() == {"ok"}
                await until(lambda: any((tmp_path / "names").glob("*")))
                assert rig.problem == ""


@every_http_proxy
async def test_standby_knows_that_it_could_not_serve(provider, tmp_path):
    """Without its certificate, or without a backend that passes."""
    certificate = tmp_path / "late.pem"
    async with open_rig(provider, tmp_path) as rig:
        tls, replica = rig.tls(certificate), rig.backend("replica", passes=())
        async with rig.proxy.stand_by(
            rig.listener(rig.backend("primary"), check=ONCE, tls=tls), rig.reports.append
        ) as standby:
            await until(lambda: "late.pem cannot be used" in rig.problem and rig.reports[-1].is_unusable)
            certificate.write_text(Authority(tmp_path).issue("shop.example").read_text())
            await until(lambda: (rig.problem, rig.reports[-1].is_unusable), ("", False))
            standby.set_backends([replica])
            await until(lambda: (rig.problem, rig.reports[-1].is_unusable), ("its only backend is down", True))


async def test_thousand_first_checks_take_few_reports(tmp_path):
    """Each report costs the control process all backends."""
    async with open_rig(TCP, tmp_path) as rig:
        one = rig.backend("one")
        refusing = [
            Backend(address=f"127.1.{number // 250}.{number % 250 + 1}", port=one.port) for number in range(999)
        ]
        async with rig.serve(*refusing, one, check=BackendCheck(type="tcp", interval=3600, timeout=20)):
            assert await rig.who() == {"one"}
            await until(lambda: sum(it.is_up for it in rig.reports[-1].backends), 1)
            assert len(rig.reports) < 200
