"""The Pods of the Kubernetes simulation. They run the real agent, the real link, and the real start of a member.

That code is asynchronous, so it runs on an event loop that has the simulation's clock. The agent keeps real
files. Only four things are replaced: worker threads, the state file, the requests by which a machine looks for a member
or removes one, and the connection to the API server, which is a `FakeCluster`.
"""

import asyncio  # noqa: TID251 -- the simulation runs the event loop turn by turn
import os
from contextlib import asynccontextmanager, contextmanager
from contextvars import ContextVar
from functools import cache, partial
from hashlib import sha256
from inspect import CORO_CREATED, getcoroutinestate
from random import Random
from types import SimpleNamespace
from unittest.mock import patch

from anyio import create_task_group, sleep, sleep_forever, to_thread

from kubevip import Latest
from kubevip._runtime import supervise
from kubevip_election_raft._config import RaftConfig
from kubevip_election_raft._consensus.values.entries import MemberRecord
from kubevip_election_raft._group_file.content import AwaitedFileError
from kubevip_election_raft._group_file.link import GroupFileChangedError, open_link
from kubevip_election_raft._membership import search
from kubevip_election_raft._membership.discovery import await_discovery, discovery_in
from kubevip_election_raft._membership.removals import remove_lost
from kubevip_election_raft._membership.start_state import begin
from kubevip_k8s import Unreachable
from kubevip_k8s.testing import Request
from kubevip_source_k8s._config import K8sGroupConfig
from kubevip_source_k8s._group.agent import GroupAgent

_current_pod = ContextVar("pod")


class PodLoop(asyncio.SelectorEventLoop):
    """The event loop of all Pods. It runs only when the simulation gives it a turn."""

    def __init__(self, world):
        self._world = world
        super().__init__()

    def time(self):
        return self._world.now

    def take_turn(self):
        """Run each task that is ready up to its next `await`."""
        self.stop()
        self.run_forever()

    def finish(self):
        """End all tasks, including those that a shield protects until a deadline, and close the loop."""
        with self.replacing_io():
            while tasks := asyncio.all_tasks(self):
                for task in tasks:
                    if getcoroutinestate(task.get_coro()) != CORO_CREATED:  # else its coroutine is never awaited
                        task.cancel()
                self.take_turn()
        self.close()

    @contextmanager
    def replacing_io(self):
        with (
            patch.object(to_thread, "run_sync", _run_without_thread),
            patch.object(search, "look_up", _look_up),
            # The actions of a frozen member run later, outside this loop.
            patch(f"{open_link.__module__}.current_time", self.time),
            patch.object(os, "fsync", self._set_file_time),
        ):
            yield

    def _set_file_time(self, descriptor):
        """The link notices a change of the group file by its time, and the real clock hardly moves in a simulation."""
        os.utime(descriptor, (self.time(), self.time()))


async def _run_without_thread(function, *arguments, limiter=None):
    await _current_pod.get().pause(0.01)
    return function(*arguments)


async def _look_up(at, identity, keyring):
    pod = _current_pod.get()
    await pod.pause(0.01)
    return pod.world.look_up(pod.machine, str(at.address))


