"""Publishes the desired state to the core, and reports the outcome for each object in Kubernetes Events.

The Kubernetes source tells the `Translator` what each Service or ConfigMap entry asks for (its request), and then calls
`Publication.touch`. `Publication.run` lets the translator compute the desired state (the virtual IPs and load balancers
of this node), and passes it to kubevip's core through the `Feed`. `Publication.follow` watches the core's status, and
sends an Event when this node starts to hold an address or fails to.
"""

from __future__ import annotations

import logging
from typing import TYPE_CHECKING

from anyio import Event, move_on_after, sleep
from anyio.lowlevel import checkpoint

from kubevip import Level, PersistentMap, Severity, Snapshot
from kubevip_k8s import Notice

if TYPE_CHECKING:
    from collections.abc import Callable, Hashable, Mapping

    from kubevip import Desired, Feed, IPAddress, Latest, Problem
    from kubevip_k8s import EventWriter, JsonObject
    from kubevip_source_k8s._objects.translation.translator import Translation, Translator

log = logging.getLogger("kubevip.k8s")

#: The reporting controller of Events.
CONTROLLER = "kubevip.io/source-k8s"

#: Changes are batched for this long, because a rollout changes a Service's endpoints several times in quick succession.
#: One update costs at most a millisecond, so a constantly changing cluster costs at most 2 % of a CPU.
PAUSE_SECONDS = 0.05
#: The number of translation steps, of about 0.1 ms each, before other tasks get to run.
SLICE = 20
#: How often the source checks whether everything was listed; a refused list wakes no task.
POLL_SECONDS = 1.0
#: Changes of the held addresses are batched for this long.
GATHER_SECONDS = 0.2

#: The number of problems that `kubevip status` shows.
_MAX_LINES = 20


