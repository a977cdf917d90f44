"""A new connection to an HTTPS backend resumes an earlier TLS session, but only one with the same identity."""

import ssl
from pathlib import Path

import pytest
from tests.support.certificates import Authority
from tests.support.proxies.bench import reset
from tests.support.proxies.http_bench import OK
from tests.support.proxies.tls_bench import TlsPeer, ask_site, encrypted, serve_sites

from kubevip_proxy_http._config import BackendTls
from kubevip_proxy_http._relay import backend_tls


@pytest.fixture
def authority(tmp_path):
    return Authority(tmp_path)


@pytest.fixture(params=[ssl.TLSVersion.TLSv1_2, ssl.TLSVersion.TLSv1_3], ids=["1.2", "1.3"])
def context(request, authority):
    context = authority.server("*.sites.test")
    context.maximum_version = request.param
    return context


def is_resumed(bench, server, context, site="a"):
    client, backend = ask_site(bench, server, context, f"{site}.sites.test".encode())
    backend.send(OK)
    bench.receive(client, b"ok")
    return backend.tls.session_reused


def test_each_server_name_has_its_own_session(make_bench, authority, context):
    bench, server = serve_sites(make_bench, ca_file=authority.file)
    assert [is_resumed(bench, server, context, it) for it in "ababa"] == [False, False, True, True, True]


def test_each_backend_has_its_own_session(make_bench, authority, context):
    bench, first = serve_sites(make_bench, ca_file=authority.file)
    servers = [first, bench.server()]
    bench.listener.set_backends([*map(encrypted, servers)], 0.0)
    assert [is_resumed(bench, it, context) for it in servers * 2] == [False, False, True, True]


def test_only_an_edit_of_tls_ends_the_sessions(make_bench, authority, context):
    bench, server = serve_sites(make_bench, verify=False)
    is_resumed(bench, server, context)
    for tls, expected in (({"verify": False}, True), ({"ca_file": authority.file}, False)):
        bench.edit(backend_tls=BackendTls(server_name_from_host=True, **tls), tries=2)
        bench.listener.set_backends([encrypted(server)], 0.0)
        assert is_resumed(bench, server, context) == expected


def test_restarted_backend_gets_a_new_session(make_bench, authority, context):
    bench, server = serve_sites(make_bench, ca_file=authority.file)
    restarted = authority.server("*.sites.test")
    assert [is_resumed(bench, server, it) for it in (context, restarted, restarted)] == [False, False, True]


def test_certificate_is_verified_again_despite_traffic(make_bench, authority, context):
    bench, server = serve_sites(make_bench, ca_file=authority.file)
    for expected in (False, True, False, True):
        assert is_resumed(bench, server, context) == expected
        bench.advance(0.6 * backend_tls.RESUME_SECONDS)


def test_oldest_session_makes_room(make_bench, authority, context, monkeypatch):
    monkeypatch.setattr(backend_tls, "MAX_SESSIONS", 2)
    bench, server = serve_sites(make_bench, ca_file=authority.file)
    assert [is_resumed(bench, server, context, it) for it in "abcba"] == [False, False, False, True, False]


def test_backend_that_aborts_a_resumption_loses_no_request(make_bench, context):
    bench = make_bench([], backend_tls=BackendTls(verify=False), tries=1)
    bench.listener.set_backends([encrypted(server := bench.server())], 0.0)
    is_resumed(bench, server, context)
    client = bench.client()
    client.send(b"POST / HTTP/1.1\r\nHost: x\r\n\r\n")
    bench.read(aborted := bench.taken(server), 5)
    reset(aborted)
    backend = TlsPeer(bench, bench.taken(server), context)
    assert not bench.listener.health()["down"]
    backend.receive(b"\r\n\r\n")
    backend.send(OK)
    assert bench.receive(client, b"ok") == OK
    assert not is_resumed(bench, server, context)


def test_taking_a_session_leaks_no_memory(make_bench, context):
    def count_resident_pages():
        return int(Path("/proc/self/statm").read_text().split()[1])

    bench, server = serve_sites(make_bench, verify=False)
    is_resumed(bench, server, context)
    ((idle,),) = bench.listener.pool._idle.values()
    before = count_resident_pages()
    for _ in range(10_000):
        idle.tls.take_session()
    assert count_resident_pages() - before < 2000
