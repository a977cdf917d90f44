"""Write the pages of docs/reference that are made from the code. `make reference` runs this."""

from __future__ import annotations

import inspect
import json
import re
import tomllib
from collections.abc import Iterable, Iterator, Mapping, Sequence
from enum import Enum
from functools import cache
from importlib import import_module
from pathlib import Path
from types import NoneType, UnionType
from typing import Annotated, Any, Literal, Union, get_args, get_origin

import attrs
from docstrings import definitions, members, plain, prose
from plugin_api import names_page

from kubevip import BackendCheck, Duration, Kind
from kubevip._plugins.builtin import StaticConfig
from kubevip._plugins.registry import PluginRegistry
from kubevip._structuring.scalars import key_of
from kubevip.status import ProblemKind, ServiceDetail, Status
from kubevip_commands._grammar import read_grammar
from kubevip_metrics._observer import Metrics
from kubevip_source_file._native.shape import (
    NativeFile,
    NativeGroup,
    NativeHealthCheck,
    NativeLoadBalancer,
    NativeVirtualIP,
)
from kubevip_source_file._original.shape import (
    OriginalAddress,
    OriginalBackend,
    OriginalFile,
    OriginalLoadBalancer,
    OriginalPeer,
)
from kubevip_source_file.plugin import FileConfig

ROOT = Path(__file__).parents[1]
REFERENCE = ROOT / "docs" / "reference"
DESCRIBED_ELSEWHERE = (
    BackendCheck,
    NativeGroup,
    NativeHealthCheck,
    NativeLoadBalancer,
    NativeVirtualIP,
    OriginalAddress,
)
TYPE_NAMES = {
    "str": "text",
    "int": "whole number",
    "float": "number",
    "bool": "`true` or `false`",
    "object": "see the description",
    "IPv4Address": "IPv4 address",
    "IPv6Address": "IPv6 address",
    "IPv4Network": "IPv4 network",
    "IPv6Network": "IPv6 network",
}


def table(head: Sequence[str], rows: Iterable[Sequence[str]]) -> str:
    """Return a table in Markdown."""
    first, *others = ("| " + " | ".join(cell.replace("|", r"\|") for cell in row) + " |" for row in (head, *rows))
    return "\n".join((first, "|---" * len(head) + "|", *others))


#: The pages for the providers of each kind: the page's name, its title, and its introduction.
PROVIDER_PAGES = {
    Kind.ELECTION: ("elections", "Elections", "An election decides which node holds a group of virtual IPs."),
    Kind.ANNOUNCER: (
        "announcers",
        "Announcers",
        "An announcer makes a virtual IP reachable on the node that holds it.",
    ),
    Kind.PROXY: ("proxies", "Proxies", "A proxy runs load balancers."),
    Kind.CHECK: ("checks", "Checks", "A check tests whether a node is healthy enough to hold a group."),
    Kind.SOURCE: ("sources", "Sources", "A source supplies virtual IPs, load balancers or backends."),
    Kind.AGENT: ("agents", "Agents", "An agent does a job in the background, on every node that configures it."),
    Kind.OBSERVER: ("observers", "Observers", "An observer reports what a node does."),
}
HOW_TO_READ = (
    "[Configuration](index.md) explains how to write values. You can edit a key without downtime, unless its\n"
    'entry says "an edit interrupts traffic".\n'
    "[Keys that interrupt](../../how-to/operate/apply.md#keys-that-interrupt) has the details."
)


def file_page() -> Iterator[str]:
    """Yield the paragraphs of the page for the keys that belong to no provider."""
    yield "# Groups, virtual IPs and load balancers"
    yield HOW_TO_READ
    for title, cls, owner in (
        ("Top-level keys", NativeFile, ""),
        ("Groups", NativeGroup, "groups"),
        ("Health checks of groups", NativeHealthCheck, ""),
        ("Virtual IPs", NativeVirtualIP, "virtualIPs"),
        ("Load balancers", NativeLoadBalancer, "loadBalancers"),
        ("Health checks of backends", BackendCheck, ""),
    ):
        yield f"## {title}"
        yield from describe_class(cls, owner)


def original_page() -> Iterator[str]:
    """Yield the paragraphs of the page for the keys of kube-vip's format."""
    yield "# Keys of the original format"
    yield (
        "[The original format](../../how-to/migrate/from-kube-vip.md#original-format) has an example, and the\n"
        "environment variables that override these keys."
    )
    yield from describe_class(OriginalFile, "")
    for title, cls in (
        ("Keys of a peer", OriginalPeer),
        ("Keys of a load balancer", OriginalLoadBalancer),
        ("Keys of a backend", OriginalBackend),
    ):
        yield f"## {title}"
        yield from describe_class(cls, "")


