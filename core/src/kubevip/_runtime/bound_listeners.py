"""Runs the listeners (listening sockets of load balancers) that are bound to one virtual IP.

They exist while the address is configured, and listen only during a tenure. `AddressMover` opens them during a
failover; afterwards the address's own task (`virtual_ip.py`) is responsible for them. The order of calls is `listen`,
`relay`, `close`.

A proxy (the plugin that relays a listener's traffic) may support standby, which means that it prepares its sockets in
advance. A failover then opens no socket and wakes no other process before the address is announced. The prepared
sockets only start listening, and clients wait in the accept queues until the proxy relays.
"""

from __future__ import annotations

from typing import TYPE_CHECKING

from anyio import CancelScope, Event, Lock, create_task_group, move_on_after
from attrs import frozen

from kubevip._runtime.listener import ListenerTask, socket_of

if TYPE_CHECKING:
    from collections.abc import Callable, Mapping

    from anyio.abc import TaskGroup

    from kubevip._contract.desired import LoadBalancer, VirtualIP
    from kubevip._contract.health import Health
    from kubevip._contract.tenure import Tenure
    from kubevip._contract.toolbox.latest import Latest
    from kubevip._runtime.context import Context
    from kubevip._runtime.slot import Slot
    from kubevip.abc import Proxy

#: The address is announced after this time, even if a listener has neither opened nor failed.
LISTEN_SECONDS = 1.0


@frozen(kw_only=True)
class BoundListener:
    """A load balancer that is bound to a virtual IP. `proxy` holds its proxy while that plugin is open."""

    balancer: LoadBalancer
    proxy: Slot[Proxy]


