"""Files in memory do not depend on how Python was built."""

import os
from pathlib import Path

import pytest
from tests.support.checkout import ROOT

from kubevip_keeper.memory import open_memory


@pytest.mark.parametrize("has_function", [True, False])
def test_file_in_memory_can_be_opened_by_its_path(has_function, monkeypatch):
    if not has_function:
        monkeypatch.delattr(os, "memfd_create", raising=False)
    with open(open_memory(), "wb", buffering=0) as file:
        file.write(b"key")
        assert Path(f"/proc/self/fd/{file.fileno()}").read_bytes() == b"key"
        assert not os.get_inheritable(file.fileno())


def test_no_other_module_calls_memfd_create():
    sources = [it for pattern in ("*/src", "libs/*/src", "plugins/*/src") for it in ROOT.glob(f"{pattern}/**/*.py")]
    assert [it.name for it in sources if b"os.memfd_create" in it.read_bytes()] == ["memory.py"]
