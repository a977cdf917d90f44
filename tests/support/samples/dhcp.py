"""Sample answers of a DHCP server."""

from ipaddress import IPv4Address

from kubevip_address_dhcp._lease import Identity
from kubevip_address_dhcp._messages import Kind, Request, build_request

IDENTITY = Identity(hardware_address="02:00:00:00:00:01", host_name="web")
FIRST, SECOND = "192.168.0.50", "192.168.0.51"


def make_answer():
    frame = bytearray(build_request(Request(kind=Kind.DISCOVER, identity=IDENTITY), 7, bytes(6)))
    frame[42], frame[58:62] = 2, IPv4Address(FIRST).packed
    frame[282:] = bytes([53, 1, 5, 54, 4, 192, 168, 0, 1, 51, 4, 255, 255, 255, 255, 255])
    return frame
