"""An idle connection may lead to a backend that has lost power, or that is just closing the connection."""

import ctypes
import socket
import struct
import time
from pathlib import Path

import pytest
from tests.support.proxies.bench import Server, reset
from tests.support.proxies.http_bench import GET, OK
from tests.support.waiting import wait_until

from kubevip_dataplane.options import BackendLimit
from kubevip_proxy_http._config import Route

END = b"\r\n\r\n"
POST = b"POST" + GET[3:]
PUT = b"PUT" + GET[3:]
DELETE = b"DELETE" + GET[3:]
WRITES = pytest.mark.parametrize("write", [POST, PUT, DELETE], ids=["POST", "PUT", "DELETE"])
SO_ATTACH_FILTER = 26
SO_DETACH_FILTER = 27
BPF_RET = 6
BPF_LD_LEN = 0x80
BPF_JGE = 0x35


def cut_off(sock, min_bytes=0):
    """Let the kernel drop every packet for `sock` that has at least `min_bytes`, without acknowledging it."""
    steps = [(BPF_LD_LEN, 0, 0, 0), (BPF_JGE, 0, 1, min_bytes), (BPF_RET, 0, 0, 0), (BPF_RET, 0, 0, min_bytes)]
    program = ctypes.create_string_buffer(b"".join(struct.pack("HBBI", *it) for it in steps))
    try:
        sock.setsockopt(socket.SOL_SOCKET, SO_ATTACH_FILTER, struct.pack("HP", len(steps), ctypes.addressof(program)))
    except PermissionError:
        pytest.skip("this kernel lets only root filter a TCP socket; use sudo")


def send(bench, request, client=None):
    client = client or bench.client()
    client.send(request)
    bench.settle()
    return client


def respond(bench, taken, client):
    bench.receive(taken, END)
    taken.send(OK)
    bench.receive(client, b"\r\n\r\nok")


def leave_idle(bench, *servers):
    """Return a client that has had a response, and an idle connection for each entry of `servers`."""
    pairs = [(send(bench, GET), bench.taken(server)) for server in servers]
    for client, taken in pairs:
        respond(bench, taken, client)
    return client, *(taken for _, taken in pairs)


@WRITES
def test_first_write_replaces_an_idle_connection(make_bench, write):
    bench = make_bench([server := Server()])
    _, idle = leave_idle(bench, server)
    client = send(bench, write)
    assert bench.end_of(idle) == "FIN"
    respond(bench, taken := bench.taken(server), client)
    respond(bench, taken, send(bench, write, client))


@pytest.mark.parametrize("options", [{"reuse_connections": True}, {"routes": (Route(reuse_connections=True),)}])
@WRITES
def test_first_write_reuses_a_connection_when_asked_to(make_bench, options, write):
    bench = make_bench([server := Server()], **options)
    _, idle = leave_idle(bench, server)
    respond(bench, idle, send(bench, write))


def test_queued_post_sends_its_body_on_a_reused_connection(make_bench):
    bench = make_bench([server := Server()], backend_limit=BackendLimit(connections=1))
    client, taken = leave_idle(bench, server)
    send(bench, GET)
    body = b"x" * 10_000 + b"end"
    send(bench, POST[:-2] + b"Content-Length: 10003" + END + body, client)
    bench.receive(taken, END)
    taken.send(OK)
    assert bench.receive(taken, b"end").endswith(END + body)


def test_refused_post_sends_its_body_to_the_next_backend(make_bench):
    bench = make_bench([server := Server(), stopped := Server()])
    stopped.stop()
    client, taken = leave_idle(bench, server)
    body = b"x" * 10_000 + b"end"
    send(bench, POST[:-2] + b"Content-Length: 10003" + END + body, client)
    assert bench.receive(taken, b"end").endswith(END + body)
    assert bench.listener.health()["connectErrors"] == 1


