"""Reads what a configuration has caused on a running node, as a set of lines, so that two nodes can be compared.

Times, counters and the node's own directory are left out.
"""

import json
import os
import re
import signal
from contextlib import suppress
from pathlib import Path

from tests.support.networks.routed import kernel_routes, run
from tests.support.waiting import wait_until

from kubevip_lab._network.daemon import command_line

#: The keys of `kubevip status --json` that depend only on the configuration.
STATUS_KEYS = {
    "groups": ("name", "election", "is_leading", "fitness"),
    "vips": ("name", "address", "group", "is_held"),
    "listeners": ("name", "on", "proxy", "is_listening", "expect_healthy"),
    "peers": ("name", "state", "routes_sent"),
    "services": ("kind", "name", "provider"),
    "agents": ("name", "provider"),
}
WORKERS = (b"kubevip_dataplane.tcp", b"kubevip_proxy_http._worker")
CONTROL = (b"kubevip\0run",)

#: The lines of nftables by which a process recognizes its own table.
RANDOM_MARK = re.compile(r'original_|oif "lo" meta l4proto udp|elements = { 0x')


def allow_reading(node):
    """Prepare a node that has not started yet for `read_state`."""
    probe = Path(__file__).with_name("probe")
    node.daemon.environment = {**os.environ, "PYTHONPATH": str(probe), "KUBEVIP_TEST_SETTINGS": str(node.file.parent)}


def read_state(node, router):
    """Return the status, the settings within the processes, the kernel's routes and rules, and the router's paths."""
    status = node.status()
    state = {name: [{key: it.get(key) for key in keys} for it in status[name]] for name, keys in STATUS_KEYS.items()}
    state["routes"] = [
        line.strip() for line in run(node.host, "ip", "-4", "route", "show", "table", "all").splitlines()
    ]
    state["paths"] = {
        prefix: {hop: [it.med, sorted(it.communities), it.local_preference] for hop, it in router.paths(prefix).items()}
        for prefix in kernel_routes(router.host)
    }
    return {*_lines(state), *_read_settings(node, CONTROL), *read_proxy_state(node)}


def read_proxy_state(node):
    """Return what relays the node's traffic: routes, the workers' settings, Envoy's files and the kernel's rules."""
    routes = {f"route {route['name']}" for it in node.status()["listeners"] for route in it["routes"]}
    return {*routes, *_read_settings(node, WORKERS), *_read_envoy_files(node), *_read_rules(node)}


def _read_settings(node, programs):
    for pid in node.daemon.tree():
        if any(it in command_line(pid) for it in programs) and _send_signal(pid):
            file = node.file.with_name(str(pid))
            wait_until(lambda file=file, pid=pid: file.exists() or not command_line(pid))
            if file.exists():
                for name, settings in json.loads(file.read_text().replace(str(file.parent), "")):
                    yield from _lines(settings, name)
                file.unlink()


def _send_signal(pid):
    """Return False for a process that has just ended, or has only just started, so that the signal would end it."""
    with suppress(FileNotFoundError, ProcessLookupError):
        caught = re.search(r"SigCgt:\s+(\w+)", Path(f"/proc/{pid}/status").read_text())[1]
        if int(caught, 16) >> (signal.SIGRTMIN - 1) & 1:
            os.kill(pid, signal.SIGRTMIN)
            return True
    return False


def _read_envoy_files(node):
    """Leave out the numbers of load balancers and routes, which depend on the order in which listeners started."""
    for file in node.state.glob("envoy-*/*.json"):
        text = file.read_text().replace(str(file.parent), "")
        yield from (re.sub(r"(?<=kubevip)-\d+|(?<=routes)\.\d+", "", it) for it in _lines(json.loads(text), file.name))


def _read_rules(node):
    """Leave out the fence, which changes with each renewal, and shared chains that no listener uses any more."""
    for table in re.split(r"^table ", run(node.host, "nft", "--stateless", "list", "ruleset"), flags=re.M):
        for block in table.split("\n\n") if "fence" not in table else ():
            shared = re.search(r"chain (draw\w+)", block)
            if shared is None or table.count(shared[1]) > 1:
                yield from (line.strip() for line in block.splitlines() if not RANDOM_MARK.search(line))


def _lines(value, path=""):
    """Yield a line for each value within JSON, with its path. Items of a list that have a name are found by it."""
    if isinstance(value, list):
        value = {_name_of(it, index): it for index, it in enumerate(value)}
    if isinstance(value, dict) and value:
        for key, inner in value.items():
            yield from _lines(inner, f"{path}.{key}")
    else:
        yield f"{path} = {value}"


def _name_of(item, index):
    if not isinstance(item, dict):
        return index
    return " ".join(str(item[key]) for key in ("kind", "name", "on") if key in item) or index
