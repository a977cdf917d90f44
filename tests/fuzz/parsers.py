"""Finds the targets and the functions of their parsers, and measures which lines of those some inputs reach."""

import gc
import sys
from collections.abc import Iterable
from importlib import import_module
from pathlib import Path
from types import CodeType, FrameType, FunctionType, ModuleType

from tests.fuzz.cases import read_case

DIRECTORY = Path("build/fuzz")
TARGETS = sorted(it.stem for it in Path(__file__).with_name("targets").glob("*.py"))

#: A file, and the number of a line in it.
Line = tuple[str, int]


def load_target(name: str) -> ModuleType:
    """Return the module of a target."""
    return import_module(f"tests.fuzz.targets.{name}")


def list_functions(target: ModuleType) -> list[FunctionType]:
    """Return all functions, methods and closures of the modules in the target's `PARSERS`."""
    files = {it.__file__ for it in target.PARSERS}
    return [it for it in gc.get_objects() if type(it) is FunctionType and it.__code__.co_filename in files]


def measure_lines(target: ModuleType, inputs: Iterable[bytes]) -> tuple[set[Line], set[Line]]:
    """Check the inputs. Return the lines that they reach, and all lines of the parsers' functions that they enter."""
    files = {it.__file__ for it in target.PARSERS}
    entered: set[CodeType] = set()
    reached: set[Line] = set()

    def trace(frame: FrameType, event: str, argument: object) -> object:
        code = frame.f_code
        if code.co_filename not in files:
            return None
        entered.add(code)
        reached.add((code.co_filename, frame.f_lineno))
        return trace

    before = sys.gettrace()
    sys.settrace(trace)
    try:
        for raw in inputs:
            target.check(read_case(raw))
    finally:
        sys.settrace(before)
    lines = {(code.co_filename, number) for code in entered for _, _, number in code.co_lines() if number}
    return reached & lines, lines