def test_post_avoids_a_connection_whose_fin_is_unread(make_bench):
    bench = make_bench([server := Server()])
    client, idle = leave_idle(bench, server)
    bench.settle()
    client.send(POST)
    idle.close()
    assert bench.is_quiet(client)
    respond(bench, bench.taken(server), client)


@pytest.mark.parametrize("is_new", [True, False])
def test_unacknowledged_get_goes_to_another_backend(make_bench, is_new):
    bench = make_bench(servers := [Server(), Server()])
    client, dead, alive = leave_idle(bench, *servers)
    bench.advance(5)
    cut_off(dead)
    client = send(bench, GET, None if is_new else client)
    bench.advance(0.8)
    assert bench.is_quiet(alive)
    bench.advance(0.3)
    assert not bench.is_quiet(alive)
    respond(bench, alive, client)


@pytest.mark.parametrize("write", [PUT, DELETE])
@pytest.mark.parametrize("close", [socket.socket.close, reset])
def test_idempotent_write_is_sent_again_after_a_close(make_bench, write, close):
    bench = make_bench([server := Server()])
    client, idle = leave_idle(bench, server)
    send(bench, write, client)
    bench.receive(idle, END)
    close(idle)
    respond(bench, bench.taken(server), client)


@pytest.mark.process
def test_put_is_not_sent_again_when_keepalive_gives_up(make_bench):
    bench = make_bench(servers := [Server(), Server()], keepalive=1.0)
    client = send(bench, PUT)
    bench.receive(paused := bench.taken(servers[0]), END)
    cut_off(paused)
    wait_until(lambda: bench.is_quiet(client) and bench.is_quiet(servers[1].listening), False)
    assert bench.is_quiet(servers[1].listening)
    assert bench.receive(client, b"\n").startswith(b"HTTP/1.1 502 ")


@WRITES
def test_unacknowledged_write_is_not_sent_again(make_bench, write):
    bench = make_bench(servers := [Server(), Server()])
    client, spare, _, dead, alive = leave_idle(bench, *servers, *servers)
    cut_off(dead)
    send(bench, write, client)
    bench.advance(2)
    assert all(map(bench.is_quiet, (client, alive, *(it.listening for it in servers))))
    assert not bench.is_quiet(spare)


@pytest.mark.parametrize("is_new", [True, False])
def test_request_waits_for_the_last_backend(make_bench, is_new):
    bench = make_bench([server := Server()])
    client, spare, dead = leave_idle(bench, server, server)
    cut_off(dead)
    client = send(bench, GET, None if is_new else client)
    bench.advance(2)
    assert all(map(bench.is_quiet, (client, spare, server.listening)))


def test_sticky_client_waits_longer_before_it_moves(make_bench):
    bench = make_bench(servers := [Server(), Server()], cookie_affinity="id")
    client, dead, alive = leave_idle(bench, *servers)
    cut_off(dead)
    send(bench, GET, client)
    bench.advance(3.8)
    assert bench.is_quiet(alive)
    bench.advance(0.3)
    assert not bench.is_quiet(alive)


def test_get_finds_the_healthy_backend_among_failed_ones(make_bench):
    bench = make_bench(servers := [Server(), Server(), Server()])
    client, dead, _, alive = leave_idle(bench, *servers)
    cut_off(dead)
    send(bench, GET, client)
    servers[1].stop()
    bench.listener.failed(bench.listener.backends._targets[1], "refused", is_silent=False)
    bench.advance(3)
    assert not bench.is_quiet(alive)


def test_slow_backend_keeps_its_request(make_bench):
    bench = make_bench(servers := [Server(), Server()])
    _, slow, other = leave_idle(bench, *servers)
    client = send(bench, GET)
    bench.receive(slow, END)
    slow.setsockopt(socket.IPPROTO_TCP, socket.TCP_QUICKACK, 1)  # a delayed ACK would need real time
    bench.advance(30)
    assert bench.is_quiet(other)
    slow.send(OK)
    assert bench.receive(client, b"ok") == OK


