"""Runs the announcer against a mock of the cloud's API."""

from contextlib import nullcontext
from ipaddress import ip_address

import httpx
import pytest
from anyio import sleep
from kubevip_floating import Floating

from kubevip import VirtualIP
from kubevip.testing import Wire, check_announcer


@pytest.mark.anyio
async def test_announcer_keeps_its_duties():
    target = "n2"
    writes = 0

    async def cloud(request):
        nonlocal target, writes
        await sleep(0.02)
        if request.method == "PUT":
            target = request.content.decode()
            writes += 1
        return httpx.Response(200, text=target)

    async def is_reachable():
        return target == "n1"

    async def take_away():
        nonlocal target
        target = "n2"

    async with httpx.AsyncClient(transport=httpx.MockTransport(cloud), base_url="https://cloud.example") as client:
        await check_announcer(
            lambda: nullcontext(Floating(client, "n1")),
            VirtualIP(name="web", address=ip_address("203.0.113.5"), group="web", is_routed=True),
            Wire(is_reachable=is_reachable, count_sent=lambda: writes, disturb=take_away),
            quiet_seconds=0.1,
        )