class Pod:
    """One kubevip process on `machine`, from its start until it has stopped or crashed."""

    def __init__(self, world, machine, directory, *, incarnation):
        self.world = world
        self.machine = machine
        self.is_alive = True
        self.agent = None
        self.has_reported = False  # whether the agent has finished a round
        self._file = directory / "group.json"
        self._host = SimpleNamespace(
            node_name=machine.name,
            state_dir=directory,
            incarnation=incarnation,
            handed_over=None,
            shared=cache(lambda name: Latest({})),
        )
        self._stop_requested = asyncio.Event()
        self._close_seconds = 0.0
        self._task = world.loop.create_task(self._run())
        self._task.add_done_callback(self._note_end)

    def stop(self, close_seconds):
        """Stop gracefully. The election closes `close_seconds` after the agent."""
        self._close_seconds = close_seconds
        self._stop_requested.set()

    def is_ready(self):
        """Return whether the member has a leader, and the agent does not hold a rollout back."""
        with patch(f"{GroupAgent.__module__}.current_time", self.world.loop.time):
            return bool(self.machine.node and self.machine.node.state.leader and not self.agent.status().get("unready"))

    def kill(self):
        self.is_alive = False
        self._task.cancel()

    async def pause(self, max_seconds):
        """Let time pass before an action. A frozen process waits longer, and a dead one never acts again."""
        await sleep(self.world.rng.uniform(0, max_seconds))
        while self.machine.frozen_until > self.world.now:
            await sleep(self.machine.frozen_until - self.world.now)
        if not self.is_alive:
            await sleep_forever()

    def _note_end(self, task):
        self.is_alive = False
        if not task.cancelled() and task.exception():
            self.world.errors.append(task.exception())

    async def _run(self):
        _current_pod.set(self)
        agent = self.agent = self.world.agent_classes.get(self.machine.name, GroupAgent)(
            _Connection(self),
            K8sGroupConfig(file=self._file),
            node=self.machine.name,
            rng=Random(self.world.rng.random()),
            shared=self._host.shared,
        )
        async with create_task_group() as tg:
            tg.start_soon(self._supervise_member)
            async with create_task_group() as of_agent:
                of_agent.start_soon(agent.run, self._note_health)
                await self._stop_requested.wait()
                of_agent.cancel_scope.cancel()
            async with create_task_group() as stopping:
                stopping.start_soon(agent.record_stop)
                await sleep(self._close_seconds)
                tg.cancel_scope.cancel()

    def _note_health(self, health):
        self.has_reported = True

    async def _supervise_member(self):
        while True:
            try:
                await self._run_member()
            except* AwaitedFileError, GroupFileChangedError, search.NoClusterError:
                await sleep(supervise.POLL_SECONDS)

    async def _run_member(self):
        """Make the calls of `open_instance`, with a simulated member instead of one that has sockets."""
        config = RaftConfig(group_file=self._file)
        discovery = await await_discovery(config, self._host)
        async with open_link(self._file, self._host, sha256(discovery.ca_key.read_bytes()).hexdigest()) as link:
            start = await begin(
                config,
                self._host,
                discovery_in(link.content, self._file),
                SimpleNamespace(cluster=config.cluster, keyring=None),
                _Storage(self.machine),
                rng=self.world.rng,
                clock=self.world.loop.time,
            )
            await self.pause(0.01)
            node = self.world.open_member(self.machine, start)
            link.attach(node, partial(self.world.do, self.machine), self._read_clock)
            try:
                await remove_lost(node, SimpleNamespace(request=self._request_removal), self._read_clock)
            finally:
                if self.is_alive:
                    self.world.close_member(self.machine)

    def _read_clock(self):
        return self.machine.local(self.world.now)

    async def _request_removal(self, verb, args):
        def remove(node, now):
            node.change_members(MemberRecord(name=args["name"]), is_removal=True, now=now)
            return node.tick(now)

        await self.pause(0.01)
        self.world.do(self.machine, remove)


class _Storage:
    """The state file on the simulated disk."""

    def __init__(self, machine):
        self._machine = machine
        self.member = machine.name

    def open(self):
        return self._machine.disk

    load = open

    def save(self, ready):
        self._machine.disk = self._machine.disk.after(ready.hard_state, ready.snapshot, ready.entries)

    def replace(self, saved, backup_name):
        self._machine.disk = saved
        return backup_name


class _Connection:
    """The `Api` of one Pod. Requests take time, so other nodes write in between."""

    def __init__(self, pod):
        self._pod = pod
        self._world = pod.world
        self._api = pod.world.api_server.api()

    async def request(self, method, path, **options):
        await self._pod.pause(0.1)
        if not self._world.reaches_api(self._pod):
            raise Unreachable("no route to host")
        if method == "PATCH":
            self._maybe_delay_write(path, options["body"], options["content_type"])
        try:
            return await self._api.request(method, path, **options)
        finally:
            await self._pod.pause(0.05)

    def _maybe_delay_write(self, path, body, content_type):
        """Perhaps break the connection, while the write is still on its way to the API server."""
        world = self._world
        seconds = world.draw_write_delay(self._pod.machine)
        if seconds:
            token = world.api_server.admin_token
            write = Request(method="PATCH", path=path, query={}, content_type=content_type, body=body, token=token)
            world.at(world.now + seconds, partial(world.api_server.answer, write))
            raise Unreachable("the connection was reset")

    @asynccontextmanager
    async def watch(self, path, **options):
        async with self._api.watch(path, **options) as events:
            yield _DelayedEvents(self._pod, events)


class _DelayedEvents:
    """The events of a watch. A watch that lags gives no sign of it."""

    def __init__(self, pod, events):
        self._pod = pod
        self._events = events

    def __aiter__(self):
        return self

    async def __anext__(self):
        event = await anext(self._events)
        world = self._pod.world
        while not world.reaches_api(self._pod) or self._pod.machine.name in world.lagging_watches:
            await sleep(0.2)
        return event
