"""Every command that prints YAML writes texts so that PyYAML, YAML 1.2 and Kubernetes read the same text."""

import re

import pytest
import yaml
from tests.support.checkout import PARTS, find_in_sources

from kubevip_control_plane._manifest.text import render
from kubevip_import._writing import Dumper
from kubevip_manager._command.main import _render

WRITERS = {"control_plane": render, "manager": _render, "import": lambda it: yaml.dump(it, Dumper=Dumper)}


@pytest.mark.parametrize("writer", WRITERS)
@pytest.mark.parametrize("text", ["y", "N", "1e5", "1_0e5", "-1E+5", "08", ".5", "0o17", "0X1F", "on", "null", "1:20"])
def test_writer_quotes_a_text_that_looks_like_another_type(writer, text):
    (_, value), *_ = yaml.compose(WRITERS[writer]({"password": text})).value
    assert (value.value, value.style in ("'", '"')) == (text, True)


def test_no_source_writes_yaml_without_the_rule():
    dumping = {
        (part.name, call)
        for part in PARTS
        for file in find_in_sources(part, "**/*.py")
        for call in re.findall(r"yaml\.\w*dump\w*\(.*", file.read_text())
    }
    assert {name for name, _ in dumping} == set(WRITERS)
    assert [call for _, call in dumping if "Dumper=" not in call] == []
