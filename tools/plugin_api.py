"""Makes docs/reference/plugin-api.md, which explains each public name once, by kind of plugin. reference.py writes it.

The names come from the public modules. `SECTIONS` only orders them: a name that it omits appears under its module.
"""

from __future__ import annotations

import ast
import inspect
import re
from collections.abc import Iterator, Sequence
from importlib import import_module
from typing import NamedTuple

from docstrings import definitions, members, prose

PUBLIC_MODULES = (
    "kubevip",
    *(f"kubevip.{it}" for it in ("abc", "hookspecs", "errors", "control", "status", "cli", "testing")),
)


class Section(NamedTuple):
    """The names for one kind of plugin, without the prefix "kubevip." and separated by spaces.

    If several sections list a name, the first one explains it, and the others link to it.
    """

    title: str
    purpose: str
    required: str
    optional: str = ""
    other: str = ""


SECTIONS = (
    Section(
        "All plugins",
        "Offer a service to the core, and use the daemon that runs it.",
        required="hookimpl Provider Host",
        optional="abc.SupportsHandover abc.SupportsRequests abc.SupportsStatus",
        other="Handover Will testing.check_plugin testing.check_provider testing.make_host testing.running_app"
        " testing.RunningApp",
    ),
    Section(
        "Checks",
        "Test whether a node is healthy enough to hold a group.",
        required="hookspecs.kubevip_checks abc.Check Target CheckResult",
        other="CheckProvider testing.check_health_check",
    ),
    Section(
        "Proxies",
        "Relay the traffic of clients to backends.",
        required="hookspecs.kubevip_proxies abc.Proxy Listener Serving Backend Tenure ListenerHealth errors.ProxyError",
        optional="abc.SupportsHandover abc.SupportsEdits abc.SupportsStandby abc.SupportsQuickClose"
        " abc.SupportsSlowStart",
        other="ProxyProvider Standby BackendCheck CheckStep BackendHealth RouteHealth RequestCounts Latencies"
        " testing.check_proxy",
    ),
    Section(
        "Announcers",
        "Make a virtual IP reachable on the node that holds it.",
        required="hookspecs.kubevip_announcers abc.Announcer VirtualIP Tenure Health Level errors.AnnounceError",
        optional="abc.SupportsHandover abc.SupportsBatches abc.SupportsOptions abc.SupportsOutages"
        " abc.SupportsPreparation abc.SupportsRelief abc.SupportsSlowStart abc.SupportsTakeover",
        other="AnnouncerProvider errors.AddressInUse testing.check_announcer testing.Wire testing.make_tenure"
        " testing.ManualTenure",
    ),
    Section(
        "Elections",
        "Decide which node holds a group of virtual IPs.",
        required="hookspecs.kubevip_elections abc.Election Candidacy Leading Following errors.ElectionError",
        optional="abc.SupportsHandover abc.SupportsFitness abc.SupportsMarks abc.SupportsMembers abc.SupportsPlacement"
        " abc.SupportsReasons abc.SupportsRelief",
        other="ElectionProvider Leadership Cause Lease Placement FitnessScale testing.check_election"
        " testing.check_handover testing.Store",
    ),
    Section(
        "Sources",
        "Supply virtual IPs, load balancers or backends.",
        required="hookspecs.kubevip_config_sources abc.ConfigSource Feed Desired errors.SourceError",
        optional="abc.SupportsLoad",
        other="SourceProvider VirtualIP Backend Group NodeCheck LoadBalancer AgentItem Instance Section Problem"
        " Severity Place Places testing.check_source testing.Edits",
    ),
    Section(
        "Agents",
        "Do a job in the background.",
        required="hookspecs.kubevip_agents abc.Agent Health Level errors.AgentError",
        other="AgentProvider testing.check_agent",
    ),
    Section(
        "Observers",
        "React to failovers and other events.",
        required="hookspecs.kubevip_observers abc.Observer Event",
        optional="abc.SupportsHistory abc.SupportsPeers",
        other="ObserverProvider testing.check_observer",
    ),
    Section(
        "Commands",
        "Add a subcommand to `kubevip`.",
        required="hookspecs.kubevip_commands Command",
        other="control.Client",
    ),
    Section(
        "Machine readers",
        "Read the network interfaces on a system other than Linux.",
        required="hookspecs.kubevip_machine Machine Interface",
    ),
)


class Entry(NamedTuple):
    """One definition, which several public modules may export."""

    module: str
    name: str
    aliases: Sequence[str]
    """The full names under which the other public modules export it."""


