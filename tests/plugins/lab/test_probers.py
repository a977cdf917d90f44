"""Probers go on asking while nobody answers; otherwise an outage would seem longer than it was."""

from __future__ import annotations

import socket

import pytest

from kubevip_lab._programs import probes

INTERVAL = 0.01
PROBES = 50


class Nobody:
    """An asker that gets no answer, its records, and a clock that moves only while the prober waits."""

    def __init__(self):
        self.now = 0.0
        self.asked_at = []
        self.records = []

    def wait(self, seconds):
        self.now += seconds

    def select(self, read, write, errors, seconds):
        self.wait(seconds)
        return [], [], []

    def send_probe(self, number):
        self.asked_at.append(self.now)

    def read_answers(self, ahead):
        pass

    def add(self, *record):
        self.records.append(record)

    def flush(self, now):
        if len(self.asked_at) == PROBES:
            raise BrokenPipeError


def test_prober_asks_at_every_tick_without_answers(monkeypatch) -> None:
    nobody = Nobody()
    monkeypatch.setattr(probes, "monotonic", lambda: nobody.now)
    monkeypatch.setattr(probes, "select", nobody)
    with pytest.raises(BrokenPipeError):
        probes.run([(nobody, 1)], nobody, INTERVAL)
    assert nobody.asked_at == pytest.approx([INTERVAL * (1 + tick) for tick in range(PROBES)])
    assert nobody.records == []


@pytest.mark.timeout(30)
def test_http_prober_waits_for_no_handshake(monkeypatch) -> None:
    """A server whose queue is full drops the first packet of a connection."""
    monkeypatch.setattr(probes, "monotonic", lambda: 0.0)
    with socket.create_server(("127.0.0.1", 0), backlog=0) as server:
        sender_id = probes.HttpSender(*server.getsockname(), Nobody())
        try:
            for number in range(PROBES):
                sender_id.send_probe(number)
            assert sender_id._connecting
            assert len(sender_id._connecting) + len(sender_id._awaiting_reply) == PROBES
        finally:
            sender_id.epoll.close()
            for _, _, connection in (*sender_id._connecting.values(), *sender_id._awaiting_reply.values()):
                connection.close()
