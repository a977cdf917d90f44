"""The addresses of names, with a resolver that the test controls."""

from __future__ import annotations

import socket
import subprocess
import sys
from collections.abc import Generator
from contextlib import asynccontextmanager
from threading import Event as ThreadEvent  # noqa: TID251  a resolver that takes as long as the test says
from typing import Any

import pytest
from anyio import create_task_group, sleep
from tests.support.waiting import until

from kubevip import Backend, DrainedBackends
from kubevip_dataplane._control.names import MAX_LOOKUPS, Names, Resolved

pytestmark = pytest.mark.anyio

#: Asks a resolver that is dead, gives up, and ends; prints when `main` is over.
PROCESS = """
import socket, sys, threading
import anyio
from kubevip_dataplane._control.names import Lookup
asked = threading.Event()
def getaddrinfo(*args, **options):
    asked.set()
    threading.Event().wait(60)
socket.getaddrinfo = getaddrinfo
async def main():
    with anyio.move_on_after(0.1):
        await Lookup("shop.example").answer()
assert not asked.is_set()
anyio.run(main, backend=sys.argv[1])
assert asked.is_set()
print("over", flush=True)
"""


SHOP = Backend(address="shop.example", port=80, weight=2)


class Resolver:
    """A resolver that answers when the test allows it."""

    def __init__(self) -> None:
        self.asked = 0
        self.may_answer = ThreadEvent()
        self.error: Exception | None = None
        self.addresses = ["127.0.0.7"]

    def getaddrinfo(self, host: str, port: object, **options: Any) -> list[tuple[Any, ...]]:
        self.asked += 1
        assert self.may_answer.wait(20)
        if self.error is not None:
            raise self.error
        return [(socket.AF_INET, socket.SOCK_STREAM, 6, "", (address, 0)) for address in self.addresses]


@pytest.fixture
def resolver(monkeypatch: pytest.MonkeyPatch) -> Generator[Resolver]:
    resolver = Resolver()
    monkeypatch.setattr(socket, "getaddrinfo", resolver.getaddrinfo)
    yield resolver
    resolver.may_answer.set()


@asynccontextmanager
async def following(*backends):
    """Yield a list that gets the resolved `backends` at each change."""
    names, seen = Names(), []
    names.follow("test", backends, lambda: seen.append(names.resolve(backends)))
    async with create_task_group() as tg:
        tg.start_soon(names.run)
        yield seen
        tg.cancel_scope.cancel()


@pytest.mark.process
def test_process_ends_while_resolver_is_dead(anyio_backend_name: str) -> None:
    ended = subprocess.run(
        [sys.executable, "-c", PROCESS, anyio_backend_name], capture_output=True, text=True, timeout=20, check=False
    )
    assert (ended.stdout, ended.stderr, ended.returncode) == ("over\n", "", 0)


async def test_each_address_is_a_backend_and_is_followed(resolver: Resolver, monkeypatch) -> None:
    """Neither another order of the addresses nor a failed lookup is a change."""
    for name in ("REFRESH", "RETRY", "BATCH"):
        monkeypatch.setattr(f"kubevip_dataplane._control.names.{name}_SECONDS", 0.005)

    async def two_more_lookups() -> None:
        asked = resolver.asked
        await until(lambda: resolver.asked > asked + 2)

    resolver.addresses = ["127.0.0.8", "127.0.0.7"]
    resolver.may_answer.set()
    async with following(Backend(address="127.0.0.8", port=80), SHOP) as seen:
        await until(lambda: seen)
        resolver.addresses = ["127.0.0.7", "127.0.0.8"]
        await two_more_lookups()
        resolver.error = socket.gaierror(socket.EAI_AGAIN, "Temporary failure")
        await two_more_lookups()
        resolver.addresses, resolver.error = ["127.0.0.9"], None
        await until(lambda: len(seen) > 1)
    assert [[(it.address, it.host, it.weight) for it in one.backends] for one in seen] == [
        [("127.0.0.8", "shop.example", 2), ("127.0.0.7", "shop.example", 2)],
        [("127.0.0.8", None, 1), ("127.0.0.9", "shop.example", 2)],
    ]
    assert seen[1].aliases == {"127.0.0.9:80": ["shop.example:80"]}


@pytest.mark.process
async def test_thousand_names_take_few_threads_and_changes(resolver: Resolver) -> None:
    async with following(*(Backend(address=f"n{port}.example", port=port) for port in range(1, 1001))) as seen:
        await until(lambda: resolver.asked >= MAX_LOOKUPS)
        await sleep(0.05)
        assert resolver.asked == MAX_LOOKUPS
        resolver.may_answer.set()
        await until(lambda: seen and not seen[-1].unknown)
    assert len(seen[-1].backends) == 1000
    assert len(seen) < 200


@pytest.mark.parametrize(
    ("error", "problem"),
    [
        (socket.gaierror(socket.EAI_NONAME, "Name or service not known"), "Name or service not known"),
        (UnicodeError("label too long"), "no host name"),
    ],
)
async def test_names_tells_what_the_resolver_said(resolver: Resolver, error: Exception, problem: str) -> None:
    resolver.error = error
    resolver.may_answer.set()
    async with following(SHOP) as seen:
        await until(lambda: seen)
    assert seen == [Resolved((SHOP,), {"shop.example:80": f"its name cannot be resolved: {problem}"}, {})]


async def test_one_address_of_a_name_can_be_drained(resolver: Resolver) -> None:
    resolver.addresses = ["127.0.0.7", "127.0.0.8"]
    resolver.may_answer.set()
    drained, weights = DrainedBackends(), []
    names = Names(None, drained)
    names.follow("x", [SHOP], lambda: weights.append([it.weight for it in names.resolve([SHOP]).backends]))
    async with create_task_group() as tg:
        tg.start_soon(names.run)
        await until(lambda: weights[-1:], [[2, 2]])
        drained.change(["127.0.0.7:80"], is_drained=True)
        await until(lambda: weights[-1], [0, 2])
        drained.change(["127.0.0.7:80"], is_drained=False)
        await until(lambda: weights[-1], [2, 2])
        tg.cancel_scope.cancel()