def providers_page(kind: Kind) -> Iterator[str]:
    """Yield the paragraphs of the page for the providers of one kind."""
    section, title, introduction = PROVIDER_PAGES[kind]
    registry = PluginRegistry.load()
    yield f"# {title}"
    yield introduction
    yield HOW_TO_READ
    for name, provider in sorted(registry.providers(kind).items()):
        if provider.config in (FileConfig, StaticConfig):
            continue  # no file names these
        yield f"## {name}"
        extra = read_extras().get(f"{kind.value}.{name}")
        yield f"Needs the [extra](../extras.md) `{extra}`." if extra else "Needs no extra."
        if kind is Kind.CHECK:
            yield f"Write these keys in `groups.NAME.healthCheck`, beside `type: {name}`."
        elif attrs.fields(provider.config):
            yield f"Write these keys in `{section}.{name}`."
        agent = registry.provider(Kind.AGENT, name)
        if kind is Kind.SOURCE and agent is not None and agent.config is provider.config:
            yield f"This source only starts the [agent `{name}`](agents.md#{name}), and has the same keys."
            continue
        yield from describe_class(provider.config, f"{kind.value} {name}")
        if provider.options is not None:
            place = "virtualIPs[].announce[]" if kind is Kind.ANNOUNCER else "loadBalancers[]"
            yield f"### Options of {name}"
            yield f"Write these keys in `{place}.{name}`."
            yield from describe_class(provider.options, f"{kind.value} {name} options")


def describe_class(cls: Any, owner: str) -> Iterator[str]:
    """Yield the introduction and the keys of a class. `owner` names its row in the table of keys that interrupt."""
    yield prose(inspect.getdoc(cls) or "")
    interrupting = read_interrupting_keys().get(owner, [])
    entries = list[str]()
    for key, field, meaning in keys_of(cls):
        facts = [show_type(field.type), show_default(field)]
        path = key.replace("[]", "") + "."
        if any(not it or path.startswith(f"{it}.") for it in interrupting):
            facts.append("an edit interrupts traffic")
        if "old_key" in field.metadata:
            facts.append(f"also spelled `{field.metadata['old_key']}`")
        entries.append(f"- **`{key}`** ({'; '.join(filter(None, facts))}). {plain(' '.join(meaning.split()))}")
    yield "\n".join(entries)


@cache
def read_interrupting_keys() -> dict[str, list[str]]:
    """Return the keys whose edit interrupts, by owner; "" stands for all.

    tests/integration/changes/test_edits.py compares that table with what a running daemon does.
    """
    listed = (REFERENCE.parent / "how-to/operate/apply.md").read_text().partition("## Keys that interrupt")[2]
    found = dict[str, list[str]]()
    for owner, keys in re.findall(r"^\| (.+?) \| (.+?) \|", listed, re.MULTILINE):
        found.setdefault(owner.replace("`", ""), []).extend(re.findall(r"`(.+?)`", keys) or [""])
    return found


def keys_of(cls: Any, prefix: str = "") -> Iterator[tuple[str, attrs.Attribute[Any], str]]:
    """Yield the name, field and description of each key of a class, and of the classes within it."""
    meanings = dict[str, str]()
    for base in filter(attrs.has, reversed(cls.__mro__)):
        body = getattr(definitions(base.__module__)[base.__name__][0], "body", ())
        lines = inspect.getsource(import_module(base.__module__)).splitlines()
        meanings |= {name: meaning for name, (_, meaning) in members(body, lines)}
    for field in attrs.fields(attrs.resolve_types(cls)):
        if field.init:
            key = prefix + key_of(field)
            yield key, field, meanings[field.name]
            yield from keys_within(field.type, key)


def keys_within(kind: Any, key: str) -> Iterator[tuple[str, attrs.Attribute[Any], str]]:
    """Yield the keys below `key`, whose value has the type `kind`, unless that type is described elsewhere."""
    if isinstance(kind, type) and attrs.has(kind) and kind not in DESCRIBED_ELSEWHERE:
        yield from keys_of(kind, f"{key}.")
    steps: dict[object, str] = {tuple: "[]", Mapping: ".NAME", dict: ".NAME"}
    for inner in get_args(kind):
        yield from keys_within(inner, key + steps.get(get_origin(kind), ""))


