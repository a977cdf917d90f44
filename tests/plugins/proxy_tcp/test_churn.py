"""With 1,000 backends a change costs what it changes, and with many connections a close keeps no client waiting."""

from __future__ import annotations

import json
import os
import signal
import socket
from contextlib import ExitStack

import pytest
from anyio import create_task_group, current_time, fail_after
from attrs import evolve
from hypothesis import given
from hypothesis import strategies as st
from tests.plugins.proxy_tcp.whole_proxy import Reports, _is_served, _listener, _open, _pair, _pids
from tests.support.proxies.bench import PATIENCE_SECONDS, Server
from tests.support.proxies.tcp_bench import TcpBench

from kubevip import Backend, BackendCheck, Duration, Tenure
from kubevip_dataplane._backends.differences import encode_update
from kubevip_dataplane._control import serving
from kubevip_dataplane._control.workers.link import Link
from kubevip_dataplane._worker.listener import RESETS_PER_TURN
from kubevip_dataplane._worker.session import _Entry
from kubevip_proxy_tcp._config import TcpConfig

BACKENDS = tuple(Backend(address=f"127.9.{it // 250}.{it % 250 + 1}", port=9) for it in range(1000))
NEW = Backend(address="127.9.9.9", port=9)
NO_TRAFFIC = {"do": "health", "connections": 0, "waiting": 0, "down": {}, "problem": "", "accepted": 0}


def report_checks(served, found: dict[str, str]) -> None:
    (watch,) = served._setup.watch._watches.values()
    watch.handle_message(0, {"do": "checked", "found": found, "problem": ""})


def report_traffic(served, transferred: int) -> None:
    traffic = {str(it): [0, 1, 1] for it in BACKENDS} | {str(BACKENDS[7]): [0, 1, transferred]}
    served.handle_message(0, NO_TRAFFIC | {"connectErrors": 0, "traffic": traffic})


@pytest.mark.anyio
@pytest.mark.process
@pytest.mark.parametrize(
    ("change", "rows"),
    [
        (lambda served: report_checks(served, {str(BACKENDS[7]): "refused"}), 1),
        (lambda served: report_traffic(served, 2), 1),
        (lambda served: served.set_backends(BACKENDS[1:]), 0),
        (lambda served: served.set_backends((*BACKENDS, NEW)), 1),
        (lambda served: served.set_backends((evolve(BACKENDS[0], weight=0), *BACKENDS[1:])), 1),
    ],
    ids=["check", "traffic", "removed", "added", "drained"],
)
async def test_change_of_one_backend_costs_one_backend(monkeypatch, change, rows: int) -> None:
    sent, reports = [], Reports()
    listener = _listener(backends=BACKENDS, health_check=BackendCheck(type="tcp", interval=Duration(600)))
    async with _open(TcpConfig(workers=2)) as proxy:
        with monkeypatch.context() as patched:  # the workers get nothing, so only this test reports
            patched.setattr(Link, "send", lambda link, message, sockets=(): sent.append(json.dumps(message)))
            async with proxy.serve(listener, reports) as served:
                report_checks(served, {str(it): "" for it in BACKENDS})
                report_traffic(served, 1)
                before = reports.last.backends
                sent.clear()
                change(served)
                size, after = sum(map(len, sent)), reports.last.backends
                for index in range(2):
                    served.handle_message(index, {"do": "closed"})
    assert size < 1500
    assert after != before
    assert len({*map(id, after)} - {*map(id, before)}) == rows


STATES = st.lists(st.lists(st.tuples(st.sampled_from("abcde"), st.integers(0, 2)), max_size=6), max_size=6)


@given(STATES)
def test_worker_has_the_whole_list_after_any_updates(states) -> None:
    fields = {"host": "::1", "port": 1, "name": "", "isEncrypted": False, "illness": "", "isBackup": False}
    entry, before, targets = _Entry(None, "1"), {}, []
    for state in states:
        after = {key: fields | {"key": key, "weight": weight} for key, weight in state}
        if (update := encode_update(before, after)) is not None:
            targets = entry.read_targets(json.loads(json.dumps(update)))
        assert [(it.key, it.weight) for it in targets] == [(key, it["weight"]) for key, it in after.items()]
        before = after


def test_closing_listener_resets_some_connections_per_turn() -> None:
    server = Server()
    bench = TcpBench([server])
    clients = [bench.pair(server)[0] for _ in range(RESETS_PER_TURN + 20)]
    bench.listener.close(0.0)
    assert (bench.connections(), bench.is_closed) == (20, False)
    bench.until(lambda: bench.is_closed)
    assert {bench.end_of(it) for it in clients} == {"RST"}
    bench.close()


@pytest.mark.anyio
@pytest.mark.process
async def test_standby_listens_again_before_the_resets_are_done(monkeypatch) -> None:
    """The worker is stopped, as if it were busy with thousands of resets."""
    monkeypatch.setattr(serving, "COMMAND_SECONDS", 600.0)
    server = Server()
    listener = _listener(server)
    async with _open() as proxy, proxy.stand_by(listener, Reports()) as standby:
        with ExitStack() as stack:
            stack.callback(server.close)
            standby.listen(Tenure("api", 1, current_time() + 3600))
            standby.relay()
            old: socket.socket = stack.enter_context(_pair(listener, server)[0])
            (pid,) = _pids(proxy)
            os.kill(pid, signal.SIGSTOP)
            with fail_after(PATIENCE_SECONDS):
                async with create_task_group() as tg:
                    tg.start_soon(standby.close)
                    standby.stop_waiting()
            standby.listen(Tenure("api", 2, current_time() + 3600))
            standby.relay()
            os.kill(pid, signal.SIGCONT)
            _is_served(listener, server)
            with pytest.raises(ConnectionResetError):
                old.recv(1)
            assert _pids(proxy) == [pid]
