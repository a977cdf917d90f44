"""What all tests share: both event loops, virtual time, and the right to make network namespaces.

Tests marked `netns` make network namespaces of their own. Root may; anybody else first enters a user namespace, once,
for the whole run. Where the machine refuses, these tests are skipped and one line at the end says how many and why;
with KUBEVIP_TEST_NETNS=require the run does not begin.

Tests marked `apiserver` need a real Kubernetes API server, which one fixture starts for all of them. Without its
programs they are skipped in the same way; KUBEVIP_TEST_APISERVER=require. So are those marked `kubectl` where that is
neither in the environment nor on PATH, and those marked `etcd` without an etcd.

With KUBEVIP_TEST_PROGRAMS=require any skipped test fails, unless its reason is one of `EXCUSES`.

Each process that runs tests enters a network namespace of its own, so no other worker or program takes its ports.
Which tests `make test` runs, and which the later stages: `stages.py`.
"""

from __future__ import annotations

import gc
import os
import re
import sys
from typing import TYPE_CHECKING, Any

import pytest
from anyio._backends import _asyncio
from tests.support.event_loops import virtual_time_backend
from tests.support.k8s import api_servers, kube_proxy
from tests.support.networks.own_namespace import become_root, enter_own_network
from tests.support.servers import etcd_members
from trio._core import _thread_cache  # noqa: TID251 -- see pytest_runtest_setup

if TYPE_CHECKING:
    from collections.abc import Generator

pytest_plugins = ["tests.stages", "tests.support.transcripts"]

# Hundreds of short processes would each compile all that they import.
sys.dont_write_bytecode = False
os.environ.pop("PYTHONDONTWRITEBYTECODE", None)

# Tests write certificates and scripts, which kubevip refuses if their group may write them, as with umask 002.
os.umask(0o022)

collect_ignore = ["cluster", "machines"]  # `make test-cluster` and `make test-machines` name their files


refusals = pytest.StashKey[dict[str, str]]()
skipped = pytest.StashKey[dict[str, int]]()
#: Marker: the variable that requires its tests, and what they are called.
CONDITIONAL = {
    "netns": ("KUBEVIP_TEST_NETNS", "network tests"),
    "apiserver": ("KUBEVIP_TEST_APISERVER", "tests with a Kubernetes API server"),
    "kubectl": ("KUBEVIP_TEST_APISERVER", "tests with kubectl"),
    "kubeproxy": ("KUBEVIP_TEST_APISERVER", "tests with kube-proxy"),
    "etcd": ("KUBEVIP_TEST_APISERVER", "tests with an etcd"),
}


#: The reasons to skip a test that no installed package removes.
EXCUSES = (
    "runs on asyncio only",
    "is not permitted here",  # real time, limits, priorities
    "br_netfilter",  # a module of the kernel
    "no IPv6 here",
    "(podman|docker) does not answer|no docker|cannot be had",  # an engine for containers, and a registry
    "uv reaches no package index",
    "kube-vip is not on PATH|Oracle's MySQL",  # Debian has neither
    "zensical is not installed|no Envoy for this machine",  # they have no wheels for 32-bit ARM
)


def pytest_configure(config: pytest.Config) -> None:
    os.environ.pop("KUBECONFIG", None)  # no test asks the cluster of whoever runs it
    os.environ["PATH"] += ":/usr/sbin:/sbin"  # an ordinary user's PATH lacks nft
    config.stash[refusals] = {
        "netns": become_root(),
        "apiserver": api_servers.missing(),
        "kubeproxy": kube_proxy.missing(),
        "kubectl": "" if api_servers.find_kubectl() else api_servers.HOW_KUBECTL,
        "etcd": etcd_members.missing(),
    }
    config.stash[skipped] = {}
    for marker, reason in config.stash[refusals].items():
        variable, name = CONDITIONAL[marker]
        if reason and os.environ.get(variable) == "require":
            raise pytest.UsageError(f"{name} cannot run: {reason}")


