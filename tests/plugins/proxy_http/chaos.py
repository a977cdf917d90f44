"""Clients and backends that act at random."""

from __future__ import annotations

import re
import socket
from contextlib import suppress
from random import Random

from tests.support.proxies.bench import Server, is_readable, reset
from tests.support.proxies.http_bench import HttpBench


class Peer:
    """A client, or a backend's side of a connection, and its received bytes."""

    def __init__(self, sock: socket.socket, name: int = 0) -> None:
        self.sock, self.name, self.received = sock, name, b""

    def read(self) -> bool:
        """Read the available bytes; return whether the connection goes on."""
        try:
            data = self.sock.recv(1 << 20)
        except BlockingIOError:
            return True
        except OSError:
            return False
        self.received += data
        return bool(data)


class Chaos:
    """Takes one random action after the other."""

    def __init__(self, bench: HttpBench, servers: list[Server], rng: Random) -> None:
        self.bench, self.servers, self.rng = bench, servers, rng
        self.clients: list[Peer] = []
        self.backends: list[Peer] = []
        self.count = 0

    def step(self) -> None:
        rng = self.rng
        for server in self.servers:
            while is_readable(server.listening):
                sock, _ = server.listening.accept()
                sock.setblocking(False)
                self.backends.append(Peer(sock))
        match rng.randrange(12):
            case 0 | 1 if len(self.clients) < 30:
                self.count += 1
                self.clients.append(Peer(self.bench.client(), self.count))
            case 2 | 3 | 4 if self.clients:
                self.request(rng.choice(self.clients))
            case 5 if self.clients:
                self.leave(self.clients.pop(rng.randrange(len(self.clients))))
            case 6 if self.backends and rng.random() < 0.3:
                self.leave(self.backends.pop(rng.randrange(len(self.backends))))
            case 7 if rng.random() < 0.2:
                self.bench.advance(rng.choice((0.5, 3.0, 70.0)))
            case _:
                for backend in [*self.backends]:
                    self.answer(backend)
        self.bench.loop.turn(0)
        for client in [*self.clients]:
            if not client.read():
                self.clients.remove(client)
                client.sock.close()
            assert set(re.findall(rb"<([0-9]+)>", client.received)) <= {b"%d" % client.name}, "another's response"
            client.received = client.received[-20:]  # a response that is cut in two is whole next time

    def request(self, client: Peer) -> None:
        """Send a request that bears the client's name, or the beginning of one."""
        body = bytes(self.rng.choice((0, 10, 200_000)))
        head = b"POST" if body else b"GET"
        message = head + b" /%d HTTP/1.1\r\nHost: x\r\nContent-Length: %d\r\n\r\n" % (client.name, len(body)) + body
        with suppress(OSError):
            client.sock.send(message if self.rng.random() < 0.9 else message[: self.rng.randrange(len(message))])

    def answer(self, backend: Peer) -> None:
        """Answer the received request: wholly, in part, or with nonsense."""
        if not backend.read():
            self.backends.remove(backend)
            backend.sock.close()
            return
        head, found, body = backend.received.partition(b"\r\n\r\n")
        if head.startswith(b"OPTIONS * "):  # the proxy's own probe
            return
        if not found or len(body) < int(head.lower().split(b"content-length: ")[1].split(b"\r\n")[0]):
            return
        backend.received = b""
        said = b"<%b>" % head.split(b" ")[1][1:]
        answer = self.rng.choice(
            (
                b"HTTP/1.1 200 OK\r\nContent-Length: %d\r\n\r\n%b" % (len(said), said),
                b"HTTP/1.1 200 OK\r\nTransfer-Encoding: chunked\r\n\r\n%x\r\n%b\r\n0\r\n\r\n" % (len(said), said),
                b"HTTP/1.1 200 OK\r\nContent-Length: 100\r\nConnection: close\r\n\r\n",
                b"nonsense\r\n\r\n",
            )
        )
        with suppress(OSError):
            backend.sock.send(answer)

    def leave(self, peer: Peer) -> None:
        match self.rng.randrange(3):
            case 0:
                reset(peer.sock)
            case 1:
                with suppress(OSError):
                    peer.sock.shutdown(socket.SHUT_WR)
                self.bench.loop.turn(0)
                peer.sock.close()
            case _:
                peer.sock.close()

    def end(self) -> None:
        for peer in (*self.clients, *self.backends):
            peer.sock.close()
