from __future__ import annotations

import errno
import socket
import struct
from collections import deque

import pytest

from kubevip_netfilter import devices, netlink, nftables
from kubevip_netfilter.devices import NEWADDR
from kubevip_netfilter.netlink_socket import NetlinkSocket
from kubevip_netfilter.nftables_socket import NftablesSocket

ADDRESS = struct.pack("=BBBBi", socket.AF_INET, 24, 0, 0, 4) + netlink.attribute(2, bytes((192, 0, 2, 1)))
INTERRUPTED = netlink.INTERRUPTED


def answer(kind: int, sequence: int, body: bytes, flags: int = 0) -> bytes:
    return netlink.message(kind, 0x2 | flags, sequence, body)


class Kernel(NetlinkSocket):
    """A socket at whose other end a script answers."""

    def __init__(self, *answers: bytes) -> None:
        super().__init__(devices.NETLINK_ROUTE)
        self.asked: list[bytes] = []
        self._answers = deque(answers)

    def send(self, data: bytes) -> None:
        self.asked.append(data)

    def recv(self, size: int) -> bytes:
        return self._answers.popleft()


def read(monkeypatch: pytest.MonkeyPatch, kernel: Kernel) -> list[str]:
    monkeypatch.setattr(devices, "NetlinkSocket", lambda _: kernel)
    return [str(entry.address) for entry in devices.read_devices()[1]]


def done(sequence: int) -> bytes:
    return answer(netlink.DONE, sequence, bytes(4))


def test_list_is_read_again_when_it_changed_meanwhile(monkeypatch: pytest.MonkeyPatch) -> None:
    other = ADDRESS[:-1] + bytes((9,))
    kernel = Kernel(
        done(1),  # no links
        answer(NEWADDR, 2, ADDRESS, INTERRUPTED) + done(2),
        answer(NEWADDR, 3, ADDRESS),
        answer(NEWADDR, 3, other) + done(3),
    )
    assert read(monkeypatch, kernel) == ["192.0.2.1", "192.0.2.9"]
    assert len(kernel.asked) == 3


def test_list_that_keeps_changing_is_taken_as_it_was_last(monkeypatch: pytest.MonkeyPatch) -> None:
    kernel = Kernel(done(1), *(answer(NEWADDR, tried, ADDRESS, INTERRUPTED) + done(tried) for tried in range(2, 7)))
    assert read(monkeypatch, kernel) == ["192.0.2.1"]


@pytest.mark.parametrize("kind", [netlink.ERROR, netlink.DONE])
def test_refusal_raises_an_error_with_its_number(monkeypatch: pytest.MonkeyPatch, kind: int) -> None:
    with pytest.raises(PermissionError) as refused:
        read(monkeypatch, Kernel(answer(kind, 1, struct.pack("=i", -errno.EPERM))))
    assert refused.value.errno == errno.EPERM


def test_answer_that_is_no_message_raises_an_error(monkeypatch: pytest.MonkeyPatch) -> None:
    with pytest.raises(OSError, match="Bad message"):
        read(monkeypatch, Kernel(b"?"))


def test_socket_returns_the_error_of_each_change() -> None:
    def acknowledgement(sequence: int, error: int) -> bytes:
        return answer(netlink.ERROR, sequence, struct.pack("=i", -error))

    change = netlink.message(NEWADDR, netlink.REQUEST, 0, ADDRESS)
    with Kernel(acknowledgement(1, errno.EEXIST), acknowledgement(3, 0), acknowledgement(4, errno.EPERM)) as kernel:
        assert kernel.apply([change] * 4, at_once=3) == [errno.EEXIST, 0, 0, errno.EPERM]
    assert len(kernel.asked) == 2


class AgreeingKernel(NftablesSocket):
    """A socket at whose other end each message that asks for an acknowledgement gets one."""

    def send(self, data: bytes) -> None:
        asking = (it for it in netlink.messages(bytes(data)) if it.flags & netlink.ACK)
        self._answers = b"".join(answer(netlink.ERROR, it.sequence, bytes(4)) for it in asking)

    def recv(self, size: int) -> bytes:
        return self._answers


def test_socket_goes_on_after_the_last_sequence_number() -> None:
    """The fence's renewals can use up 32 bits within a year."""
    request = netlink.message(NEWADDR, netlink.REQUEST | netlink.ACK, 0, ADDRESS)
    with AgreeingKernel() as kernel:
        kernel._sequence = 2**32 - 2
        kernel.commit(nftables.remove_table(nftables.INET, "t"))
        assert kernel.commits == 1
        kernel._sequence = 2**32 - 2
        assert kernel.apply([request] * 3) == [0, 0, 0]
        kernel._sequence = 2**32 - 1
        assert list(kernel.ask(request)) == []
