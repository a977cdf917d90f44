"""Copies the checkout in the syntax of Python 3.14, for atheris: `python -m tests.support.older_syntax DIRECTORY`."""

import ast
import shutil
import sys
from pathlib import Path

ROOT = Path(__file__).parents[2]
_LEFT_OUT = shutil.ignore_patterns(".*", "__pycache__", "build", "dist")


class _Converter(ast.NodeTransformer):
    """Replaces lazy imports (PEP 810), and unpacking in comprehensions (PEP 798)."""

    def visit_Import(self, node: ast.Import | ast.ImportFrom) -> ast.AST | list[ast.stmt]:
        if not node.is_lazy:
            return node
        calls = []
        for alias in node.names:
            name = alias.asname or alias.name.partition(".")[0]
            statement = ast.unparse(node.__replace__(names=[alias], is_lazy=0))
            calls += ast.parse(f"__import_lazily__(globals(), {name!r}, {statement!r})").body
        return calls

    visit_ImportFrom = visit_Import  # noqa: N815 - the name that `ast` looks for

    def visit_ListComp(self, node: ast.ListComp | ast.SetComp | ast.GeneratorExp) -> ast.AST:
        self.generic_visit(node)
        if isinstance(node.elt, ast.Starred):
            node.generators.append(ast.comprehension(ast.Name("_item"), node.elt.value, is_async=0))
            node.elt = ast.Name("_item")
        return node

    visit_SetComp = visit_GeneratorExp = visit_ListComp  # noqa: N815 - the same

    def visit_DictComp(self, node: ast.DictComp) -> ast.AST:
        self.generic_visit(node)
        if node.value is None:
            pairs = ast.Call(ast.Attribute(ast.Dict([None], [node.key]), "items"))
            node.key = ast.Name("_key")
            node.value = ast.Name("_value")
            node.generators.append(ast.comprehension(ast.Tuple([node.key, node.value]), pairs, is_async=0))
        return node


def convert(source: str) -> str:
    """Return `source` without the syntax of Python 3.15. A text that has none stays as it is."""
    tree = ast.parse(source)
    before = ast.unparse(tree)
    after = ast.unparse(_Converter().visit(tree))
    return source if after == before else after


if __name__ == "__main__":
    for file in shutil.copytree(ROOT, Path(sys.argv[1]), ignore=_LEFT_OUT).rglob("*.py"):
        file.write_text(convert(file.read_text()))
