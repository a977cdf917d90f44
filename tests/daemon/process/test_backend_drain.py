"""`kubevip backend`: a drained backend has the weight 0 on every node, and after a restart."""

from __future__ import annotations

import json
from contextlib import asynccontextmanager
from itertools import permutations

import pytest
from anyio import create_task_group, sleep

from kubevip import Backend, DrainedBackends, Latest
from kubevip._contract.drained import MAX_BACKENDS
from kubevip.errors import ControlError
from kubevip_daemon._process.backend_drain import BackendDrain

BACKENDS = [
    Backend(address="192.0.2.1", port=80),
    Backend(address="192.0.2.1", port=443),
    Backend(address="192.0.2.11", port=80),
    Backend(address="2001:db8::1", port=80),
    Backend(address="db_1.example", port=5432),
]


@asynccontextmanager
async def running(state_dir):
    drain = BackendDrain(state_dir)
    async with create_task_group() as tg:
        tg.start_soon(drain.run)
        yield drain
        tg.cancel_scope.cancel()


def test_nodes_agree_whatever_the_order_of_their_texts() -> None:
    one = DrainedBackends()
    texts = []
    for names, is_drained in ((["a:1", "b:1"], True), (["a:1"], False), (["c:1"], True), (["b:1", "b:1"], True)):
        one.change(names, is_drained=is_drained)
        texts.append(one.text.value)
    for order in permutations(texts):
        other = DrainedBackends()
        for text in order:
            other.merge(text)
        assert (other.names, other.text.value) == ({"b:1", "c:1"}, one.text.value)


@pytest.mark.parametrize("text", ["", "{", "[1]", '{"a:1":true}', '{"a:1":-1}', '{"a:1":"1"}', "[" * 100_000])
def test_merge_ignores_text_without_counts(text) -> None:
    drained = DrainedBackends()
    drained.merge(text)
    assert drained.text.value == ""


def test_enabled_backends_are_forgotten_first() -> None:
    drained = DrainedBackends()
    drained.merge(json.dumps({f"a{it}:1": 2 for it in range(MAX_BACKENDS)} | {"z:1": 1}))
    assert (drained.names, len(json.loads(drained.text.value))) == ({"z:1"}, MAX_BACKENDS)


@pytest.mark.anyio
async def test_nodes_that_overwrite_each_other_in_a_store_agree() -> None:
    stored = Latest("")
    nodes = [DrainedBackends(), DrainedBackends()]

    async def write(text):
        await sleep(0.001)
        stored.set(text)

    async with create_task_group() as tg:
        for node, name in zip(nodes, ("a:1", "b:1"), strict=True):
            node.change([name], is_drained=True)
            tg.start_soon(node.keep_in, stored, write)
        await stored.wait_until(lambda text: text == '{"a:1":1,"b:1":1}')
        for node in nodes:
            await node.text.wait_until(lambda text: text == stored.value)
        tg.cancel_scope.cancel()


@pytest.mark.anyio
@pytest.mark.parametrize(
    ("name", "drained"),
    [
        ("192.0.2.1:80", {"192.0.2.1:80"}),
        ("192.0.2.1", {"192.0.2.1:80", "192.0.2.1:443"}),
        ("2001:db8::1", {"[2001:db8::1]:80"}),
        ("[2001:db8::1]:80", {"[2001:db8::1]:80"}),
        ("db_1.example", {"db_1.example:5432"}),
    ],
)
async def test_drain_outlasts_a_restart(name, drained, tmp_path) -> None:
    async with running(tmp_path) as drain:
        assert "run the command on every node" in await drain.change(name, BACKENDS, is_drained=True)
    async with running(tmp_path) as drain:
        assert drain.drained.names == drained
        await drain.change(name, [], is_drained=False)  # also one that has left the file
    assert BackendDrain(tmp_path).drained.names == set()


@pytest.mark.anyio
async def test_unknown_backend_is_refused_with_the_known_ones(tmp_path) -> None:
    with pytest.raises(ControlError, match=r"no backend '192.0.2.2' \(backends: 192.0.2.11:80, 192.0.2.1:443"):
        await BackendDrain(tmp_path).change("192.0.2.2", BACKENDS, is_drained=True)


@pytest.mark.anyio
async def test_drain_of_the_active_backend_warns_of_resets(tmp_path) -> None:
    async with running(tmp_path) as drain:
        drain.drained.activate({"db": "192.0.2.1:80"})
        assert "resets" in await drain.change("192.0.2.1:80", BACKENDS, is_drained=True)
        assert "resets" not in await drain.change("192.0.2.1:443", BACKENDS, is_drained=True)