def read_sender(ends):
    """Return the queued bytes and the retransmissions of the proxy's end of a connection; zeros if it is gone."""
    ports = [f"{it[1]:04X}" for it in ends]
    for row in map(str.split, Path("/proc/net/tcp").read_text().splitlines()):
        if [it[-4:] for it in row[1:3]] == ports:
            return int(row[4][:8], 16), int(row[6], 16)
    return 0, 0


def send_to_dead_backend(make_bench):
    bench = make_bench([server := Server()], response_timeout=2.0)
    client, dead = leave_idle(bench, server)
    cut_off(dead)
    return bench, send(bench, PUT, client), (dead.getpeername(), dead.getsockname())


@pytest.mark.process
@pytest.mark.parametrize("close", [None, socket.socket.close, reset], ids=["504", "FIN", "RST"])
def test_abandoned_write_is_not_retransmitted(make_bench, close):
    bench, client, ends = send_to_dead_backend(make_bench)
    wait_until(lambda: read_sender(ends)[1] >= 2)
    if close:
        close(client)
    else:
        bench.advance(4)
    bench.settle()
    assert read_sender(ends) == (0, 0)


@pytest.mark.process
def test_write_that_arrives_with_its_fin_is_abandoned(make_bench):
    bench = make_bench([server := Server()])
    client, dead = leave_idle(bench, server)
    ends = (dead.getpeername(), dead.getsockname())
    cut_off(dead)
    client.send(PUT)
    client.close()
    bench.settle()
    wait_until(lambda: read_sender(ends)[1] >= 2)
    bench.advance(0.3)
    assert read_sender(ends) == (0, 0)


@pytest.mark.process
def test_write_that_is_abandoned_at_once_expires(make_bench):
    bench, client, ends = send_to_dead_backend(make_bench)
    reset(client)
    bench.settle()
    wait_until(lambda: read_sender(ends), (0, 0), seconds=10)


@pytest.mark.process
def test_abandoned_write_survives_a_lost_packet(make_bench):
    bench = make_bench([server := Server()], connect_timeout=30.0)
    client, lossy = leave_idle(bench, server)
    cut_off(lossy)
    reset(send(bench, PUT, client))
    bench.settle()
    lossy.setsockopt(socket.SOL_SOCKET, SO_DETACH_FILTER, 0)
    lossy.settimeout(10)
    assert lossy.recv(1000).startswith(b"PUT ")


@pytest.mark.process
@pytest.mark.parametrize(("write", "is_reused"), [(POST, False), (PUT, False), (POST, True)])
def test_abandoned_write_reaches_a_backend_that_drops_packets(make_bench, write, is_reused):
    bench = make_bench([server := Server()])
    if is_reused:
        client, busy = leave_idle(bench, server)
        cut_off(busy)
        send(bench, write, client)
    else:  # like a full accept queue, which drops the request after the handshake
        cut_off(server.listening, min_bytes=64)
        client = send(bench, write)
        busy = bench.taken(server)
    wait_until(lambda: read_sender((busy.getpeername(), busy.getsockname()))[1] >= 2)
    reset(client)
    bench.settle()
    busy.setsockopt(socket.SOL_SOCKET, SO_DETACH_FILTER, 0)
    busy.settimeout(10)
    assert busy.recv(1000).startswith(write[:4])


@pytest.mark.process
def test_abandoned_write_reaches_a_backend_that_reads_late(make_bench):
    bench = make_bench([server := Server()])
    server.listening.setsockopt(socket.SOL_SOCKET, socket.SO_RCVBUF, 2048)
    body = b"x" * 10_000
    client, busy = leave_idle(bench, server)
    send(bench, PUT[:-2] + b"Content-Length: 10000" + END + body, client)
    reset(client)
    bench.settle()
    time.sleep(2)  # noqa: TID251 -- the kernel has no virtual time
    busy.settimeout(10)
    assert b"".join(iter(lambda: busy.recv(10_000), b"")).endswith(body)
