"""The converted copy, on which atheris runs, behaves like the source."""

import re
import subprocess
import sys

import pytest
from tests.support.checkout import ROOT
from tests.support.older_syntax import convert

#: `shapes` and `shapes.round` import each other, which works only lazily.
MODULES = {
    "shapes/__init__.py": "lazy from . import round\nlazy from .round import Circle as Disc\nclass Shape: pass\n",
    "shapes/round.py": (
        "lazy import json.decoder, json.tool, missing\n"
        "lazy from multiprocessing import TimeoutError\n"
        "lazy from shapes import Shape\n"
        "class Circle(Shape): pass\n"
        "def describe(): return json.tool.__name__, json.decoder.__name__, TimeoutError.__module__\n"
    ),
    "main.py": "lazy import shapes\nprint(*shapes.round.describe(), shapes.Disc.__base__, hasattr(shapes, 'Cube'))\n",
}


@pytest.mark.parametrize(
    "source",
    [
        "[*it for it in ('ab', 'c') if it]",
        "{*it for it in [[*each for each in ('ab', 'c')]]}",
        "list(*it for it in ('ab', 'c'))",
        "{**it for it in ({1: 2}, {1: 3, 4: 5})}",
    ],
)
def test_converted_comprehension_has_the_same_value(source):
    assert not re.search(r"\*\w+ for", convert(source))
    assert eval(convert(source)) == eval(source)


def test_older_source_keeps_its_text_and_its_line_numbers():
    source = "# lazy import this\n\nimport os\nlazy = [it for it in {**os.environ}]\n"
    assert convert(source) == source


@pytest.mark.process
def test_converted_imports_wait_for_their_first_use(tmp_path):
    (tmp_path / "shapes").mkdir()
    for name, source in MODULES.items():
        assert "lazy " not in convert(source)
        (tmp_path / name).write_text(convert(source))
    command = [sys.executable, "-Bc", "import newer_builtins, runpy; runpy.run_path('main.py')"]
    output = subprocess.check_output(command, cwd=tmp_path, env={"PYTHONPATH": ROOT / "tests/fuzz"}, text=True)
    assert output == "json.tool json.decoder multiprocessing.context <class 'shapes.Shape'> False\n"