def names_page() -> Iterator[str]:
    """Yield the paragraphs of the page."""
    entries = list_entries()
    unprinted = dict(entries)
    yield "# Plugin API"
    yield "[Plugins and programs](../how-to/extend/plugins.md) may use these names. Every later release keeps them."
    yield "## Start here"
    yield (
        "Read the required names of all plugins, and then those of your kind of plugin. Implement an optional\n"
        "protocol only if you want its feature. [The last section](#other-names-by-module) has the remaining names,\n"
        "such as the types for configuration keys."
    )
    rows = [f"| [{it.title}](#{make_anchor(it.title)}) | {it.purpose} |" for it in SECTIONS]
    yield "\n".join(("| Section | Purpose |", "|---|---|", *rows))
    for section in SECTIONS:
        yield f"## {section.title}"
        yield section.purpose
        yield from describe_part(f"{section.title}: required names", section.required, entries, unprinted)
        yield from describe_part(f"{section.title}: optional protocols", section.optional, entries, unprinted)
        yield from describe_part(f"{section.title}: other types and tests", section.other, entries, unprinted)
    yield "## Other names, by module"
    yield "Each module lists only the names that the sections above do not explain."
    for module in PUBLIC_MODULES:
        yield f"### `{module}`"
        yield prose(import_module(module).__doc__ or "")
        for name, entry in unprinted.items():
            if name.rpartition(".")[0] == module:
                yield from describe_entry(name, entry)


def describe_part(title: str, listed: str, entries: dict[str, Entry], unprinted: dict[str, Entry]) -> Iterator[str]:
    """Yield one part of a section, and remove its names from `unprinted`."""
    names = [f"kubevip.{it}" for it in listed.split()]
    if unknown := [it for it in names if it not in entries]:
        raise LookupError(f"{title}: no such public names: {', '.join(unknown)}")
    if names:
        yield f"### {title}"
    if links := [f"[`{it}`](#{make_anchor(it)})" for it in names if it not in unprinted]:
        yield f"Explained above: {', '.join(links)}."
    for name in names:
        if name in unprinted:
            yield from describe_entry(name, unprinted.pop(name))


def describe_entry(name: str, entry: Entry) -> Iterator[str]:
    """Yield the heading and the explanation of a definition. A link to any of its names leads to the heading."""
    yield "".join(f'<a id="{make_anchor(it)}"></a>' for it in entry.aliases)
    yield f"#### `{name}`"
    yield from explain(*definitions(entry.module)[entry.name], entry.module)
    for alias in entry.aliases:
        yield f"You can also import this name from `{alias.rpartition('.')[0]}`."


def make_anchor(heading: str) -> str:
    """Return the anchor that GitHub and the site give to a heading."""
    return re.sub(r"[^\w\- ]", "", heading.lower()).replace(" ", "-")


def list_entries() -> dict[str, Entry]:
    """Return every public definition, by its full name in the first of `PUBLIC_MODULES` that exports it."""
    exports = dict[tuple[str, str], list[str]]()
    for module in PUBLIC_MODULES:
        names = getattr(import_module(module), "__all__", None) or definitions(module)
        # Names that differ only in case share an anchor, and the later one gets a suffix. Links rely on `Relay` coming
        # before `relay`.
        for name in sorted(names, key=lambda it: (it.lower(), it)):
            if name == "__version__" or not name.startswith("_"):
                exports.setdefault((find_home(module, name), name), []).append(f"{module}.{name}")
    return {first: Entry(home, name, aliases) for (home, name), (first, *aliases) in exports.items()}


def find_home(module: str, name: str) -> str:
    """Return the module that defines `name`, which `module` may have imported."""
    if name in definitions(module):
        return module
    for node in ast.walk(ast.parse(inspect.getsource(import_module(module)))):
        if isinstance(node, ast.ImportFrom) and node.module and any(it.name == name for it in node.names):
            return find_home(node.module, name)
    raise LookupError(f"{module} neither defines nor imports the public name {name}")


def explain(node: ast.stmt, said: str, module: str) -> Iterator[str]:
    """Yield the signature and the explanation of a definition, and those of a class's public members."""
    yield f"```python\n{signature(node)}\n```"
    yield prose(said)
    lines = inspect.getsource(import_module(module)).splitlines()
    for name, (member, explanation) in members(node.body if isinstance(node, ast.ClassDef) else (), lines):
        if name == "__init__" or not name.startswith("_"):
            yield f"- `{signature(member)}`"
            yield re.sub(r"(?m)^(?=.)", "    ", prose(explanation))


def signature(node: ast.stmt) -> str:
    """Return the first line of a definition."""
    return next(line for line in ast.unparse(node).splitlines() if not line.startswith("@")).removesuffix(":")
