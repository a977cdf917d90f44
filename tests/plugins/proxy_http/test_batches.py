"""New requests are forwarded at the end of their batch of events, so a command may come first."""

from tests.support.proxies.bench import Server, is_readable
from tests.support.proxies.http_bench import GET, OK

from kubevip_proxy_http._config import Route

END = b"\r\n\r\n"


def connect(bench, server):
    """Return a client that has had a response, and the idle connection that has carried it."""
    client = bench.client()
    client.send(GET)
    bench.receive(taken := bench.taken(server), END)
    taken.send(OK)
    bench.receive(client, b"ok")
    bench.settle()
    return client, taken


def send_before(bench, client, command):
    """Run one iteration of the loop, whose batch has a request and a command of the control process."""
    client.send(GET)
    bench.loop.call_first(command)
    bench.loop.turn(10)


def test_request_is_forwarded_at_the_end_of_its_batch(make_bench):
    bench = make_bench([server := Server()])
    client, taken = connect(bench, server)
    arrived = []
    send_before(bench, client, lambda: arrived.append(is_readable(taken)))
    assert arrived == [False]
    taken.settimeout(10)
    assert taken.recv(1000).startswith(b"GET ")


def test_request_is_dropped_when_its_listener_closes(make_bench):
    bench = make_bench([server := Server()])
    client, _ = connect(bench, server)
    send_before(bench, client, lambda: bench.listener.close(0.0))
    assert bench.end_of(client) == "RST"
    assert bench.is_quiet(server.listening)


def test_request_survives_an_edit_of_its_route(make_bench):
    old = Server()
    bench = make_bench([old], routes=(Route(backends=(old.target().key,)),))
    new = bench.server()
    client, taken = connect(bench, old)

    def replace_backend():
        bench.listener.edit(bench.wire({"routes": (Route(backends=(new.target().key,)),)}))
        bench.listener.set_backends([new.target()], 10.0)

    send_before(bench, client, replace_backend)
    assert bench.is_quiet(client)
    bench.receive(taken, END)
    taken.send(OK)
    assert bench.receive(client, b"ok") == OK
