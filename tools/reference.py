"""Write the pages of the reference that are made from the code: `python tools/reference.py PAGE` prints one.

`make site` adds "keys", "options" and "names" to the site. `make reference` writes "metrics" and "status" into docs/.
"""

from __future__ import annotations

import argparse
import ast
import inspect
import json
import re
from collections.abc import Iterable, Iterator, Mapping, Sequence
from enum import Enum
from functools import cache
from importlib import import_module
from itertools import pairwise
from types import NoneType, UnionType
from typing import Annotated, Any, Literal, Union, get_args, get_origin

import attrs

from kubevip import BackendCheck, Duration, Kind
from kubevip._config.structuring.scalars import key_of
from kubevip._plugins.builtin import StaticConfig
from kubevip._plugins.registry import PluginRegistry
from kubevip.status import ProblemKind, ServiceDetail, Status
from kubevip_commands._grammar import read_grammar
from kubevip_metrics._observer import Metrics
from kubevip_source_file._native.shape import KINDS, NativeFile, NativeGroup, NativeLoadBalancer, NativeVirtualIP
from kubevip_source_file.plugin import FileConfig

PUBLIC_MODULES = (
    "kubevip",
    *(f"kubevip.{it}" for it in ("abc", "hookspecs", "errors", "control", "status", "cli", "testing")),
)
TYPE_NAMES = {
    "str": "text",
    "int": "whole number",
    "float": "number",
    "bool": "`true` or `false`",
    "object": "see its section",
    "IPv4Address": "IPv4 address",
    "IPv6Address": "IPv6 address",
    "IPv4Network": "IPv4 network",
    "IPv6Network": "IPv6 network",
}


def table(head: Sequence[str], rows: Iterable[Sequence[str]]) -> str:
    """Return a table in Markdown."""
    first, *others = ("| " + " | ".join(cell.replace("|", r"\|") for cell in row) + " |" for row in (head, *rows))
    return "\n".join((first, "|---" * len(head) + "|", *others))


def keys_page() -> Iterator[str]:
    """Yield the paragraphs of the page that lists the keys of the native format."""
    yield "# All keys"
    yield "Every key of the native format. [Configuration](configuration.md) explains them, and the other defaults."
    for title, cls in sections():
        if rows := list(keys_of(cls)):
            yield f"## {title}"
            yield table(("key", "type", "default"), rows)


def sections() -> Iterator[tuple[str, Any]]:
    """Yield each part of a file, and the class that it is read into."""
    registry = PluginRegistry.load()
    yield "The file", NativeFile
    yield "`groups.NAME`", NativeGroup
    yield "`virtualIPs[]`", NativeVirtualIP
    yield "`loadBalancers[]`", NativeLoadBalancer
    yield "`loadBalancers[].healthCheck`", BackendCheck
    for name, provider in registry.providers(Kind.CHECK).items():
        yield f"`groups.NAME.healthCheck` with `type: {name}`", provider.config
    for section, kind in KINDS.items():
        for name, provider in registry.providers(kind).items():
            if provider.config not in (FileConfig, StaticConfig):  # no file names these
                yield f"`{section}.{name}`", provider.config
            if provider.options is not None:
                place = "virtualIPs[].announce[]" if kind is Kind.ANNOUNCER else "loadBalancers[]"
                yield f"`{place}.{name}`", provider.options


def keys_of(cls: Any, prefix: str = "") -> Iterator[tuple[str, str, str]]:
    """Yield the name, type and default of each key of a class, and of the classes within it."""
    for field in attrs.fields(attrs.resolve_types(cls)):
        if field.init:
            key = prefix + key_of(field)
            yield f"`{key}`", show_type(field.type), show_default(field)
            yield from keys_within(field.type, key)


def keys_within(kind: Any, key: str) -> Iterator[tuple[str, str, str]]:
    """Yield the keys below `key`, whose value has the type `kind`."""
    if isinstance(kind, type) and attrs.has(kind):
        yield from keys_of(kind, f"{key}.")
    steps: dict[object, str] = {tuple: "[]", Mapping: ".NAME", dict: ".NAME"}
    for inner in get_args(kind):
        yield from keys_within(inner, key + steps.get(get_origin(kind), ""))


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
        return f"list ({show_type(inner[0])})"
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
        return f"`{value:g}s`"
    return f"`{json.dumps(value.value if isinstance(value, Enum) else value, default=str)}`"


