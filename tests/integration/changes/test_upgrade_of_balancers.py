"""A daemon on loopback whose load balancers go through an upgrade, and write to its standard output."""

from contextlib import ExitStack, closing, suppress

import pytest
from tests.integration.loopback_daemon import request, running, upgrade
from tests.support.certificates import Authority
from tests.support.proxies.traffic import Clients, Connection, backend
from tests.support.waiting import wait_until

from kubevip.testing import free_port

pytestmark = pytest.mark.slow


def is_open(connection):
    with suppress(OSError):
        return connection.ask()[0] == 200
    return False


def test_upgrade_keeps_connections_checks_and_certificates(tmp_path):
    """Only a written `drain` ends connections."""
    authority, roles, is_checked = Authority(tmp_path), {"a": 200, "b": 503}, [True]
    certificate, context = authority.issue("shop.example"), authority.client()
    context.check_hostname = False

    def role(name):
        def answer(head):
            if b"/primary" not in head:
                return roles[name], name.encode()
            wait_until(lambda: is_checked[0])
            return roles[name], b""

        return answer

    with ExitStack() as stack:
        ports = [stack.enter_context(backend(0, host="127.0.0.1", answer=role(name))) for name in roles]
        backends = [{"address": "127.0.0.1", "port": port} for port in ports]
        slow = {"type": "http", "path": "/primary", "interval": "10m", "timeout": "10m"}
        lasting, brief, secure = (("127.0.0.1", free_port()) for _ in range(3))
        tls = {"certificates": [{"certFile": str(certificate)}]}
        balancers = (
            {"type": "tcp", "port": lasting[1], "backends": backends, "healthCheck": slow},
            {"type": "tcp", "port": brief[1], "backends": backends[:1], "drain": "1s"},
            {"type": "http", "port": secure[1], "backends": backends, "healthCheck": slow, "http": {"tls": tls}},
        )
        stack.enter_context(running(tmp_path, *balancers))
        kept, cut = (stack.enter_context(closing(Connection(it))) for it in (lasting, brief))
        clients = stack.enter_context(closing(Clients(lambda: Connection(secure, context))))
        assert (is_open(kept), is_open(cut), clients.take_failures()) == (True, True, [])
        certificate.write_text("")
        is_checked[0] = False  # the new version gets no answer, and has to know the results
        upgrade(tmp_path)
        wait_until(lambda: not is_open(cut))
        assert (is_open(kept), clients.take_failures()) == (True, [])
        is_checked[0] = True


@pytest.mark.long
def test_old_workers_obey_close_connections(tmp_path):
    status = [200]
    with backend(0, host="127.0.0.1", answer=lambda head: (status[0] if b"/primary" in head else 200, b"")) as port:
        check = {"type": "http", "path": "/primary", "interval": "1s", "fall": 2, "closeConnections": True}
        place, backends = ("127.0.0.1", free_port()), [{"address": "127.0.0.1", "port": port}]
        balancer = {"type": "tcp", "port": place[1], "backends": backends, "healthCheck": check}
        with running(tmp_path, balancer), closing(Connection(place)) as kept:
            assert is_open(kept)
            upgrade(tmp_path)
            wait_until(lambda: request(tmp_path, "status")["listeners"][0]["connections"] == 1)
            assert is_open(kept)
            status[0] = 503
            wait_until(lambda: not is_open(kept))


@pytest.mark.long
def test_access_log_goes_to_the_standard_output(tmp_path):
    with backend(0, host="127.0.0.1") as port:
        place, backends = ("127.0.0.1", free_port()), [{"address": "127.0.0.1", "port": port}]
        balancer = {
            "type": "http",
            "port": place[1],
            "backends": backends,
            "http": {"accessLog": {"file": "/dev/stdout"}},
        }
        with running(tmp_path, balancer), closing(Connection(place)) as connection:
            assert is_open(connection)
            wait_until(lambda: '"GET /shop HTTP/1.1" 200' in (tmp_path / "out").read_text())
