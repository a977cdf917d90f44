"""The unit of `kubevip sample unit` can start the installation that printed it."""

import sys

import pytest

from kubevip_source_file import _sample


@pytest.fixture
def install(tmp_path, monkeypatch):
    """Return a function that pretends an installation by uv below `tmp_path`, and returns the lines of its unit."""

    def print_unit(user):
        python = tmp_path / user / "python/3.13.1"
        (python / "bin").mkdir(parents=True)
        (python / "bin/python3").touch()
        python.with_name("3.13").symlink_to(python)
        programs = tmp_path / user / "tools/kubevip/bin"
        programs.mkdir(parents=True)
        (programs / "kubevip").touch()
        (programs / "python").symlink_to(python.with_name("3.13") / "bin/python3")
        with monkeypatch.context() as patch:
            patch.setattr(_sample, "_HOMES", (str(tmp_path / "home"),))
            patch.setattr(sys, "executable", str(programs / "python"))
            patch.setattr(sys, "base_prefix", str(python))
            return _sample.unit().splitlines()

    return print_unit


def test_unit_sees_an_installation_in_a_home_directory(install, tmp_path):
    lines = [it for it in install("home/admin") if it.startswith(("ProtectHome", "Bind"))]
    assert lines == [
        "ProtectHome=tmpfs",
        f"BindReadOnlyPaths={tmp_path}/home/admin/python/3.13",
        f"BindReadOnlyPaths={tmp_path}/home/admin/python/3.13.1",
        f"BindReadOnlyPaths={tmp_path}/home/admin/tools/kubevip",
    ]


def test_unit_hides_all_homes_from_another_installation(install):
    assert [it for it in install("opt") if it.startswith(("ProtectHome", "Bind"))] == ["ProtectHome=yes"]


def test_unit_quotes_spaces_and_specifiers(install, tmp_path):
    assert f'ExecStart="{tmp_path}/a b%%/tools/kubevip/bin/kubevip" run' in install("a b%")