class BoundListeners:
    """Keeps a `ListenerTask` running for each listener in `wanted`, which may change at any time.

    :param report: receives a listener's name and health; None: the listener is gone, or no longer wanted.
    """

    def __init__(
        self,
        vip: VirtualIP,
        wanted: Latest[tuple[BoundListener, ...]],
        context: Context,
        report: Callable[[str, Health | None], None],
    ) -> None:
        self.wanted = wanted
        self._vip = vip
        self._context = context
        self._report = report
        self._running: dict[str, tuple[BoundListener, ListenerTask]] = {}  # by `socket_of`
        self._leaving: dict[ListenerTask, Event] = {}  # the draining listeners, each with an event for its end
        self._tenure: Tenure | None = None  # the tenure for which the listeners listen
        self._is_relaying = False
        self._is_running = Event()  # set when `run` has started the first tasks
        self._closing = Lock(fast_acquire=True)
        self.unattended_in: Tenure | None = None
        """The tenure for which `AddressMover` has opened the listeners, until the address's own task calls `listen`.

        If that tenure ends first, the task never closes the listeners, so `AddressMover` calls `close_unattended`.
        """

    @property
    def has_any(self) -> bool:
        """Whether there are listeners, or connections that drain."""
        return bool(self._running or self._leaving)

    @property
    def names(self) -> list[str]:
        """The names of the listeners."""
        return [task.name for _, task in self._running.values()]

    def find_waiting(self) -> BoundListener | None:
        """Return a listener that neither listens nor has failed."""
        for bound, task in self._running.values():
            if task.is_waiting:
                return bound
        return None

    async def run(self) -> None:
        """Keep a task for each wanted listener, until cancelled; afterwards no listener listens or drains."""
        try:
            async with create_task_group() as tg:
                wanted: tuple[BoundListener, ...] | None = None
                try:
                    while True:
                        wanted = await self.wanted.wait_for_change(wanted)
                        self._apply(tg, wanted)
                        self._is_running.set()
                finally:
                    self._reset_draining()
        finally:
            while self._running:
                _, (_, task) = self._running.popitem()
                self._report(task.name, None)
            for ended in self._leaving.values():
                ended.set()

    def listen_at_once(self, tenure: Tenure) -> bool:
        """Start all listeners, if all are on standby; return whether they listen."""
        if self._tenure is tenure:
            return True
        if not (self.wanted.value or self.has_any):  # a listener that is added later listens for this tenure
            self._tenure = tenure
            self.unattended_in = tenure
            return True
        tasks = [task for _, task in self._running.values()]
        if not self._is_running.is_set() or not all(task.is_ready for task in tasks):
            return False
        is_busy_with_last_tenure = (self._tenure is not None and self.has_any) or self._closing.locked()
        if is_busy_with_last_tenure:
            return False
        self._listen(tenure)
        self.unattended_in = tenure
        return True

    async def listen(self, tenure: Tenure) -> None:
        """Start all listeners; return when each listens, has failed, or `LISTEN_SECONDS` have passed."""
        if self.wanted.value and not self._is_running.is_set():
            await self._is_running.wait()
        self.unattended_in = None
        if self._tenure is not tenure:  # else they listen already
            if self._tenure is not None or self._closing.locked():  # the last tenure ended before the address was held
                await self.close()
            self._listen(tenure)
        tasks = [task for _, task in self._running.values()]
        if not all(task.settled.is_set() for task in tasks):
            with move_on_after(LISTEN_SECONDS):
                for task in tasks:
                    await task.settled.wait()

    def relay(self) -> None:
        """Start serving clients, because the address is now assigned."""
        if self._is_relaying:
            return
        self._is_relaying = True
        for _, task in self._running.values():
            task.relay()

    def relay_for(self, tenure: Tenure) -> None:
        """Let the listeners relay, if they listen for that tenure and the tenure continues."""
        if self._tenure is tenure and tenure.remaining_seconds > 0:
            self.relay()

    async def close(self) -> None:
        """Stop all listening and relaying; return when both have stopped, even when cancelled.

        Draining connections are cut and waited for as well: clients must get their resets while the address can still
        send.
        """
        self._tenure = None
        self.unattended_in = None
        self._is_relaying = False
        if not self.has_any:
            return
        self._reset_draining()
        with CancelScope(shield=True):  # bounded by each proxy, which kills a worker that does not obey
            async with self._closing, create_task_group() as tg:
                for _, task in self._running.values():
                    tg.start_soon(task.close)
                for ended in self._leaving.values():
                    tg.start_soon(ended.wait)

    def stop_waiting(self) -> None:
        """Let the `close` for the last tenure return soon. New clients must not wait for thousands of resets."""
        for _, task in self._running.values():
            task.stop_waiting()

    async def close_unattended(self, ended: Tenure) -> None:
        """Close the listeners if their tenure ended before the address's task got to run."""
        if self.unattended_in is ended:
            await self.close()

    def _listen(self, tenure: Tenure) -> None:
        self._tenure = tenure
        for _, task in self._running.values():
            task.listen(tenure)

    def _apply(self, tg: TaskGroup, wanted: tuple[BoundListener, ...]) -> None:
        """Edit or stop the running listeners that differ from `wanted`, then start the missing listeners."""
        by_socket = {socket_of(bound.balancer): bound for bound in wanted}
        self._edit_or_stop(by_socket, wanted)
        self._start_missing(tg, by_socket)

    def _edit_or_stop(self, by_socket: Mapping[str, BoundListener], wanted: tuple[BoundListener, ...]) -> None:
        """Pass each edit to its running listener. Drain a listener that is unwanted, or that cannot take its edit."""
        by_name = {bound.balancer.name: bound for bound in wanted}
        for socket, (bound, task) in tuple(self._running.items()):
            edited = by_socket.get(socket)
            if edited is not None and edited.balancer.name != task.name:
                self._report(task.name, None)
            if edited is None or not task.edit(edited.balancer):
                successor = edited or by_name.get(bound.balancer.name)
                if successor is not None:
                    self._context.interruptions.note_restart(bound.balancer, successor.balancer)
                del self._running[socket]
                self._leaving[task] = Event()
                task.leave()
                self._report(task.name, None)

    def _start_missing(self, tg: TaskGroup, by_socket: Mapping[str, BoundListener]) -> None:
        """Start a task for each new listener. If this node holds the address, the listener listens at once."""
        for socket, bound in by_socket.items():
            if socket in self._running:
                _, task = self._running[socket]
            else:
                task = self._make_task(bound)
                tg.start_soon(self._run, task)
                if self._tenure is not None:
                    task.listen(self._tenure)
                    if self._is_relaying:
                        task.relay()
            self._running[socket] = (bound, task)

    def _make_task(self, bound: BoundListener) -> ListenerTask:
        def report(health: Health) -> None:
            self._report(task.name, health)

        task = ListenerTask(bound.balancer, self._vip.socket_address, bound.proxy, self._context, report=report)
        return task

    async def _run(self, task: ListenerTask) -> None:
        try:
            await task.run()
        finally:
            ended = self._leaving.pop(task, None)
            if ended is not None:
                ended.set()

    def _reset_draining(self) -> None:
        """Reset the remaining connections of the listeners that were removed."""
        for task in self._leaving:
            task.cut()
