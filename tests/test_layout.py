"""Tests share code only through helper modules, and a helper that several areas use is in `tests/support`."""

import ast
import re
from functools import cache

from tests.support.checkout import ROOT

#: The directories from which every test may import.
SHARED = ("tests.support", "tests.simulators", "tests.stages")

#: Finds the statements, because parsing all files whole takes seconds.
IMPORT = re.compile(r"^ *((?:from|import) (?:tests\b|\.)[^(#\n]*(?:\([^)]*\))?)", re.MULTILINE)


def find_area(module):
    """Return the directory of a plugin's or a library's tests, or else the directory below `tests`."""
    parts = module.split(".")
    return ".".join(parts[: 3 if parts[1] in ("plugins", "libs") else 2])


def read_imports(path):
    """Yield the full name of everything that a file imports from `tests`."""
    package = path.parent.relative_to(ROOT).parts
    for node in ast.parse("\n".join(IMPORT.findall(path.read_text()))).body:
        if isinstance(node, ast.Import):
            yield from (alias.name for alias in node.names)
        elif isinstance(node, ast.ImportFrom):
            parent = package[: len(package) + 1 - node.level] if node.level else ()
            yield from (".".join(filter(None, [*parent, node.module, alias.name])) for alias in node.names)


@cache
def list_imports():
    """Return each import from `tests`, as the importing module and the imported name."""
    return [
        (".".join(path.relative_to(ROOT).with_suffix("").parts), name)
        for path in sorted((ROOT / "tests").rglob("*.py"))
        for name in read_imports(path)
    ]


def test_no_file_imports_from_a_test_file_or_conftest():
    assert [(module, name) for module, name in list_imports() if ".test_" in name or ".conftest" in name] == []


def test_helpers_of_several_areas_are_in_support():
    foreign = [(module, name) for module, name in list_imports() if find_area(name) != find_area(module)]
    assert [(module, name) for module, name in foreign if find_area(name) not in SHARED] == []
