"""The first exchange on a connection between raft members: one side sends `Hello`, and the other answers `Welcome`.

The transport calls `Greeting` to check the other side's name, cluster, disk id and epoch. The *disk id* changes when a
machine is reinstalled. Both messages carry an *introduction*, the list of members that the sender knows.
"""

from __future__ import annotations

from collections.abc import Mapping

from attrs import frozen

from kubevip_election_raft._consensus.values.epoch import count_of
from kubevip_election_raft._consensus.values.messages import Introduction
from kubevip_election_raft._wire.codec import Frame, Hello, Welcome
from kubevip_election_raft._wire.handler import TransportHandler
from kubevip_election_raft._wire.identity import Identity
from kubevip_election_raft._wire.link import Link

#: The receiver's name in a `Hello` whose sender knows no member, and only asks which cluster this is.
ANYBODY = ""


def is_request(frame: Frame) -> bool:
    """Return whether the first frame of a connection only asks which cluster this is."""
    return isinstance(frame.message, Hello) and frame.message.to == ANYBODY


@frozen
class _Rejection:
    """The reason to refuse a connection. Only `text` is sent to the other side, in `Welcome.refusal`."""

    text: str


class _NotAMember(_Rejection):
    """The sender is refused only because it is not a member. It may be asking to join."""


class Greeting:
    """Creates the `Hello` and `Welcome` messages of one member, and validates those of other machines."""

    def __init__(self, identity: Identity, handler: TransportHandler) -> None:
        self._identity = identity
        self._handler = handler

    # Outgoing

    def hello(self, to: str) -> Hello:
        """Return the first message to the peer `to`."""
        identity = self._identity
        return Hello(
            to=to, newest=identity.versions[-1], software=identity.software, introduction=self._handler.introduce_to(to)
        )

    def check_welcome(self, frame: Frame, link: Link) -> str:
        """Check the answer of a peer, whose name or address is certain; return the problem, or ""."""
        answer = frame.message
        sender = frame.sender
        if frame.cluster != self._identity.cluster:
            return "wrong cluster"
        if not isinstance(answer, Welcome):
            return "no welcome"
        if not answer.refusal and sender.name != link.name:
            return f"{sender.name} is there"
        difference = self._compare_epochs(frame)
        if difference:
            return difference
        if not answer.refusal and (objection := self._handler.check_compatibility(answer.introduction)):
            return objection
        if answer.introduction is not None and sender.name == link.name:
            self._handler.on_introduction(sender, answer.introduction, "")
        refusal = answer.refusal or self._handler.check_process(sender)
        link.software = answer.software
        link.is_refused = bool(refusal)
        link.takes_notes = answer.takes_notes
        link.version = self._identity.common_version(answer.newest)
        return refusal

    # Incoming

    def answer_hello(
        self, frame: Frame, links: Mapping[str, Link], source: str, proven: tuple[str, ...] | None
    ) -> Welcome:
        """Return the response to a first frame, with the reason if the sender is refused.

        :param links: the links to the peers, by name.
        :param proven: the names in the sender's certificate. None without TLS; then its address must match.
        """
        identity = self._identity
        rejection = self._check_hello(frame, links, source, proven)
        refusal = "" if rejection is None else rejection.text
        if is_request(frame):
            introduction = None if refusal else self._handler.introduce_to(frame.sender.name)
        else:
            introduction = self._exchange_introductions(frame, rejection, "" if proven is not None else source)
            # The introduction comes first, because it may name newer members. A refused machine neither counts as a
            # live voter nor displaces the connection of a voter that still runs.
            refusal = refusal or self._handler.check_process(frame.sender)
        return Welcome(
            refusal=refusal,
            newest=identity.versions[-1],
            software=identity.software,
            introduction=introduction,
            takes_notes=not refusal,
        )

    def _check_hello(
        self, frame: Frame, links: Mapping[str, Link], source: str, proven: tuple[str, ...] | None
    ) -> _Rejection | None:
        """Return why the sender of a first frame is refused, or None if the sender is accepted."""
        name = frame.sender.name
        if proven is not None and name not in proven:
            return _Rejection(f"its certificate is for {', '.join(proven) or 'nobody'}, not for {name}")
        if frame.cluster != self._identity.cluster:
            return _Rejection("wrong cluster")
        if not isinstance(frame.message, Hello):
            return _Rejection("no greeting")
        if frame.message.to == ANYBODY:
            return (
                None if proven is not None else _Rejection("only a machine with a certificate may ask for the members")
            )
        if frame.message.to != self._identity.process.name:
            return _Rejection(f"this is {self._identity.process.name}, not {frame.message.to}")
        link = links.get(name)
        if link is None:
            members = ", ".join(record.name for record in self._handler.introduce_to(name).members)
            return _NotAMember(f"{name} is not a member of the cluster (members: {members})")
        if proven is None and source not in link.addresses:
            return _Rejection(f"{name} is at {link.endpoint.address} here, not at {source}")
        problem = self._compare_epochs(frame) or self._handler.check_compatibility(frame.message.introduction)
        return _Rejection(problem) if problem else None

    def _exchange_introductions(self, frame: Frame, rejection: _Rejection | None, source: str) -> Introduction | None:
        """Pass the sender's introduction to the handler, and return the introduction to reply with.

        This applies to a peer, and to a machine that is refused only because it is not a member. Otherwise return None.

        :param source: the sender's address, or "" if the sender has a certificate.
        """
        hello = frame.message
        is_stranger = isinstance(rejection, _NotAMember)
        if not isinstance(hello, Hello) or hello.introduction is None:
            return None
        if rejection is not None and not is_stranger:
            return None
        if frame.epoch != self._identity.epoch:
            return None
        answer = self._handler.introduce_to(frame.sender.name)  # first, before the sender's introduction changes it
        self._handler.on_introduction(frame.sender, hello.introduction, source if is_stranger else "")
        return answer

    def _compare_epochs(self, frame: Frame) -> str:
        """Return a refusal if an authenticated peer is in another epoch, and "" otherwise."""
        own = self._identity.epoch
        if frame.epoch == own:
            return ""
        if frame.epoch > own:
            self._handler.on_later_epoch(frame.sender.name, frame.epoch)
            return "the cluster was recovered without it"
        return f"epoch {count_of(frame.epoch)} is over: the cluster was recovered (epoch {count_of(own)})"
