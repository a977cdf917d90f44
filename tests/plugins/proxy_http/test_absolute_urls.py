"""Backends that are forward proxies get the whole URL of a request."""

import pytest
from tests.support.proxies.bench import Server

from kubevip_proxy_http._route_config import RequestHeaders


@pytest.mark.parametrize(
    ("target", "host", "path", "expected"),
    [
        (b"http://site.test:81/a?b", None, b"", b"http://site.test:81/a?b"),
        (b"/a", None, b"", b"/a"),
        (b"http://site.test/a", "inner.test", b"", b"http://inner.test/a"),
        (b"http://site.test/a", None, b"/app", b"http://site.test/app/a"),
    ],
)
def test_url_is_kept_and_bypasses_no_setting(make_bench, target, host, path, expected):
    server = Server()
    headers = RequestHeaders(set={"Host": host} if host else {})
    bench = make_bench([server], keep_absolute_urls=True, request_headers=headers)
    backend = server.target()
    backend.path = path
    bench.listener.set_backends([backend], 0.0)
    bench.client().send(b"GET %b HTTP/1.1\r\nHost: x\r\n\r\n" % target)
    assert bench.receive(bench.taken(server), b"\r\n\r\n").split()[1] == expected
