"""All files ask for the Python of .python-version. Only the scripts that provide it run on an older one."""

import ast
import re
import runpy
import shutil
import subprocess
import sys
import tomllib

import pytest
from tests.support.builds import copy_checkout, run
from tests.support.checkout import PARTS, ROOT

VERSION = (ROOT / ".python-version").read_text().strip()

#: The scripts that a machine's own Python runs, and the oldest one that each has to work with.
ON_OLDER_PYTHONS = {
    "tools/install": (3, 6),
    "tools/unpack_python.py": (3, 9),
    "tools/package/debian.py": (3, 9),
    "tools/package/runtime.py": (3, 9),
    "tools/project.py": (3, 9),
    "tools/machines/agent.py": (3, 9),
    "core/src/kubevip/_version.py": (3, 9),
}

EXTENSION = """
#include <Python.h>
static PyModuleDef module = {PyModuleDef_HEAD_INIT, "sample"};
PyMODINIT_FUNC PyInit_sample(void) { return PyModuleDef_Init(&module); }
"""


def test_all_files_name_the_same_python():
    projects = [tomllib.loads((it / "pyproject.toml").read_text()) for it in (ROOT, *PARTS, ROOT / "templates/plugin")]
    assert {it["project"]["requires-python"] for it in projects} == {f">={VERSION}"}
    tools = projects[0]["tool"]
    assert tools["mypy"]["python_version"] == tools["pyright"]["pythonVersion"] == VERSION
    assert tools["ruff"]["target-version"] == f"py{VERSION.replace('.', '')}"
    assert runpy.run_path(str(ROOT / "tools/install"))["VERSION"] == VERSION
    for file in (ROOT / "Containerfile", *ROOT.glob(".github/workflows/*")):
        assert set(re.findall(r"python:([\d.]+)", file.read_text())) == {VERSION}, file


@pytest.mark.parametrize("path", ON_OLDER_PYTHONS)
def test_script_for_an_older_python_keeps_its_syntax(path):
    assert ast.parse((ROOT / path).read_text(), feature_version=ON_OLDER_PYTHONS[path]).body


def make_old_python(path):
    """Write a program that is this Python, but says that it is 3.11."""
    path.parent.mkdir(parents=True, exist_ok=True)
    (path.parent / "sitecustomize.py").write_text("import sys\nsys.version_info = (3, 11, 2)\nsys.version = '3.11.2'\n")
    path.write_text(
        f'#!/bin/sh\n[ "$1" != -Ic ] || set -- -c "$2"\nPYTHONPATH={path.parent} exec {sys.executable} "$@"\n'
    )
    path.chmod(0o755)
    return path


@pytest.mark.process
def test_install_refuses_an_environment_with_an_older_python(tmp_path):
    make_old_python(tmp_path / "bin/python")
    command = [sys.executable, ROOT / "tools/install", tmp_path, "tcp"]
    done = subprocess.run(command, capture_output=True, text=True, check=False)
    assert done.returncode == 1
    assert (
        done.stderr
        == f"kubevip needs Python {VERSION} or later, and {tmp_path} has an older one: name a new directory\n"
    )


@pytest.mark.process
def test_install_looks_on_path_when_its_own_python_is_older(tmp_path, monkeypatch):
    find_python = runpy.run_path(str(ROOT / "tools/install"))["find_python"]
    new = tmp_path / f"python{VERSION}"
    new.symlink_to(sys.executable)
    monkeypatch.setattr(sys, "executable", str(make_old_python(tmp_path / "old/python3")))
    monkeypatch.setenv("PATH", str(tmp_path))
    assert find_python() == new
    new.unlink()
    with pytest.raises(SystemExit, match=f"needs Python {VERSION} or later"):
        find_python()


@pytest.mark.process
def test_set_up_without_apt_names_a_way_to_get_python(tmp_path):
    (tmp_path / "tools").mkdir()
    shutil.copy(ROOT / "tools/find-python", tmp_path / "tools")
    path = make_old_python(tmp_path / "bin/python3").parent
    (path / "dirname").symlink_to(shutil.which("dirname"))
    command = [tmp_path / "tools/find-python", VERSION]
    done = subprocess.run(command, env={"PATH": str(path)}, capture_output=True, text=True, check=False)
    assert (done.returncode, done.stdout) == (1, "")
    assert done.stderr.endswith(f"uv python install {VERSION}\n")


@pytest.mark.packaging
@pytest.mark.timeout(700)
def test_setup_replaces_an_old_environment_without_a_python(offline, tmp_path):
    """As in a checkout of 0.7.0 on Debian 12 after `git pull`. The new Python also builds extension modules."""
    if not shutil.which("apt-get") or not shutil.which("cc"):
        pytest.skip("this needs Debian's apt-get, and a C compiler")
    checkout = copy_checkout(tmp_path / "a checkout", "commands", "netfilter")
    make_old_python(checkout / ".venv/bin/python")
    shutil.copy(make_old_python(tmp_path / "old/python3"), tmp_path / f"old/python{VERSION}")

    run(checkout / "tools/setup", "build", env=offline | {"PATH": f"{tmp_path}/old:/usr/bin:/bin"})

    python = checkout / ".venv/bin/python"
    assert python.resolve().is_relative_to(checkout / "build")
    run(python, "-m", "venv", tmp_path / "another")
    assert f"(python {VERSION})" in run(tmp_path / "another/bin/pip", "--version").stdout
    headers = run(python, "-c", "import sysconfig; print(sysconfig.get_config_var('INCLUDEPY'), end='')").stdout
    run("cc", "-shared", "-fPIC", f"-I{headers}", "-o", tmp_path / "sample.so", "-xc", "-", input=EXTENSION)
    run(python, "-c", "import sample, ssl, ctypes, sqlite3", cwd=tmp_path)
