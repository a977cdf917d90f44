"""`import kubevip` loads each public name when it is first used."""

from __future__ import annotations

import ast
import subprocess
import sys
from pathlib import Path

import pytest

import kubevip


def test_package_finds_the_names_that_type_checkers_see() -> None:
    tree = ast.parse(Path(kubevip.__file__).read_text(encoding="utf-8"))
    for_checkers = next(node for node in tree.body if isinstance(node, ast.If))
    assert {alias.asname: node.module for node in for_checkers.body for alias in node.names} == kubevip._HOMES


@pytest.mark.process
def test_package_has_its_modules_as_attributes() -> None:
    """Programs write `import kubevip` and then `kubevip.errors.ConfigError`."""
    script = "import kubevip; kubevip.errors.ConfigError, kubevip.abc.Election, kubevip.hookspecs.hookspec"
    subprocess.run([sys.executable, "-c", script], check=True, timeout=60)


def test_package_refuses_a_name_that_it_lacks() -> None:
    with pytest.raises(AttributeError, match="module 'kubevip' has no attribute 'Elecion'"):
        kubevip.Elecion  # noqa: B018


@pytest.mark.process
def test_version_command_loads_no_attrs_classes_of_the_core() -> None:
    script = "import sys; from kubevip_keeper.__main__ import main; main(); print(*sys.modules)"
    done = subprocess.run([sys.executable, "-c", script, "version"], capture_output=True, text=True, timeout=60)
    assert done.stdout.startswith("kubevip ")
    assert not {"anyio", "cattrs", "pluggy", "kubevip._contract.desired"} & {*done.stdout.split()}
