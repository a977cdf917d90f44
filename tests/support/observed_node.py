"""A node whose groups a test changes, for the observers that follow it."""

from contextlib import asynccontextmanager

from anyio import sleep
from attrs import evolve

from kubevip import Event
from kubevip.testing import make_host
from kubevip_observing import changes
from kubevip_observing.changes import GroupChanges


class Node:
    def __init__(self, tmp_path):
        self.host = evolve(make_host(tmp_path), status=self.status)
        self.holders, self.fitness, self.is_standing = {"web": "n2"}, 100, True
        self.told, self.seconds, self.error = [], 0, None

    async def status(self):
        held = self.holders.items()
        vips = [{"group": g, "address": "192.0.2.1", "is_held": h == "n1", "holder": h} for g, h in held]
        groups = [{"name": g, "fitness": self.fitness, "is_leading": h == "n1", "leader": h} for g, h in held]
        return {"node": "n1", "vips": vips, "groups": groups if self.is_standing else []}

    async def deliver(self, change):
        await sleep(self.seconds)
        self.told.append(f"{change.event} {change.group}")
        if self.error:
            raise self.error

    @asynccontextmanager
    async def observed(self, handed_over=None, groups=()):
        self.observer = GroupChanges(evolve(self.host, handed_over=handed_over), self.deliver, name="x", groups=groups)
        async with self.observer.running():
            await sleep(2)
            yield

    async def change(self, fitness=100, **holders):
        self.holders, self.fitness = self.holders | holders, fitness
        self.observer.notify(Event(name="fitness", message=""))
        await sleep(0.1)


def make_node(tmp_path, monkeypatch):
    async def at_once(work):  # virtual time does not wait for threads
        return work()

    monkeypatch.setattr(changes, "in_background", at_once)
    return Node(tmp_path)
