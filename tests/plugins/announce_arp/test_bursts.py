"""Frames that wait for their turn."""

from ipaddress import ip_address

import pytest

from kubevip import VirtualIP
from kubevip.testing import make_tenure
from kubevip_announce_arp._arp.bursts import Announcement, Bursts


@pytest.mark.anyio
async def test_burst_ends_for_a_tenure_that_is_silenced():
    bursts, tenure, sent = Bursts(lambda waiting: True), make_tenure(), []

    class Segment:
        def delay(self, count):
            return 0.0

        def send(self, address, frame):
            sent.append(frame)
            bursts.silenced.add(tenure)

    vip = VirtualIP(name="vip", address=ip_address("192.0.2.75"), group="check")
    await bursts.send([Announcement(vip, tenure, Segment(), (b"first", b"second"))])
    assert sent == [b"first"]