class Publication:
    """Translates and publishes the desired state after each `touch`, and sends Events about the result.

    :param about: takes an owner's name, such as "Service shop/web", and returns the object for Events and its kind.
    :param owner: returns the owner's name for the key of a request.
    :param assigned: called with the addresses that are assigned to each object.
    :param complete: turns a translation into the desired state to publish.
    """

    def __init__(
        self,
        translator: Translator,
        event_writer: EventWriter,
        *,
        node: str,
        about: Callable[[str], tuple[JsonObject, str] | None],
        owner: Callable[[Hashable], str],
        assigned: Callable[[PersistentMap[Hashable, tuple[IPAddress, ...]]], None] = lambda assigned: None,
        complete: Callable[[Translation], Desired] = lambda translation: translation.desired,
    ) -> None:
        self.snapshots = 0
        """How many times a desired state has been published."""
        self._translator = translator
        self._event_writer = event_writer
        self.node = node
        self._about = about
        self.owner = owner
        self._on_assigned = assigned
        self._complete = complete
        #: The other problems and the translation's problems, as last reported.
        self._last_problems: tuple[tuple[Problem, ...], PersistentMap[Hashable, tuple[Problem, ...]]] = (
            (),
            PersistentMap(),
        )
        self._problems: Mapping[str, Problem] = {}  # the problems that were logged and sent, by their text
        self._other_problems: tuple[Problem, ...] = ()
        self._published: Desired | None = None
        self._wakeup = Event()
        self.is_pending = True
        """Whether there are changes that were not translated yet."""

    def problems(self, api: str = "") -> list[str]:
        """Return the first lines of the objects' problems, and how many more there are.

        :param api: why the cluster is not followed at the moment, "" if it is.
        """
        old = [f"kubevip cannot see changes of the cluster, and keeps using the last known state: {api}"] if api else []
        lines = list(self._problems)
        more = [f"and {len(lines) - _MAX_LINES} more; the log has all"] if len(lines) > _MAX_LINES else []
        return [*old, *lines[:_MAX_LINES], *more]

    def touch(self, *, again: bool = False) -> None:
        """Schedule a new translation. With `again`, publish the result even if it has not changed."""
        if again:
            self._published = None
        self.is_pending = True
        self._wakeup.set()

    def set_other_problems(self, problems: tuple[Problem, ...]) -> None:
        """Set the problems of objects that are not translated."""
        self._other_problems = problems
        self.touch()

    async def run(self, feed: Feed, is_ready: Callable[[], bool]) -> None:
        """Publish until cancelled. Wait for `is_ready` first, because an object that is not listed looks deleted."""
        while not is_ready():
            with move_on_after(POLL_SECONDS):
                await self._wakeup.wait()
            self._wakeup = Event()
        self._wakeup.set()
        while True:
            await self._wakeup.wait()
            self._wakeup = Event()
            while self._translator.work(SLICE):
                await checkpoint()
            translation = self._translator.now
            self.is_pending = False
            desired = self._complete(translation)
            if desired != self._published:
                self._published = desired
                self.snapshots += 1
                feed.publish(desired)
            problems = self._other_problems, translation.problems
            if problems != self._last_problems:
                self._last_problems = problems
                self._report_problems()
            self._on_assigned(translation.assigned)
            await sleep(PAUSE_SECONDS)

    async def follow(self, status: Latest[Snapshot]) -> None:
        """Send Events about the holders of addresses, and about failures to hold them, until cancelled."""
        seen = Snapshot()
        held = dict[str, float | None]()  # since when each virtual IP is held, as last reported
        failed = dict[str, str]()  # why each virtual IP has failed, as last reported
        while True:
            snapshot = status.value
            if snapshot.config_problems != seen.config_problems:
                for problem in snapshot.config_problems:
                    if problem not in seen.config_problems:
                        self.send_event(problem.place.file, "LeftOut", str(problem))

            for name, vip in snapshot.vips_since(seen).items():
                if vip is None or not vip.is_held:
                    held.pop(name, None)
                elif name not in held or held[name] != vip.held_since:
                    held[name] = vip.held_since
                    what = f"is held by node {self.node}"
                    if vip.last_outage is not None:
                        what += f" after an outage of {vip.last_outage.milliseconds:.0f} ms"
                    when = f"{vip.held_since or 0:.3f}"
                    self._send_address_event(vip.address, "AddressHeld", what, when=when, is_warning=False)
                if vip is None or vip.health.level is not Level.FAILED:
                    failed.pop(name, None)
                elif failed.get(name) != vip.health.reason:
                    failed[name] = vip.health.reason
                    why = f"cannot be held by node {self.node}: {vip.health.reason}"
                    self._send_address_event(vip.address, "AddressFailed", why)
            seen = snapshot
            await sleep(GATHER_SECONDS)
            await status.wait_for_change(snapshot)

    def _send_address_event(
        self, address: IPAddress, reason: str, what: str, *, when: str = "", is_warning: bool = True
    ) -> None:
        for key in self._translator.sharers(address):
            self.send_event(self.owner(key), reason, f"{address} {what}", when=when, is_warning=is_warning)

    def _report_problems(self) -> None:
        """Log each new problem, and send it as an Event."""
        further, found = self._last_problems
        problems = (*further, *(problem for some in found.values() for problem in some))
        before = self._problems
        self._problems = {str(problem): problem for problem in problems}
        for line, problem in self._problems.items():
            if line not in before:
                is_warning = problem.severity is Severity.WARNING
                log.log(logging.WARNING if is_warning else logging.ERROR, "%s", problem)
                self.send_event(problem.place.file, "Ignored" if is_warning else "Refused", line)

    def try_to_send(self, key: Hashable, reason: str, note: str, *, when: str, is_warning: bool) -> bool:
        """Send an Event about the object of a request. Return False, without sending, if the rate limit is reached."""
        owner = self.owner(key)
        about = self._about(owner)
        if about is not None and not self._event_writer.has_room(about[0]):
            return False
        self.send_event(owner, reason, note, when=when, is_warning=is_warning)
        return True

    def send_event(self, owner: str, reason: str, note: str, *, when: str = "", is_warning: bool = True) -> None:
        """Send an Event about the object that is named `owner`.

        `when` tells repeated Events with the same text apart.
        """
        about = self._about(owner)
        if about is not None:
            note = note.removeprefix(f"{owner}: ")
            value, kind = about
            self._event_writer.send(
                Notice(about=value, kind=kind, reason=reason, note=note, when=when, is_warning=is_warning)
            )