@pytest.hookimpl(wrapper=True)
def pytest_collection() -> Generator[None, object, object]:
    """Hide the collected tests from the garbage collector: a pass over them takes longer than a lease lasts."""
    gc.disable()
    try:
        return (yield)
    finally:
        gc.freeze()
        gc.enable()


@pytest.hookimpl(trylast=True)
def pytest_collection_modifyitems(config: pytest.Config, items: list[pytest.Item]) -> None:
    for marker, reason in config.stash[refusals].items():
        marked = [item for item in items if item.get_closest_marker(marker)]
        if reason and marked:
            config.stash[skipped][marker] = len(marked)
            for item in marked:
                item.add_marker(pytest.mark.skip(reason=reason))
    if hasattr(config, "workeroutput"):
        config.workeroutput["skipped"] = config.stash[skipped]


def pytest_collection_finish(session: pytest.Session) -> None:
    """Enter a network namespace that has only a loopback interface, unless a test needs the package index."""
    if session.config.stash[refusals]["netns"] or any(item.get_closest_marker("packaging") for item in session.items):
        return
    enter_own_network()


def pytest_runtest_setup() -> None:
    """Give each test new worker threads. Both backends reuse idle ones, which are in an earlier test's namespace."""
    _asyncio._threadpool = _asyncio.WorkerThreadPool()
    _thread_cache.THREAD_CACHE = _thread_cache.ThreadCache()


@pytest.hookimpl(wrapper=True)
def pytest_runtest_makereport() -> Generator[None, pytest.TestReport, pytest.TestReport]:
    return _refuse_skip((yield))


@pytest.hookimpl(wrapper=True)
def pytest_make_collect_report() -> Generator[None, pytest.CollectReport, pytest.CollectReport]:
    return _refuse_skip((yield))


def _refuse_skip(report: Any) -> Any:
    if report.skipped and not hasattr(report, "wasxfail") and os.environ.get("KUBEVIP_TEST_PROGRAMS") == "require":
        reason = report.longrepr[2]
        if not re.search("|".join(EXCUSES), reason):
            report.outcome, report.longrepr = "failed", f"this test has to run here. {reason}"
    return report


@pytest.hookimpl(optionalhook=True)
def pytest_testnodedown(node: Any) -> None:
    node.config.stash[skipped].update(getattr(node, "workeroutput", {}).get("skipped", {}))


def pytest_terminal_summary(terminalreporter: pytest.TerminalReporter, config: pytest.Config) -> None:
    for marker, count in config.stash[skipped].items():
        terminalreporter.write_line(f"{count} {CONDITIONAL[marker][1]} not run: {config.stash[refusals][marker]}")


@pytest.fixture(scope="session")
def api_server(tmp_path_factory: pytest.TempPathFactory) -> Generator[api_servers.ApiServer]:
    """A real Kubernetes API server with its etcd; tests that use it are marked `apiserver`."""
    with api_servers.real_server(tmp_path_factory.mktemp("apiserver")) as server:
        yield server


@pytest.fixture(scope="session")
def etcd_server(tmp_path_factory: pytest.TempPathFactory) -> Generator[etcd_members.Member]:
    """A real etcd of one member, which no test harms; tests that use it are marked `etcd`."""
    with etcd_members.running(tmp_path_factory.mktemp("etcd")) as (member,):
        yield member


def pytest_generate_tests(metafunc: pytest.Metafunc) -> None:
    """Run each asynchronous test on asyncio and on trio, unless it is marked `on_asyncio`."""
    if "backend_name" in metafunc.fixturenames and not metafunc.definition.get_closest_marker("on_asyncio"):
        metafunc.parametrize("backend_name", ["asyncio", "trio"])


@pytest.fixture
def backend_name() -> str:
    """The event loop of a test that is marked `on_asyncio`. All others get this name as a parameter."""
    return "asyncio"


@pytest.fixture
def anyio_backend(request: pytest.FixtureRequest, backend_name: str) -> str | tuple[str, dict[str, Any]]:
    if request.node.get_closest_marker("virtual_time"):
        return virtual_time_backend(backend_name)
    return backend_name
