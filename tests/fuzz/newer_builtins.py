"""Stand-ins for the built-in names and lazy imports of 3.15. tools/fuzz makes Python 3.14 load them at each start."""

import builtins
from importlib.machinery import SourceFileLoader
from types import MappingProxyType, ModuleType


class _LazyBuiltins(dict[str, object]):
    """The builtins of one module. Python looks here for a name that the module lacks, which then gets imported.

    Importing at once would not do, because lazy imports may form cycles.
    """

    def __init__(self, namespace: dict[str, object]) -> None:
        super().__init__(vars(builtins))
        self._namespace = namespace
        self._statements: dict[str, list[str]] = {}

    def defer(self, name: str, statement: str) -> None:
        self.pop(name, None)
        self._statements.setdefault(name, []).append(statement)

    def __missing__(self, name: str) -> object:
        exec("\n".join(self._statements.pop(name)), self._namespace)
        return self._namespace[name]

    def find_attribute(self, name: str) -> object:
        if name not in self._statements:
            raise AttributeError(name)
        return self[name]


def _import_lazily(namespace: dict[str, object], name: str, statement: str) -> None:
    """Do what older_syntax.py has written instead of `lazy import`."""
    names = namespace["__builtins__"]
    if isinstance(names, _LazyBuiltins):
        names.defer(name, statement)
    else:  # __main__
        exec(statement, namespace)


def _exec_module(loader: SourceFileLoader, module: ModuleType) -> None:
    code = loader.get_code(module.__name__)
    if "__import_lazily__" in code.co_names:
        names = _LazyBuiltins(vars(module))
        vars(module).update(__builtins__=names, __getattr__=names.find_attribute)
    exec(code, vars(module))


SourceFileLoader.exec_module = _exec_module
vars(builtins)["__import_lazily__"] = _import_lazily
vars(builtins).setdefault("frozendict", lambda *items, **named: MappingProxyType(dict(*items, **named)))
vars(builtins).setdefault("sentinel", lambda name: object())
