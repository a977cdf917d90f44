"""Only the versions of CPython that leak a session get it by ctypes, which reads one of CPython's C structs."""

import ctypes
import runpy
import sys
from types import SimpleNamespace

import pytest

from kubevip_dataplane import _tls_session


@pytest.mark.parametrize(
    ("implementation", "version", "uses_ctypes"),
    [
        ("cpython", (3, 11, 13), True),
        ("cpython", (3, 12, 6), True),
        ("cpython", (3, 12, 7), False),
        ("cpython", (3, 13, 0), True),
        ("cpython", (3, 13, 1), False),
        ("pypy", (3, 11, 13), False),
        ("graalpy", (3, 13, 0), False),
    ],
)
def test_session_uses_ctypes_only_on_a_cpython_that_leaks(monkeypatch, implementation, version, uses_ctypes):
    with monkeypatch.context() as patch:
        patch.setattr(sys.implementation, "name", implementation)
        patch.setattr(sys, "version_info", (*version, "final", 0))
        session_class = runpy.run_path(_tls_session.__file__)["TlsSession"]

    def refuse_library(path):
        raise OSError  # OpenSSL must not get a pointer out of the objects below

    monkeypatch.setattr(ctypes, "CDLL", refuse_library)
    first = SimpleNamespace(session="a session")
    second = SimpleNamespace(session=None)
    session_class(first).offer_to(second)
    assert second.session == (None if uses_ctypes else "a session")
