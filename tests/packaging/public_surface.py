"""The public names of the core and the shared libraries, one line each: what others build on.

`python -m tests.packaging.public_surface --write` adds the core's new names to `public_surface.txt`. A new name of a
shared library is provisional: it may change until somebody adds it to that list by hand.
"""

from __future__ import annotations

import argparse
import inspect
import sys
from collections.abc import Iterator
from enum import EnumType
from importlib import import_module
from pathlib import Path
from typing import Any

import attrs

LIST = Path(__file__).with_name("public_surface.txt")
MODULES = (
    "kubevip",
    "kubevip.abc",
    "kubevip.hookspecs",
    "kubevip.errors",
    "kubevip.control",
    "kubevip.cli",
    "kubevip.status",
    "kubevip.testing",
    *(f"kubevip_dataplane.{it}" for it in ("description", "examination", "options", "pool", "tcp", "tls", "worker")),
    *(f"kubevip_k8s{it}" for it in ("", ".leases", ".options", ".pools", ".testing")),
    *(f"kubevip_netfilter.{it}" for it in ("netlink", "nftables", "nftables_socket", "reverse_path", "translation")),
    *(f"kubevip_observing.{it}" for it in ("options", "reading", "server")),
)


def parameters(function: Any) -> Iterator[str]:
    """Yield the parameters that a caller may use: `x`, `x=` with a default, `*, x` by name only."""
    try:
        found = inspect.signature(function).parameters.values()
    except TypeError, ValueError:  # an alias of types
        return
    for parameter in found:
        if parameter.name in ("self", "cls") or parameter.name.startswith("_"):
            continue
        optional = "=" if parameter.default is not parameter.empty else ""
        kind = {parameter.KEYWORD_ONLY: "*, ", parameter.VAR_KEYWORD: "**", parameter.VAR_POSITIONAL: "*"}
        yield f"{kind.get(parameter.kind, '')}{parameter.name}{optional}"


def of_module(name: str) -> Iterator[str]:
    """Yield the names of a module, the parameters of its functions, the fields and methods of its classes."""
    module = import_module(name)
    for public in getattr(module, "__all__", None) or vars(module):
        value = getattr(module, public)
        home = getattr(value, "__module__", name) or name
        if public.startswith("_") or (not hasattr(module, "__all__") and home != name):
            continue
        if inspect.ismodule(value):
            continue
        whole = f"{name}.{public}"
        yield whole
        is_ours = home.startswith("kubevip") and (inspect.isclass(value) or inspect.isfunction(value))
        if is_ours and not isinstance(value, EnumType):  # an enum's parameters are Python's, and vary with its version
            yield from (f"{whole}({parameter})" for parameter in parameters(value))
        if not is_ours or not inspect.isclass(value):
            continue
        fields = {field.name.lstrip("_") for field in attrs.fields(value)} if attrs.has(value) else set()
        ours = [base for base in value.__mro__ if base.__module__.startswith("kubevip")]
        members = {member for base in ours for member in vars(base) if not member.startswith("_")} | fields
        for member in sorted(members):
            yield f"{whole}.{member}"
            function = inspect.getattr_static(value, member, None)
            if inspect.isfunction(function):
                yield from (f"{whole}.{member}({parameter})" for parameter in parameters(function))


def of_command_line() -> Iterator[str]:
    """Yield every command with its arguments."""
    try:
        main = import_module("kubevip_daemon._cli.main")
    except ImportError:  # the first release
        main = import_module("kubevip_daemon._cli")
    parser = main._make_parser()
    main._add_plugin_commands(parser)
    yield from _arguments("kubevip", parser.whole)


def _arguments(name: str, parser: argparse.ArgumentParser) -> Iterator[str]:
    for action in parser._actions:
        if isinstance(action, argparse._SubParsersAction):
            for command, below in action.choices.items():
                yield f"{name} {command}"
                yield from _arguments(f"{name} {command}", below)
        else:
            yield from (f"{name} {option}" for option in action.option_strings if option not in ("-h", "--help"))


def surface() -> list[str]:
    """Return everything, sorted."""
    return sorted({*(line for module in MODULES for line in of_module(module)), *of_command_line()})


def is_of_the_core(line: str) -> bool:
    """Return whether a name belongs to the core or the command line, and not to a shared library."""
    return not line.startswith("kubevip_")


if __name__ == "__main__":
    if "--write" in sys.argv:
        LIST.write_text("\n".join(sorted({*LIST.read_text().splitlines(), *filter(is_of_the_core, surface())})) + "\n")
    else:
        print("\n".join(surface()))