def read_project(directory: Path) -> dict[str, Any]:
    """Return the table `project` of the pyproject.toml in a directory."""
    project: dict[str, Any] = tomllib.loads((directory / "pyproject.toml").read_text())["project"]
    return project


def read_extras() -> dict[str, str]:
    """Return the extra that brings each provider and command, by names such as "election.raft"."""
    return {name: it.replace("_", "-") for name, it in read_project(ROOT)["entry-points"]["kubevip.extras"].items()}


def extras_page() -> Iterator[str]:
    """Yield the paragraphs of the page that lists the extras."""
    yield "# Extras"
    yield (
        "An *extra* is an optional feature of kubevip. When you\n"
        "[install kubevip from wheels](../how-to/install/bare-metal.md#install-from-wheels), you list the extras\n"
        "that you want, as in\n"
        "`dist/install DIRECTORY raft,arp,tcp`. Without any extra, kubevip can read a configuration, but its only\n"
        "election is `single`, in which one node always holds the virtual IPs. If a configuration needs an extra that\n"
        "is not installed, the error names that extra."
    )
    yield "The extra `all` lacks only `envoy` and `listen`. `listen` needs scapy, which is [under the GPL](licence.md)."
    rows = list[tuple[str, str, str]]()
    for extra, requirements in sorted(read_project(ROOT)["optional-dependencies"].items()):
        names = [name.split(".") for name, it in read_extras().items() if it == extra]
        features = ", ".join(f"{kind} `{name}`" for kind, name in names)
        rows.append((f"`{extra}`", features, ", ".join(f"`{it}`" for it in requirements)))
    yield table(("extra", "features", "installs"), rows)


def chart_page() -> Iterator[str]:
    """Yield the paragraphs of the page that shows the chart's values."""
    values = (ROOT / "tools/helm/values.yaml").read_text().replace("@REPOSITORY@", "kubevip")
    yield "# Values of the Helm chart"
    yield "These are all values of the chart, with their defaults. See also [how to get it](kubernetes.md#the-chart)."
    yield f"```yaml\n{values}```"


def show_type(kind: Any) -> str:
    """Say in words what a file may have for a type."""
    origin = get_origin(kind)
    inner = get_args(kind)
    if origin is Annotated:
        return show_type(inner[0])
    if origin in (Union, UnionType):
        return " or ".join(show_type(it) for it in inner if it is not NoneType)
    if origin is Literal:
        return ", ".join(f"`{it}`" for it in inner)
    if origin is tuple:
        return f"list, each entry: {show_type(inner[0])}"
    if origin in (Mapping, dict) or attrs.has(kind):
        return "mapping"
    if isinstance(kind, type) and issubclass(kind, Enum):
        return ", ".join(f"`{it.value}`" for it in kind)
    name: str = kind.__name__
    return TYPE_NAMES.get(name, name.lower())


def show_default(field: attrs.Attribute[Any]) -> str:
    """Return the default of a key as a file would have it."""
    value: Any = field.default
    if value is attrs.NOTHING:
        return "required"
    if value in (None, "", (), {}) or attrs.has(type(value)) or hasattr(value, "factory"):
        return ""
    if isinstance(value, int | float) and Duration in (field.type, *get_args(field.type)):
        return f"default `{value:g}s`"
    return f"default `{json.dumps(value.value if isinstance(value, Enum) else value, default=str)}`"


def options_page() -> Iterator[str]:
    """Yield the paragraphs of the page that lists all commands with their options."""
    yield "# Command-line options"
    yield "Every command, as `--help` describes it. [Commands](commands.md) has examples and exit codes."
    for syntax in read_grammar():
        yield f"## {' '.join(syntax.path)}"
        yield plain(syntax.summary)
        lines = [f"- `{name}`: {plain(summary)}" for name, summary in syntax.commands.items()]
        for it in syntax.arguments:
            if "--help" not in it.names:
                usage = f"{', '.join(it.names)} {it.value}".strip()
                lines.append(f"- `{usage}`: {plain(it.summary)}".removesuffix(": "))
        yield "\n".join(lines)


