"""Compares the whole output of a command with a file, so that a rewording changes files and no test.

The file of `test_a` in `test_b.py` is `transcripts/b/a.txt` beside that module. `make transcripts` writes all files
again. Read their diff as a user would before you commit it.
"""

import os
import re

import pytest

from kubevip import __version__

#: Read on import, because some tests clear the environment.
IS_REWRITING = bool(os.environ.get("KUBEVIP_REWRITE"))


@pytest.hookimpl(tryfirst=True)
def pytest_collection_modifyitems(items):
    for item in items:
        if "transcript" in item.fixturenames:
            item.add_marker("transcript")


@pytest.fixture
def transcript(request, tmp_path):
    """Return a function to call once, with one output or with a mapping from titles to outputs."""
    name = re.sub(r"\W+", "-", request.node.name.removeprefix("test_")).strip("-")
    file = request.path.parent / "transcripts" / request.path.stem.removeprefix("test_") / f"{name}.txt"

    def compare(output):
        if not isinstance(output, str):
            output = "\n\n".join(f"# {title}\n{text.rstrip()}" for title, text in output.items())
        output = output.replace(f"{tmp_path}/", "").replace(f"kubevip {__version__}", "kubevip VERSION")
        compare_with_file(output.rstrip("\n") + "\n", file)

    return compare


def compare_with_file(text, file):
    """Assert that `file` has `text`. With KUBEVIP_REWRITE=1, write the file first."""
    if IS_REWRITING:
        file.parent.mkdir(parents=True, exist_ok=True)
        file.write_text(text, encoding="utf-8")
    expected = file.read_text(encoding="utf-8") if file.exists() else ""
    assert text == expected, f"the output differs from {file}; if the output is right, run `make transcripts`"
