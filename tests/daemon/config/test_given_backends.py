"""A source gives only the backends of a load balancer that stands in the file."""

from contextlib import asynccontextmanager

import attrs
import pytest
from anyio import create_task_group, fail_after, sleep_forever
from tests.support.waiting import until

from kubevip import Backend, Desired, Latest
from kubevip._plugins.registry import PluginRegistry
from kubevip._runtime.status_store import StatusStore
from kubevip.errors import ConfigError
from kubevip_daemon._config.backends.given import GivenBackends
from kubevip_daemon._config.resolve import resolve
from kubevip_daemon._config.sources import Sources
from kubevip_source_file._reading import read_configuration

pytestmark = pytest.mark.anyio

REGISTRY = PluginRegistry.load()
FILE = """\
apiVersion: kubevip/v1
sources: {catalogue: {type: static}}
loadBalancers:
- {name: web, type: tcp, port: 80, bindTo: all,
   backends: [{source: catalogue}, {address: 192.0.2.9, port: 81, weight: 0}]}
- {name: other, type: tcp, port: 82, bindTo: all, backends: [{address: 192.0.2.8, port: 81}]}
"""
OWN = Backend(address="192.0.2.9", port=81, weight=0)


def read(text):
    return read_configuration(text.encode(), "c.yaml", {})[0]


@asynccontextmanager
async def running(directory):
    """Yield the merger of a node, and the feed of its catalogue."""
    feeds = Latest(None)
    status = StatusStore(node="n1", instance="test").published
    given = GivenBackends(directory / "given.json")
    sources = Sources(read(FILE), REGISTRY, status=status, report=lambda *_: None, editors=[given])

    class Catalogue:
        async def run(self, feed):
            feeds.set(feed)
            await sleep_forever()

    async with create_task_group() as tg:
        tg.start_soon(sources.run)
        tg.start_soon(given.run)
        tg.start_soon(sources.follow, "catalogue", Catalogue())
        with fail_after(30):
            yield sources, await feeds.wait_until(bool)
        tg.cancel_scope.cancel()


def backends_of(sources):
    return {it.name: it.backends for it in sources.wanted.value.load_balancers}


async def give(sources, feed, **backends):
    before = sources.wanted.value
    feed.publish(Desired(backends=backends))
    await sources.wanted.wait_for_change(before)


async def test_source_fills_only_the_balancers_that_name_it(tmp_path):
    many = tuple(Backend(address=f"10.0.{number // 250}.{number % 250 + 1}", port=81) for number in range(1000))
    async with running(tmp_path) as (sources, feed):
        other = backends_of(sources)["other"]
        await give(sources, feed, web=(*many, attrs.evolve(OWN, weight=1)), other=many)
        assert backends_of(sources) == {"web": (OWN, *many), "other": other}
        await give(sources, feed)
        assert backends_of(sources)["web"] == (OWN,)


async def test_last_answer_outlasts_a_bad_one_and_a_restart(tmp_path):
    given = Backend(address="app.example", port=8080, weight=3, is_backup=True)
    async with running(tmp_path) as (sources, feed):
        await give(sources, feed, web=(given,))
        feed.publish(Desired(backends={"web": (Backend(address="192.0.2.1", port=70000),)}))
        assert "expected a port of 1-65535" in str(sources.refused.problems[0])
        assert backends_of(sources)["web"] == (OWN, given)
        await until((tmp_path / "given.json").exists)
    async with running(tmp_path) as (sources, _):
        assert backends_of(sources)["web"] == (OWN, given)


@pytest.mark.parametrize("text", ["", "[1]", '{"catalogue": 1}', '{"catalogue": {"web": [{"address": 1, "port": 0}]}}'])
async def test_node_starts_with_a_damaged_memory(text, tmp_path):
    (tmp_path / "given.json").write_text(text)
    async with running(tmp_path) as (sources, _):
        assert backends_of(sources)["web"] == (OWN,)


def test_file_that_names_no_such_source_is_refused():
    (problem,) = resolve([read(FILE.replace("source: catalogue", "source: consul"))], REGISTRY).problems
    assert str(problem).startswith("c.yaml:5: loadBalancers[0].backends: there is no source 'consul'")


def test_entry_of_a_source_takes_no_other_key():
    with pytest.raises(ConfigError, match="source excludes the other keys"):
        read(FILE.replace("source: catalogue", "source: catalogue, port: 80"))
