"""Static conformance checks of a plugin, which open no service. Authors of plugins call them in their tests.

They check the entry module (the module that the plugin's entry point names) and its providers. A provider describes one
service that the plugin offers: its name, its configuration class, and the function that opens it.
"""

from __future__ import annotations

import ast
import inspect
import os
import subprocess
import sys
import textwrap
from itertools import pairwise
from types import ModuleType

import attrs

from kubevip._contract.desired import Kind, Section
from kubevip._contract.places import Places
from kubevip._plugins.plugin import Origin, Plugin, load_plugin
from kubevip._structuring.structure import structure
from kubevip.abc import AnyProvider
from kubevip.errors import ConfigError, PluginError
from kubevip_testing._duty import require

#: Parts of the standard library that cost a node memory or time to import and that an entry module can do without.
HEAVY = frozenset(
    ("asyncio", "email", "http", "multiprocessing", "pydoc", "sqlite3", "ssl", "tkinter", "unittest", "xml")
)

#: attrs loads its validators and converters on first use. `_missing_stdlib_info` is part of Python 3.15, but
#: `sys.stdlib_module_names` lacks it.
_ALLOWED = frozenset(("kubevip", "attr", "attrs", "_missing_stdlib_info"))

_LIGHT = "a plugin's entry module imports kubevip, the standard library and configuration classes only"
_DOCUMENTED = "every field of a configuration class is documented below it"

_LIST_IMPORTS = """
import importlib, sys
from kubevip import *
before = set(sys.modules)
importlib.import_module(sys.argv[1])
print("\\n".join(sorted(set(sys.modules) - before)))
"""


def check_plugin(module: ModuleType) -> Plugin:
    """Check your plugin's entry module, which is the module that the plugin's entry point names.

    The check loads the module's hooks, which must yield at least one provider or command. It runs `check_provider` on
    each provider.

    The check also imports the entry module in a separate Python process, and looks at which other modules are loaded as
    a result. The entry module must not load third-party libraries, or large parts of the standard library such as
    `asyncio` and `ssl`. Import those inside the function that opens your service.

    This function returns the loaded plugin, with its providers and commands.

    :raises AssertionError: if the module breaks a rule; the message names the rule.
    """
    name = module.__name__
    try:
        plugin = load_plugin(Origin(name=name, distribution="the module under test", load=lambda: module))
    except PluginError as error:
        raise AssertionError(str(error)) from error
    require(bool(plugin.names), "a plugin provides something", f"no hook of {name} yields anything")
    for kind, provider in plugin.providers:
        check_provider(provider)
        require(
            kind is not Kind.PROXY or bool(provider.protocols),
            "a proxy lists its protocols, or nothing can use it",
            f"protocols of {provider.name!r} is empty",
        )
    for command in plugin.commands:
        _check_summary(command.name, command.summary)
    _check_imports(name)
    return plugin


def check_provider(provider: AnyProvider) -> None:
    """Check the fields of your `Provider` object, without opening the service that the provider describes.

    The provider's summary must be one line, and functions such as `open` must accept the arguments that kubevip passes.
    Each configuration class of the provider (`config` and `options`) must follow these rules:

    - The class compares by value. Otherwise every reload of the configuration would look like a change, and would
      restart your service.
    - The class refuses unknown keys.
    - The class has a docstring below each field.

    :raises AssertionError: if the provider breaks a rule; the message names the rule.
    """
    _check_summary(provider.name, provider.summary)
    for cls in filter(None, (provider.config, provider.options)):
        require(
            "__eq__" in vars(cls),
            "a configuration compares by value, or each reload restarts the instance",
            f"{cls.__name__} compares by identity",
        )
        require(_refuses_unknown_keys(provider, cls), "unknown keys are refused", f"{cls.__name__} takes any key")
        missing = undocumented_fields(cls)
        require(not missing, _DOCUMENTED, f"{cls.__name__} says nothing of {', '.join(missing)}")
    _check_signature(provider, "open", "config, host")
    if provider.describe is not None:
        _check_signature(provider, "describe", "config, outlook")
    for name in ("claims", "foresee"):
        if getattr(provider, name) is not None:
            _check_signature(provider, name, "config")
    if provider.cleanup is not None:
        _check_signature(provider, "cleanup", "instance, state_dir")


def undocumented_fields(cls: type) -> tuple[str, ...]:
    """Return the names of the fields of the attrs class `cls` that have no docstring below them in the source."""
    tree = ast.parse(textwrap.dedent(inspect.getsource(cls))).body[0]
    body = tree.body if isinstance(tree, ast.ClassDef) else []
    documented = {
        field.target.id
        for field, below in pairwise(body)
        if isinstance(field, ast.AnnAssign)
        and isinstance(field.target, ast.Name)
        and isinstance(below, ast.Expr)
        and isinstance(below.value, ast.Constant)
        and isinstance(below.value.value, str)
    }
    own = {field.target.id for field in body if isinstance(field, ast.AnnAssign) and isinstance(field.target, ast.Name)}
    return tuple(
        field.name for field in attrs.fields(cls) if field.name in own and field.name not in documented and field.init
    )


def _check_summary(name: str, summary: str) -> None:
    require(
        bool(summary.strip()) and "\n" not in summary,
        "a summary is one line for people",
        f"the summary of {name!r} is {summary!r}",
    )


def _refuses_unknown_keys(provider: AnyProvider, cls: type) -> bool:
    key = "noSuchKeyOfAnyProvider"
    try:
        structure(Section(provider=provider.name, data={key: 1}, places=Places()), cls)
    except ConfigError as error:
        return any(key in str(problem) for problem in error.problems)
    return False


def _check_signature(provider: AnyProvider, what: str, parameters: str) -> None:
    try:
        inspect.signature(getattr(provider, what)).bind(*parameters.split(", "))
    except TypeError as error:
        raise AssertionError(f"{what} of {provider.name!r} is called with ({parameters}): {error}") from None


def _check_imports(name: str) -> None:
    """Import the module in a process that has only kubevip, and check the modules that came with it."""
    paths = os.pathsep.join(path or os.getcwd() for path in sys.path)
    result = subprocess.run(
        [sys.executable, "-c", _LIST_IMPORTS, name],
        env={**os.environ, "PYTHONPATH": paths},
        capture_output=True,
        text=True,
        timeout=60,
        check=False,
    )
    require(result.returncode == 0, "a plugin's entry module can be imported by itself", result.stderr.strip()[-500:])
    own = name.partition(".")[0]
    modules = {*result.stdout.split()}
    # Configuration code that plugins share is in a library's module whose name ends with "options".
    shared = [module for module in modules if "." in module and module.endswith("options")]
    light = {name for module in shared for name in (module, module.rpartition(".")[0])}
    loaded = {module.partition(".")[0] for module in modules - light} - {own, *_ALLOWED}
    foreign = sorted(loaded - sys.stdlib_module_names)
    require(not foreign, _LIGHT, f"importing {name} loads {', '.join(foreign)}; import them inside open_x")
    heavy = sorted(loaded & HEAVY)
    require(not heavy, _LIGHT, f"importing {name} loads {', '.join(heavy)}, which is heavy; import it inside open_x")
