#!/usr/bin/env python3
"""Check the rules of readability that ruff does not have. `make lint` runs this on the source.

Usage: tools/readability.py PATH...
"""

import ast
import sys
from collections.abc import Iterator
from pathlib import Path


def find_violations(source: str) -> Iterator[tuple[int, str]]:
    """Yield the line number and a message for each statement that does more than one step."""
    for node in ast.walk(ast.parse(source)):
        match node:
            case ast.Assign(targets=[ast.Tuple(elts=targets)], value=ast.Tuple(elts=values)):
                if not _is_swap(targets, values):
                    yield node.lineno, "write one assignment on each line"
            case ast.Call(func=ast.IfExp()):
                yield node.lineno, "choose the function to call with an if statement"
            case _:
                pass


def _is_swap(targets: list[ast.expr], values: list[ast.expr]) -> bool:
    """Return whether there are two targets, and the new value of one is the old value of the other."""
    if len(targets) != 2 or len(values) != 2:
        return False
    first, second = (ast.unparse(target) for target in targets)
    return ast.unparse(values[0]) == second or ast.unparse(values[1]) == first


def main(arguments: list[str]) -> int:
    """Print the violations in the given files and directories, and return the exit code."""
    exit_code = 0
    for path in map(Path, arguments):
        files = sorted(path.rglob("*.py")) if path.is_dir() else [path]
        for file in files:
            for line, message in sorted(find_violations(file.read_text())):
                print(f"{file}:{line}: {message}")
                exit_code = 1
    return exit_code


if __name__ == "__main__":
    sys.exit(main(sys.argv[1:]))
