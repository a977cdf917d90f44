"""Stand-ins for the built-in names of Python 3.15. tools/fuzz makes its Python 3.14 import them at each start."""

import builtins
from types import MappingProxyType

vars(builtins).setdefault("frozendict", lambda *items, **named: MappingProxyType(dict(*items, **named)))
vars(builtins).setdefault("sentinel", lambda name: object())