def metrics_page() -> Iterator[str]:
    """Yield the paragraphs of docs/reference/metrics.md."""
    rows = list[tuple[str, ...]]()
    for family in Metrics(kube_vip_names=True).collect({}):
        name = family.name + "_total" * (family.type == "counter")
        # A metric of the status knows its labels; a counted one has samples from the start.
        sampled = sorted({label for sample in family.samples for label in sample.labels} - {"le"})
        labels = ", ".join(f"`{label}`" for label in getattr(family, "_labelnames", None) or sampled)
        rows.append((f"`{name}`", family.type, labels, family.documentation))
    head = ("metric", "type", "labels", "meaning")
    yield "# Metrics"
    yield (
        "This page lists the metrics that kubevip exports to Prometheus. They need the extra `metrics`, and\n"
        "[Monitoring](../how-to/operate/monitoring.md) says how to enable them. kubevip also exports the usual\n"
        "`process_` metrics for its control process, which are not listed here."
    )
    yield table(head, sorted(row for row in rows if row[0].startswith("`kubevip_")))
    yield "With `kubeVipNames` also these, which dashboards of kube-vip read:"
    yield table(head, sorted(row for row in rows if row[0].startswith("`kube_vip_")))


def status_page() -> Iterator[str]:
    """Yield the paragraphs of docs/reference/status-json.md."""
    yield "# The status as JSON"
    yield (
        "`kubevip status --json` prints one object, a [`Status`](#status). Later versions add keys, and remove none.\n"
        "Times are seconds since 1970. Null means that the node does not know the value."
    )
    yield "In Python, `kubevip.status.read_status` turns the answer of any version into values of these types."
    for row in dict.fromkeys((*row_types(Status), ServiceDetail)):
        yield f"## {row.__name__}"
        yield inspect.getdoc(row) or ""
        said = remarks(row)
        keys = [
            (f"`{key.rstrip('_')}`", json_type(kind), said.get(key, "")) for key, kind in row.__annotations__.items()
        ]
        yield table(("key", "type", "meaning"), keys)
    yield "## Kinds of problems"
    yield "These are the core's values of `kind`."
    yield table(("kind", "meaning"), ((f"`{it}`", remarks(ProblemKind)[it.name]) for it in ProblemKind))
    yield "Plugins add these kinds."
    yield table(("kind", "provider", "meaning"), list_plugin_problems())


def list_plugin_problems() -> Iterator[tuple[str, str, str]]:
    """Yield each kind of problem that a provider declares, with the provider's name and the meaning."""
    registry = PluginRegistry.load(None)
    for kind in Kind:
        for name, provider in sorted(registry.providers(kind).items()):
            for problem, meaning in provider.problem_kinds.items():
                yield f"`{problem}`", f"{kind.value} `{name}`", meaning


def row_types(kind: Any) -> Iterator[Any]:
    """Yield the rows of the status that a type consists of, the outer ones first."""
    if hasattr(kind, "_fields"):
        yield kind
    for inner in kind.__annotations__.values() if hasattr(kind, "_fields") else get_args(kind):
        yield from row_types(inner)


def remarks(cls: type) -> dict[str, str]:
    """Return the comment behind each name of a class."""
    return dict(re.findall(r"^    (\w+)\b.*  #: (.*)$", inspect.getsource(cls), re.MULTILINE))


def json_type(kind: Any) -> str:
    """Name a type of the status as JSON has it."""
    origin = get_origin(kind)
    arguments = get_args(kind)
    if origin is UnionType:
        return " or ".join(map(json_type, arguments))
    if origin is tuple:
        return f"list of {json_type(arguments[0])}"
    if hasattr(kind, "_fields"):
        return f"[{kind.__name__}](#{kind.__name__.lower()})"
    return "object" if origin is Mapping else "null" if kind is NoneType else TYPE_NAMES[kind.__name__]


def write_pages() -> dict[str, str]:
    """Return the text of each page, by its path below docs/reference."""
    pages = {
        "configuration/file.md": file_page(),
        "configuration/original-keys.md": original_page(),
        **{f"configuration/{name}.md": providers_page(kind) for kind, (name, *_) in PROVIDER_PAGES.items()},
        "cli.md": options_page(),
        "chart.md": chart_page(),
        "extras.md": extras_page(),
        "metrics.md": metrics_page(),
        "status-json.md": status_page(),
        "plugin-api.md": names_page(),
    }
    return {path: "\n\n".join(filter(None, paragraphs)) + "\n" for path, paragraphs in pages.items()}


if __name__ == "__main__":
    for page, content in write_pages().items():
        (REFERENCE / page).write_text(content)
