"""A core without any plugin of kubevip's own: drained backends reach the proxies as changed weights."""

from contextlib import asynccontextmanager

import pytest
from anyio import create_task_group, sleep
from attrs import evolve
from tests.support.node_rig import API, BOUND, SHOP
from tests.support.providers import providing

from kubevip import Backend, Desired, Group, Instance, Kind, PersistentMap, Section
from kubevip._contract.drained import DrainedBackends
from kubevip._plugins.plugin import Origin, Plugin, built_in, load_plugin
from kubevip._plugins.registry import PluginRegistry
from kubevip.testing import FakeAnnouncer, FakeProxy, Recorder, make_host
from kubevip_daemon._config.backends.drained import DrainedWeights
from kubevip_daemon._config.backends.edits import BackendEdits
from kubevip_daemon._process.backend_drain import BackendDrain
from kubevip_daemon._process.control_socket import Request
from kubevip_daemon._process.requests import Requests
from kubevip_daemon._process.wiring import Core

pytestmark = [pytest.mark.anyio, pytest.mark.virtual_time]

BACKENDS = (Backend(address="192.0.2.8", port=80, weight=3), Backend(address="192.0.2.9", port=80))
HELD = Desired(
    groups=(Group(name="api", election="single"),), vips=(API,), load_balancers=(evolve(BOUND, backends=BACKENDS),)
)
UNBOUND = evolve(SHOP, backends=BACKENDS)
FLAT = evolve(HELD, load_balancers=(*HELD.load_balancers, UNBOUND))
IN_PARTS = Desired(load_balancers=(UNBOUND,), parts=PersistentMap().with_item("api", HELD))


class WeighingProxy(FakeProxy):
    """Keeps the newest weights of each listener."""

    def __init__(self, record):
        super().__init__(record)
        self.weights = {}

    @asynccontextmanager
    async def serve(self, listener, report):
        async with super().serve(listener, report) as serving:
            record_backends = serving.set_backends

            def set_backends(backends):
                record_backends(backends)
                self.weights[listener.name] = [it.weight for it in backends]

            serving.set_backends = set_backends
            self.weights[listener.name] = [it.weight for it in listener.backends]
            yield serving


class OneSnapshot:
    def __init__(self, desired):
        self._desired = desired

    async def run(self, feed):
        feed.publish(self._desired)


@asynccontextmanager
async def running(desired, host, record, *, is_loaded=False):
    proxy = WeighingProxy(record)
    providers = (
        (Kind.SOURCE, providing("other", OneSnapshot(desired))),
        (Kind.PROXY, evolve(providing("tcp", proxy), protocols=("tcp",))),
        *((Kind.ANNOUNCER, providing(name, FakeAnnouncer(record))) for name in API.announcers),
    )
    plugin = Plugin(origin=Origin(name="other", distribution="other", load=lambda: None), providers=providers)
    base = Desired(instances=(Instance(kind=Kind.SOURCE, name="other", section=Section(provider="other")),))
    registry = PluginRegistry([load_plugin(built_in()), plugin])
    core = Core(base, registry, host, loaded={"other": desired} if is_loaded else None)
    async with create_task_group() as tg:
        tg.start_soon(core.run)
        await sleep(1)
        yield core, proxy
        tg.cancel_scope.cancel()


@pytest.mark.parametrize("is_loaded", [False, True])
@pytest.mark.parametrize("desired", [FLAT, IN_PARTS])
async def test_drained_backend_gets_the_weight_zero_in_place(tmp_path, desired, is_loaded):
    host = make_host(tmp_path)
    record = Recorder()
    host.drained_backends.change(["192.0.2.8:80"], is_drained=True)
    async with running(desired, host, record, is_loaded=is_loaded) as (_, proxy):
        assert proxy.weights == {"apiserver": [0, 1], "shop": [0, 1]}
        assert not any(word.startswith("backends") for word in record.words)  # it never had another weight
        record.clear()
        host.drained_backends.change(["192.0.2.8:80"], is_drained=False)
        await sleep(1)
        assert proxy.weights == {"apiserver": [3, 1], "shop": [3, 1]}
        assert sorted(record.words) == ["backends apiserver 2", "backends shop 2"]


@pytest.mark.parametrize("desired", [FLAT, IN_PARTS])
async def test_command_answers_when_the_drain_is_in_effect(tmp_path, desired, monkeypatch):
    monkeypatch.setattr("kubevip_daemon._process.backend_drain.SAVE_SECONDS", 0)
    drain = BackendDrain(tmp_path)
    host = evolve(make_host(tmp_path), drained_backends=drain.drained)
    async with running(desired, host, Recorder()) as (core, proxy):
        requests = Requests(core.reconciler, core.sources, core.store, host.status, None, drain, None, None, None)
        await requests.answer(Request(verb="backend", args={"name": "192.0.2.9", "drain": True}))
        assert proxy.weights == {"apiserver": [3, 0], "shop": [3, 0]}


async def test_edits_keep_the_parts_that_they_do_not_change():
    drained = DrainedBackends()
    edits = BackendEdits([DrainedWeights(drained)])
    other = Desired(load_balancers=(BOUND,))
    parts = PersistentMap().with_item("api", HELD).with_item("other", other)

    async def edit(parts):
        return (await edits.update({"source": Desired(parts=parts)}))["source"].parts

    before = await edit(parts)
    drained.change(["192.0.2.8:80"], is_drained=True)
    after = await edit(parts)
    assert list(after.changed_since(before)) == ["api"]
    drained.change(["192.0.2.77:80"], is_drained=True)
    assert await edit(parts) is after
    assert list((await edit(parts.without("other"))).changed_since(after)) == ["other"]
