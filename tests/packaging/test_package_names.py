"""The files of the packages are named after their extras."""

import importlib
import shutil
from types import SimpleNamespace

import pytest
from tests.support.checkout import ROOT

from kubevip import __version__

pytestmark = [pytest.mark.process, pytest.mark.skipif(not shutil.which("dpkg-deb"), reason="this is no Debian")]


@pytest.fixture
def build(tmp_path_factory, tmp_path, monkeypatch):
    """Writes the .deb and the archive into `tmp_path`, around a directory without a Python."""
    monkeypatch.syspath_prepend(ROOT / "tools")
    formats = importlib.import_module("package.formats")
    wheels = importlib.import_module("package.wheels")

    def write(extras):
        work = tmp_path_factory.mktemp("work")
        for name in ("directory", "share"):
            (work / name).mkdir()
        runtime = SimpleNamespace(architecture="amd64", directory=work / "directory", write_interpreter=lambda *_: None)
        writer = formats.Formats(runtime, work / "share", tmp_path, wheels.parse_extras(extras))
        return [writer.write_deb().name, writer.write_archive().name]

    return write


@pytest.mark.parametrize(
    ("extras", "suffix"),
    [("", ""), ("raft", ""), ("envoy,aws", "+aws+envoy"), ("Cloud_Provider, aws,aws", "+aws+cloud-provider")],
)
def test_file_name_lists_the_extras_beyond_the_default(extras, suffix, build):
    assert build(extras) == [
        f"kubevip_{__version__}{suffix}_amd64.deb",
        f"kubevip-{__version__}{suffix}-linux-amd64.tar.gz",
    ]


def test_build_leaves_one_package_of_a_format_for_each_cpu(build, tmp_path):
    """The manual's commands name that package by a pattern."""
    kept = {"kubevip_0.1.0+aws_arm64.deb", "kubevip-0.1.0.x86_64.rpm", "kubevip-0.1.0.tar.gz"}
    for name in ("kubevip_0.1.0_amd64.deb", "kubevip_0.1.0+envoy_amd64.deb", *kept):
        (tmp_path / name).touch()
    for extras in ("", "envoy", "aws,envoy", ""):
        built = build(extras)
        assert {it.name for it in tmp_path.iterdir()} == {*built, *kept}


def test_build_refuses_an_unknown_extra(build):
    with pytest.raises(SystemExit, match="no extra 'envoi'"):
        build("aws,envoi")
