"""A frame from a DHCP server, as `Network._dispatch` reads it. pyroute2 decodes the message, and guides the fuzzer."""

from ipaddress import IPv4Address

import pyroute2.dhcp.dhcp4msg
import pyroute2.protocols
from tests.fuzz.cases import Case, make_seed
from tests.support.samples.dhcp import IDENTITY, make_answer

from kubevip import why_unusable
from kubevip_address_dhcp import _messages, _network
from kubevip_address_dhcp._messages import Kind, Request

PARSERS = (_messages, pyroute2.dhcp, pyroute2.dhcp.dhcp4msg, pyroute2.protocols)
_CODES = [code for code, _ in pyroute2.dhcp.dhcp4msg.dhcp4msg.options]
WORDS = [bytes([code, length]) + b"\1" * length for code in _CODES for length in (1, 4)]
_ANSWER = bytes(make_answer())
#: The fields `sname` and `file`. Usually the input leaves them out, because the fuzzer would waste its time on them.
_UNUSED = slice(86, 278)
SEEDS = [make_seed(_ANSWER[: _UNUSED.start] + _ANSWER[_UNUSED.stop :]), make_seed(_ANSWER, options=1)]


def check(case: Case) -> None:
    padding = b"" if case.has(0) else _ANSWER[_UNUSED]
    frame = (case.data[: _UNUSED.start] + padding + case.data[_UNUSED.start :])[: _network._MAX_FRAME_BYTES]
    xid = _messages.peek_xid(frame)
    try:
        reply = _messages.read_reply(frame)
    except ValueError:
        return
    assert reply.xid == xid
    request = Request(kind=Kind.DISCOVER if case.has(1) else Kind.REQUEST, identity=IDENTITY, address=reply.address)
    if reply.answers(request) and reply.kind is Kind.ACK:
        assert not why_unusable(reply.address)
        assert isinstance(reply.server, IPv4Address)
        assert 0 < reply.renewal_seconds < reply.lease_seconds
