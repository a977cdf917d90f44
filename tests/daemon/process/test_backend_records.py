"""The records of load balancers without backends."""

from ipaddress import ip_address

import pytest
from anyio import create_task_group, sleep

from kubevip import Backend, BackendHealth, ListenerHealth
from kubevip._contract.snapshot import ListenerStatus
from kubevip._runtime.status_store import Rows
from kubevip_daemon._process.events.backends import watch_backends

pytestmark = [pytest.mark.anyio, pytest.mark.virtual_time]


async def test_balancers_without_backends_share_two_records():
    listeners = Rows()
    messages = []

    def set_backends(*are_up, is_listening=True):
        backend = Backend(address=ip_address("192.0.2.1"), port=80)
        health = ListenerHealth(backends=tuple(BackendHealth(backend=backend, is_up=is_up) for is_up in are_up))
        for name in (f"lb{number:03}" for number in range(1000)):
            status = ListenerStatus(name=name, on="*:80", proxy="tcp", is_listening=is_listening, health=health)
            listeners[name, "*:80"] = status

    async with create_task_group() as tg:
        tg.start_soon(watch_backends, listeners, lambda kind, message: messages.append(message))
        set_backends(False, is_listening=False)  # a standby has no clients
        await sleep(5.2)
        for are_up in ((), (True, False), (False, False), (False,), (False, True)):
            set_backends(*are_up)
            await sleep(15)
        tg.cancel_scope.cancel()
    names = "load balancers lb000, lb001, lb002 and 997 more"
    assert messages == [f"{names}: no backend is up", f"{names}: a backend is up again, after 30 s"]
