"""A plugin declares each kind of problem that it reports, so that the manual and the table of faults include it."""

import ast

import pytest
from tests.support.checkout import LIBRARIES, PLUGINS, find_in_sources

from kubevip._plugins.plugin import installed, load_plugin


def find_kinds(part):
    """Return the kinds of all `ProblemDetail`s that the source of a distribution makes."""
    texts = [file.read_text() for file in find_in_sources(part, "**/*.py")]
    nodes = [node for text in texts if "ProblemDetail" in text for node in ast.walk(ast.parse(text))]
    calls = [it for it in nodes if isinstance(it, ast.Call) and ast.unparse(it.func).endswith("ProblemDetail")]
    return {kind for call in calls for kind in read_kinds(call)}


def read_kinds(call):
    given = call.args[0] if call.args else next(it.value for it in call.keywords if it.arg == "kind")
    choices = [given.body, given.orelse] if isinstance(given, ast.IfExp) else [given]
    assert all(isinstance(it, ast.Constant) for it in choices), f"write the kind as a literal: {ast.unparse(call)}"
    return [it.value for it in choices]


@pytest.mark.parametrize("part", [*PLUGINS, *LIBRARIES], ids=lambda part: part.name)
def test_providers_declare_the_kinds_that_they_report(part):
    plugins = [load_plugin(it) for it in installed() if it.distribution == f"kubevip-{part.name}".replace("_", "-")]
    declared = {kind for plugin in plugins for _, provider in plugin.providers for kind in provider.problem_kinds}
    assert find_kinds(part) == declared
