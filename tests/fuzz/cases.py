"""Turns the bytes of a fuzzer into a case for a target, and collects seeds from the ordinary tests."""

import struct
from collections.abc import Iterator
from importlib import import_module
from types import FunctionType, ModuleType
from typing import NamedTuple

#: The options, the size of a piece, and the part of the data that is repeated: where it begins, its length, how often.
_PREFIX = struct.Struct("!BHHBH")

MAX_INPUT_BYTES = 4096
MAX_DATA_BYTES = 40 << 10
_MAX_PIECES = 128


class Case(NamedTuple):
    """The `data` that a peer sends. A target takes its settings from the eight bits of `options`."""

    options: int
    piece_bytes: int
    data: bytes

    def has(self, bit: int) -> bool:
        """Return whether a bit of the options is set."""
        return bool(self.options >> bit & 1)

    def split(self, data: bytes) -> list[bytes]:
        """Return the pieces in which `data` arrives. Behind the first 128 pieces, the rest arrives at once."""
        size = self.piece_bytes or len(data) // 2 + 1
        end = min(len(data), size * _MAX_PIECES)
        pieces = [data[at : at + size] for at in range(0, end, size)]
        return [*pieces, data[end:]] if end < len(data) else pieces


def read_case(raw: bytes) -> Case:
    """Return the case for any bytes. A part may be repeated, so that a short input reaches the parsers' limits."""
    options, piece_bytes, at, length, times = _PREFIX.unpack_from(raw.ljust(_PREFIX.size, b"\0"))
    data = raw[_PREFIX.size :]
    part = data[at : at + length]
    if part:
        data = data[:at] + part * min(times, (MAX_DATA_BYTES - len(data)) // len(part)) + data[at:]
    return Case(options, piece_bytes, data)


def make_seed(data: bytes, options: int = 0) -> bytes:
    """Return the fuzzer's input for `data`, which arrives in pieces of seven bytes."""
    return _PREFIX.pack(options, 7, 0, 1, 0) + data


def collect_bytes(*modules: str) -> list[bytes]:
    """Return the byte strings in these modules: their constants, and the parameters and literals of their tests."""
    sources = [import_module(f"tests.{it}") for it in modules]
    return sorted({it for it in _walk(sources) if 0 < len(it) < MAX_INPUT_BYTES - _PREFIX.size})


def _walk(value: object) -> Iterator[bytes]:
    if isinstance(value, bytes):
        yield value
    elif isinstance(value, ModuleType):
        yield from _walk([it for name, it in vars(value).items() if name.isupper() or name.startswith("test_")])
    elif isinstance(value, FunctionType):
        yield from _walk([value.__code__.co_consts, *(mark.args for mark in getattr(value, "pytestmark", ()))])
    elif isinstance(value, dict):
        yield from _walk(list(value.items()))
    elif isinstance(value, list | tuple):
        for it in value:
            yield from _walk(it)
