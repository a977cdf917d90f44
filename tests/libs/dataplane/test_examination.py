"""The findings of `kubevip doctor` about the ports of load balancers."""

from __future__ import annotations

import socket

import pytest

from kubevip import LoadBalancer, Machine, Outlook
from kubevip.testing import free_port
from kubevip_dataplane.examination import examine

pytestmark = pytest.mark.anyio


async def test_doctor_names_the_program_that_has_a_port() -> None:
    free = free_port("127.0.0.1")
    with socket.create_server(("127.0.0.1", 0)) as taken:
        port = taken.getsockname()[1]
        balancers = tuple(
            LoadBalancer(name=name, protocol="tcp", proxy="tcp", port=number)
            for name, number in (("web", port), ("api", free))
        )
        outlook = Outlook(node_name="n1", instance="test", machine=Machine(), load_balancers=balancers)
        bad, good = await examine(outlook)
    assert bad.fact.startswith(f"port {port} of load balancer 'web' is taken: ")
    assert good.fact == f"no other program uses port {free}"
