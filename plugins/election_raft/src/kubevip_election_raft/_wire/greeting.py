"""Greets on a new connection: checks who is there, and exchanges introductions."""

from __future__ import annotations

from collections.abc import Callable, Mapping

from kubevip_election_raft._consensus.values.entries import Process
from kubevip_election_raft._consensus.values.epoch import count_of
from kubevip_election_raft._consensus.values.messages import Introduction
from kubevip_election_raft._wire.codec import Frame, Hello, Welcome
from kubevip_election_raft._wire.identity import Identity
from kubevip_election_raft._wire.link import Link

#: In the place of a name: the sender knows nobody, and asks any member there which group this is.
ANYBODY = ""


def is_request(frame: Frame) -> bool:
    """Return whether the first frame of a connection only asks which group this is."""
    return isinstance(frame.message, Hello) and frame.message.to == ANYBODY


class Greeting:
    """Writes the greetings of one member, and judges those of others."""

    def __init__(
        self,
        identity: Identity,
        *,
        introduce: Callable[[str], Introduction],
        met: Callable[[Process, Introduction, str], None],
        superseded: Callable[[str, int], None],
        object_to: Callable[[Introduction | None], str],
        has_other_disk: Callable[[Process], bool],
    ) -> None:
        """Store the callbacks; `Transport` describes their arguments."""
        self._identity, self._introduce, self._met, self._superseded = identity, introduce, met, superseded
        self._object_to = object_to
        self._has_other_disk = has_other_disk

    # Outgoing

    def hello(self, to: str) -> Hello:
        """Return the first message to the peer `to`."""
        identity = self._identity
        return Hello(to=to, newest=identity.versions[-1], software=identity.software, introduction=self._introduce(to))

    def check_welcome(self, frame: Frame, link: Link) -> str:
        """Check the answer of a peer, whose name or address is certain; return the problem, or ""."""
        answer, sender = frame.message, frame.sender
        if frame.cluster != self._identity.cluster:
            return "wrong cluster"
        if not isinstance(answer, Welcome):
            return "no welcome"
        if not answer.refusal and sender.name != link.name:
            return f"{sender.name} is there"
        if difference := self._compare_epochs(frame):
            return difference
        if not answer.refusal and (objection := self._object_to(answer.introduction)):
            return objection
        if answer.introduction is not None and sender.name == link.name:
            self._met(sender, answer.introduction, "")
        refusal = answer.refusal or self._compare_disks(sender)
        link.software, link.is_refused = answer.software, bool(refusal)
        link.takes_notes = answer.takes_notes
        link.version = self._identity.common_version(answer.newest)
        return refusal

    # Incoming

    def answer_hello(
        self, frame: Frame, links: Mapping[str, Link], source: str, proven: tuple[str, ...] | None
    ) -> Welcome:
        """Answer the sender of a first frame; the answer says why it is not heard, if it is not.

        :param links: the links to the peers, by name.
        :param proven: the names that it has proven; without keys its address decides.
        """
        identity, refusal = self._identity, self._refusal(frame, links, source, proven)
        if is_request(frame):
            introduction = None if refusal else self._introduce(frame.sender.name)
        else:
            introduction = self._meet(frame, refusal, "" if proven is not None else source)
            refusal = refusal or self._compare_disks(frame.sender)
        return Welcome(
            refusal=refusal,
            newest=identity.versions[-1],
            software=identity.software,
            introduction=introduction,
            takes_notes=not refusal,
        )

    def _refusal(self, frame: Frame, links: Mapping[str, Link], source: str, proven: tuple[str, ...] | None) -> str:
        name = frame.sender.name
        if proven is not None and name not in proven:
            return f"its certificate is for {', '.join(proven) or 'nobody'}, not for {name}"
        if frame.cluster != self._identity.cluster:
            return "wrong cluster"
        if not isinstance(frame.message, Hello):
            return "no greeting"
        if frame.message.to == ANYBODY:
            return "" if proven is not None else "only who proves its name is told of the group"
        if frame.message.to != self._identity.process.name:
            return f"this is {self._identity.process.name}, not {frame.message.to}"
        if (link := links.get(name)) is None:
            return self._no_member(name)
        if proven is None and source not in link.addresses:
            return f"{name} is at {link.endpoint.address} here, not at {source}"
        return self._compare_epochs(frame) or self._object_to(frame.message.introduction)

    def _no_member(self, name: str) -> str:
        members = ", ".join(record.name for record in self._introduce(name).members)
        return f"{name} is not a member of the group (members: {members})"

    def _meet(self, frame: Frame, refusal: str, source: str) -> Introduction | None:
        """Pass on the introduction of a peer, or of a machine that is refused only because it is no member.

        Returns the answer to it.

        :param source: the address that it came from, if nothing else is known of a stranger.
        """
        hello, is_stranger = frame.message, refusal == self._no_member(frame.sender.name)
        if not isinstance(hello, Hello) or hello.introduction is None or (refusal and not is_stranger):
            return None
        if frame.epoch != self._identity.epoch:
            return None
        answer = self._introduce(frame.sender.name)  # as it was before: so both sides see the same
        self._met(frame.sender, hello.introduction, source if is_stranger else "")
        return answer

    def _compare_disks(self, sender: Process) -> str:
        """Say that `sender` is not the voter of its name; "" if it is, or may be.

        To be called after its introduction, which may name newer members. The machine is refused, so that it neither
        counts as heard nor takes the connection of a voter that still runs.
        """
        return f"{sender.name} has another disk than the cluster knows" if self._has_other_disk(sender) else ""

    def _compare_epochs(self, frame: Frame) -> str:
        """Say that a peer, which has proven who it is, is of another epoch; "" if it is not."""
        own = self._identity.epoch
        if frame.epoch == own:
            return ""
        if frame.epoch > own:
            self._superseded(frame.sender.name, frame.epoch)
            return "the group was recovered without it"
        return f"epoch {count_of(frame.epoch)} is over: the group was recovered (epoch {count_of(own)})"
