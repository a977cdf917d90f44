"""Reads definitions and their explanations from the source, and turns docstrings into Markdown, for reference.py."""

from __future__ import annotations

import ast
import inspect
import re
from collections.abc import Iterator, Sequence
from functools import cache
from importlib import import_module
from itertools import pairwise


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


def prose(docstring: str) -> str:
    """Return a docstring as Markdown: each list and each `:param` begins a paragraph, and indented text is code."""
    text = re.sub(r"(?m)^:param (\w+):", r"\n`\1`:", docstring)
    text = re.sub(r"(?m)^:raises (?:\w+\.)*(\w+):", r"\nRaises `\1`:", text)
    text = re.sub(r"(?m)^(?![-\d ])(.+)\n(?=- |1\. )", r"\1\n\n", text)
    return "\n\n".join(it if it.startswith("    ") else plain(it) for it in re.split(r"\n{2,}", text.strip("\n")))


def plain(text: str) -> str:
    """Keep Markdown from reading links or tags into a help text; code in backticks stays."""
    parts = text.split("`")
    parts[::2] = [part.replace("[", r"\[").replace("<", "&lt;") for part in parts[::2]]
    return "`".join(parts)
