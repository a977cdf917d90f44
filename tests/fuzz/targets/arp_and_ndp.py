"""An Ethernet frame with ARP or NDP, as the announcers read and answer it. The readers verify no checksum."""

from tests.fuzz.cases import Case, collect_bytes, make_seed
from tests.support.samples.arp_and_ndp import A4, A6, MAC, RIVAL

from kubevip_netfilter import frames

PARSERS = (frames,)
_MARK = frames.mark_of("instance", "group")
WORDS = [_MARK, MAC, A4.packed, A6.packed, bytes(16), b"\xfd\3" + _MARK + bytes(6), b"\1\1" + MAC, b"\2\1" + MAC]
_FRAMES = collect_bytes("libs.netfilter.test_frames")
_FRAMES += [it for address in (A4, A6) for it in frames.announcement(address, RIVAL, is_router=False, marks=[_MARK])]
SEEDS = [make_seed(it) for it in _FRAMES]


def check(case: Case) -> None:
    frame = case.data
    question = frames.read_question(frame)
    for claim in (frames.read_claim(frame), frames.read_reply(frame, frame[:6] if case.has(0) else MAC), question):
        if claim is not None:
            assert len(claim.hardware_address) == 6
            assert [len(it) for it in claim.marks] in ([], [frames.MARK_BYTES], [frames.MARK_BYTES] * 2)
    # kubevip answers only for its virtual IPs.
    if question is not None and not question.address.is_unspecified and not question.address.is_multicast:
        answer = frames.answer(question, MAC, is_router=case.has(1))
        assert frames.read_claim(answer) == frames.Claim(question.address, MAC, False)
