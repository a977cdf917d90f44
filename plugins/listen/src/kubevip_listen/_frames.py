"""The code of `kubevip listen` that needs scapy: parses Ethernet frames, builds probes, and handles capture files.

`read_frame` reduces a frame to a `Claim` (an ARP or neighbour discovery message about an address) or a VRRP
`Advertisement`, so that the other modules need not know scapy.
"""

from __future__ import annotations

import logging
import os
from contextlib import contextmanager
from ipaddress import ip_address
from typing import TYPE_CHECKING, Any

import scapy.arch
import scapy.config
import scapy.error
import scapy.layers.inet6
import scapy.layers.l2
import scapy.layers.vrrp
import scapy.utils

from kubevip.errors import KubevipError
from kubevip_listen._segment import Advertisement, Claim

if TYPE_CHECKING:
    from collections.abc import Callable, Generator, Iterator
    from pathlib import Path

    from kubevip import IPAddress
    from kubevip_listen._segment import Verb

Frame = Any  # Any, here and below, because scapy creates its fields at run time
_arch: Any = scapy.arch
_conf: Any = scapy.config.conf
_l2: Any = scapy.layers.l2
_inet6: Any = scapy.layers.inet6
_vrrp: Any = scapy.layers.vrrp
_utils: Any = scapy.utils

_ARP_REPLY = 2
_ETHERNET = 1
_BROADCAST = "ff:ff:ff:ff:ff:ff"

logging.getLogger("scapy").setLevel(logging.ERROR)  # scapy warns about every unusual frame


def dissect(data: bytes, time: float) -> Frame:
    """Parse an Ethernet frame. `data` must contain at least the Ethernet header."""
    frame = _l2.Ether(data)
    frame.time = time
    return frame


def read_frame(frame: Frame) -> Claim | Advertisement | None:
    """Return the address claim or VRRP advertisement in a frame, or None for other or malformed frames."""
    time = float(frame.time)
    sender = frame.fields.get("src", "")
    sender = sender[:6].hex(":") if isinstance(sender, bytes) else sender  # bytes if captured on the interface "any"
    try:
        arp = frame.getlayer(_l2.ARP)
        if arp:
            if arp.op != _ARP_REPLY and arp.psrc != arp.pdst:
                return Claim(time=time, address=str(ip_address(arp.pdst)), hardware_address=sender, verb="asks")
            verb: Verb = "announces" if arp.psrc == arp.pdst or frame.fields.get("dst") == _BROADCAST else "answers"
            if isinstance(arp.hwsrc, str) and isinstance(arp.psrc, str) and len(arp.original) >= 28:
                return Claim(time=time, address=str(ip_address(arp.psrc)), hardware_address=arp.hwsrc, verb=verb)
        elif probe := frame.getlayer(_inet6.ICMPv6ND_NS):
            return Claim(time=time, address=probe.tgt, hardware_address=sender, verb="asks")
        elif (answer := frame.getlayer(_inet6.ICMPv6ND_NA)) and len(answer.original) >= 24:
            option = answer.getlayer(_inet6.ICMPv6NDOptDstLLAddr)
            verb = "answers" if answer.S else "announces"
            return Claim(time=time, address=answer.tgt, hardware_address=option.lladdr if option else sender, verb=verb)
        elif vrrp := frame.getlayer(_vrrp.VRRPv3) or frame.getlayer(_vrrp.VRRP):
            return _read_advertisement(vrrp, time, sender)
    except ValueError:  # an unexpected address type or length
        pass
    return None


def _read_advertisement(vrrp: Frame, time: float, sender: str) -> Advertisement | None:
    packet = vrrp.underlayer
    if vrrp.version not in (2, 3) or len(vrrp.addrlist) != vrrp.ipcount or len(vrrp.original) < 8:
        return None
    has_password = vrrp.version == 2 and vrrp.authtype
    return Advertisement(
        time=time,
        source=packet.src,
        hardware_address=sender,
        router_id=vrrp.vrid,
        version=vrrp.version,
        interval_seconds=vrrp.adv if vrrp.version == 2 else vrrp.adv / 100,
        priority=vrrp.priority,
        addresses=tuple(vrrp.addrlist),
        is_unicast=not ip_address(packet.dst).is_multicast,
        password=vrrp.auth1.to_bytes(4) + vrrp.auth2.to_bytes(4) if has_password else b"",
    )


def find_device(address: IPAddress | None) -> str:
    """Return the interface that routes to `address`, or that of the default route if `address` is None."""
    if address is not None:
        routes = _conf.route if address.version == 4 else _conf.route6
        neighbour = type(address)(int(address) ^ 1)  # on its holder, the address itself is routed via "lo"
        return str(routes.route(str(neighbour), verbose=0)[0])
    return str(_conf.iface)


def make_probe(device: str, hardware_address: str, address: IPAddress) -> bytes:
    """Return an ARP request or neighbour solicitation for `address`.

    The source is an address of the interface, because a probe from the unspecified address would look like another host
    that is about to claim the address (RFC 5227 2.1.1).

    :raises KubevipError: the interface has no usable source address.
    """
    if address.version == 4:
        source = _arch.get_if_addr(device)
        frame = _l2.Ether(src=hardware_address, dst=_BROADCAST)
        frame /= _l2.ARP(hwsrc=hardware_address, psrc=source, pdst=str(address))
    else:
        own = sorted((it for it, _, name in _arch.in6_getifaddr() if name == device), reverse=True)  # fe80:: first
        source = next(iter(own), "::")
        tail = address.packed[-3:]
        group = ip_address(ip_address("ff02::1:ff00:0").packed[:-3] + tail)  # RFC 4291 2.7.1
        frame = _l2.Ether(src=hardware_address, dst=f"33:33:ff:{tail.hex(':')}") / _inet6.IPv6(
            src=source, dst=str(group)
        )
        frame /= _inet6.ICMPv6ND_NS(tgt=str(address)) / _inet6.ICMPv6NDOptSrcLLAddr(lladdr=hardware_address)
    if ip_address(source).is_unspecified or ip_address(source) == address:
        raise KubevipError(f"{device} has no other IPv{address.version} address, from which to ask for {address}")
    return bytes(frame)


def read_capture(path: Path) -> Iterator[Frame]:
    """Yield the frames of a capture file.

    :raises KubevipError: the file is unreadable, or is not a capture file.
    """
    try:
        with path.open("rb") as file:
            yield from _utils.PcapReader(file)
    except (scapy.error.Scapy_Exception, EOFError) as error:
        raise KubevipError(f"{path} is not a capture file (pcap, pcapng)") from error
    except OSError as error:
        raise KubevipError(f"{path}: {error.strerror or error}") from error


@contextmanager
def writing_capture(path: Path) -> Generator[Callable[[Frame], None]]:
    """Yield a function that saves a frame. A new file gets mode 0600, because VRRP frames contain passwords.

    :raises KubevipError: the file cannot be written.
    """
    try:
        with open(path, "wb", opener=lambda name, flags: os.open(name, flags, 0o600)) as file:
            writer = _utils.PcapWriter(file, linktype=_ETHERNET, sync=True)
            writer.write_header(None)
            yield writer.write
    except BrokenPipeError:  # from standard output, not from the capture file
        raise
    except OSError as error:
        raise KubevipError(f"{path}: {error.strerror}") from error
