"""Checks the sender of each message, and passes the message to the part of a member that it is for."""

from __future__ import annotations

import math
from typing import assert_never

from attrs import evolve

from kubevip_election_raft._consensus.self_organizing import SelfOrganizing
from kubevip_election_raft._consensus.state.introductions import Met
from kubevip_election_raft._consensus.values.entries import Place, Placed, Process
from kubevip_election_raft._consensus.values.messages import (
    AppendEntries,
    AppendResponse,
    Goodbye,
    InstallSnapshot,
    Introduction,
    MembersRequest,
    MembersResponse,
    Message,
    MoveRequest,
    MoveResponse,
    Offers,
    OffersResponse,
    PreVoteRequest,
    PreVoteResponse,
    PromiseRequest,
    PromiseResponse,
    Release,
    TimeoutNow,
    VoteRequest,
    VoteResponse,
)

#: Nobody can have missed so many terms: at one a millisecond they take a month and a half.
MOST_TERMS_AHEAD = 2**32


class Receiver(SelfOrganizing):
    """A member that answers its peers."""

    def move(self, group: str, to: str, now: float) -> str:
        """Place `group` on the member `to`; return why not, or "" when it is decided.

        The messages to send come with the next Ready.
        """
        if self._leader is None or self._placer is None:
            return f"{self.process.name} does not lead" + (f"; {self._leader_name} does" if self._leader_name else "")
        if to not in self.members and to not in self.guests:
            return f"{to} is not a member (members: {', '.join((*self.members, *self.guests))})"
        if to in self._witnesses:
            return f"{to} is a witness: it votes, but never holds an address"
        stands = self._stands(now)
        if to not in stands:
            return f"{to} does not answer; it {self._last_heard(to, now)}"
        refusal = self._placer.refusal(group, to, stands)
        if not refusal and ((wanted := self._placer.wanted.get(group)) is None or wanted.process != stands[to].process):
            self._propose(Place(placed=(Placed(group=group, process=stands[to].process, why="moved"),)), now)
            self._beat(self._leader, now)
        return refusal

    def decide(self, request: MoveRequest | MembersRequest, now: float) -> MoveResponse | MembersResponse:
        """Answer a request to the leader; if this member leads no more, the sender may ask again soon.

        The messages to send come with the next Ready.
        """
        if isinstance(request, MembersRequest):
            answer = self.change_members(request.member, is_removal=request.is_removal, now=now)
            return evolve(answer, request=request.request)
        wait_seconds = self.timing.ask_seconds if self._leader is None else 0.0
        refusal = self.move(request.group, request.to, now)
        return MoveResponse(request=request.request, refusal=refusal, wait_seconds=wait_seconds)

    # Messages

    def _handle(self, sender: Process, message: Message, now: float) -> None:
        peer = self.peers.get(sender.name)
        if peer is None and isinstance(message, AppendEntries | InstallSnapshot) and self._may_lead(sender, message):
            self._on_append(sender, message, now)
        if peer is None or not self._is_known(sender) or self._voter.promises.is_dead(sender):
            return
        if isinstance(message, Goodbye):
            self._on_goodbye(sender, now)
            return
        if peer.process is not None and sender.incarnation < peer.process.incarnation:
            return  # of a run that is over
        if getattr(message, "term", 0) > self.term + MOST_TERMS_AHEAD:
            return  # the sender is broken; there would be no term left for anybody
        if peer.record_contact(sender, now):  # it was restarted
            self._rests_until = -math.inf
            if self._placer is not None and self._placer.held[sender.name] > 0:
                self._place_and_tell(now)
        if self._is_back(sender):
            self._rests_until = -math.inf
        match message:  # those of a heartbeat first
            case AppendEntries() | InstallSnapshot():
                self._on_append(sender, message, now)
            case AppendResponse():
                self._on_append_response(sender, message, now)
            case PromiseRequest():
                self._on_promise_request(sender, message, now)
            case PromiseResponse():
                asked_at = self._holder.answer(sender.name, message, now)
                if asked_at is not None and self._leader is None:
                    peer.round_trip_seconds = now - asked_at
            case Introduction():
                self._meet(Met(process=sender, introduction=message, source="", at=now), now)
            case Release():
                self._on_release(sender, message, now)
            case PreVoteRequest():
                self._on_pre_vote(sender, message, now)
            case VoteRequest():
                self._on_vote(sender, message, now)
            case PreVoteResponse() | VoteResponse():
                self._on_answer(sender, message, now)
            case TimeoutNow():
                self._on_timeout_now(sender, message, now)
            case Offers():
                self._on_offers(sender, message, now)
            case MoveRequest() | MembersRequest():
                self._send_early((sender.name,), self.decide(message, now))
            case OffersResponse() | MoveResponse() | MembersResponse():
                pass  # for the caller, who asked
            case _:
                assert_never(message)

    def _may_lead(self, sender: Process, message: AppendEntries | InstallSnapshot) -> bool:
        """Return whether somebody leads whom only the newest list leaves out, which is not agreed on (4.1)."""
        agreed = [it for it in self._agreed.members or self._seeds if it.name == sender.name]
        is_agreed = any(it.birth in (0, sender.birth) and self.introductions.is_proven(it) for it in agreed)
        is_alive = not self._voter.promises.is_dead(sender)
        return is_agreed and is_alive and self.term <= message.term <= self.term + MOST_TERMS_AHEAD

    def _meet(self, met: Met, now: float) -> None:
        self.introductions.record_introduction(met)
        if self._leader is not None:
            self._leader.ask_again(met.process.name)
        self._handle_introduction(met, now)

    def _on_promise_request(self, sender: Process, request: PromiseRequest, now: float) -> None:
        peer, response = self.peers[sender.name], self._voter.promise(sender, request, self._agreed.placements, now)
        peer.promise_seconds = request.seconds
        peer.promised = None if response is None or response.refused else request.claims
        if response is not None:
            self._give_promise(sender, response, request.seconds, now)

    def _on_release(self, sender: Process, message: Release, now: float) -> None:
        self._holder.note_let_go([claim.group for claim in message.claims], now)
        self._answer(self._voter.release(sender, message.claims, self._agreed.placements, now), now)

    def _on_goodbye(self, sender: Process, now: float) -> None:
        """The process `sender` is dead, and its keeper has taken down all that it held."""
        peer = self.peers[sender.name]
        is_newest = peer.process is None or sender.incarnation >= peer.process.incarnation
        if is_newest:
            peer.record_contact(sender, now)
        self._answer(self._voter.promises.end_promises_to(sender, self._agreed.placements, now), now)
        if self._leader is not None:
            self._place_and_tell(now)
        elif is_newest and sender.name == self._leader_name:
            self._succeed_leader(self._election_timer.first_successor, now)

    def _is_back(self, sender: Process) -> bool:
        """Return whether this leader took `sender` for gone."""
        return self._placer is not None and sender.name in self._placer.gone

    def _last_heard(self, name: str, now: float) -> str:
        heard_at = self.peers[name].heard_at
        return "was never heard" if heard_at == -math.inf else f"was last heard {now - heard_at:.1f} s ago"