def options_page() -> Iterator[str]:
    """Yield the paragraphs of the page that lists all commands with their options."""
    yield "# All options"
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


def plain(text: str) -> str:
    """Keep Markdown from reading links or tags into a help text; code in backticks stays."""
    parts = text.split("`")
    parts[::2] = [part.replace("[", r"\[").replace("<", "&lt;") for part in parts[::2]]
    return "`".join(parts)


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
        "The extra `metrics` serves these to Prometheus; [operations.md](operations.md#metrics) says how to switch it\n"
        "on. Those whose names begin with `process_` are about the control process, and are not listed here."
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


def names_page() -> Iterator[str]:
    """Yield the paragraphs of the page that explains the public names, from their source."""
    yield "# All public names"
    yield "The names that [plugins](plugins.md) and [programs](programs.md) may use. They stay in every release."
    for module in map(import_module, PUBLIC_MODULES):
        yield f"## `{module.__name__}`"
        yield prose(module.__doc__ or "")
        for name in sorted(getattr(module, "__all__", None) or definitions(module.__name__), key=str.lower):
            found = find_definition(module.__name__, name)
            if found is not None and (name == "__version__" or not name.startswith("_")):
                yield f"### `{module.__name__}.{name}`"
                yield from explain(*found)


@cache
def definitions(module: str) -> dict[str, tuple[ast.stmt, str]]:
    """Return the statement that defines each name of a module, and its explanation."""
    source = inspect.getsource(import_module(module))
    return dict(members(ast.parse(source).body, source.splitlines()))


def members(body: Sequence[ast.stmt], lines: Sequence[str]) -> Iterator[tuple[str, tuple[ast.stmt, str]]]:
    """Yield the definitions of a module or class. A value's explanation is a string below it, or a comment."""
    for node, below in pairwise((*body, None)):
        if isinstance(node, ast.ClassDef | ast.FunctionDef | ast.AsyncFunctionDef):
            yield node.name, (node, ast.get_docstring(node) or "")
        elif isinstance(node, ast.Assign | ast.AnnAssign):
            target = node.targets[0] if isinstance(node, ast.Assign) else node.target
            said = below.value.value if isinstance(below, ast.Expr) and isinstance(below.value, ast.Constant) else ""
            beside = re.search(r"  #:? (.*)", lines[node.lineno - 1]) or re.match(r"#: (.*)", lines[node.lineno - 2])
            yield ast.unparse(target), (node, inspect.cleandoc(str(said)) or (beside[1] if beside else ""))


def find_definition(module: str, name: str) -> tuple[ast.stmt, str, str] | None:
    """Return a name's statement, its explanation and its module, wherever the module has imported it from."""
    if name in definitions(module):
        return (*definitions(module)[name], module)
    for node in ast.walk(ast.parse(inspect.getsource(import_module(module)))):
        if isinstance(node, ast.ImportFrom) and node.module and any(it.name == name for it in node.names):
            return find_definition(node.module, name)
    return None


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


def prose(docstring: str) -> str:
    """Return a docstring as Markdown: each list and each `:param` begins a paragraph, and indented text is code."""
    text = re.sub(r"(?m)^:param (\w+):", r"\n`\1`:", docstring)
    text = re.sub(r"(?m)^:raises (\w+):", r"\nRaises `\1`:", text)
    text = re.sub(r"(?m)^(?![-\d ])(.+)\n(?=- |1\. )", r"\1\n\n", text)
    return "\n\n".join(it if it.startswith("    ") else plain(it) for it in re.split(r"\n{2,}", text.strip("\n")))


def main() -> None:
    """Print the page that the command line names."""
    pages = {
        "keys": keys_page,
        "options": options_page,
        "metrics": metrics_page,
        "status": status_page,
        "names": names_page,
    }
    parser = argparse.ArgumentParser(description=__doc__)
    parser.add_argument("page", choices=pages)
    print(*filter(None, pages[parser.parse_args().page]()), sep="\n\n")


if __name__ == "__main__":
    main()
