"""All files ask for the Python of .python-version. Only the scripts that provide it run on an older one."""

import ast
import re
import runpy
import shlex
import shutil
import subprocess
import sys
import tomllib

import pytest
from tests.support.builds import copy_checkout, run
from tests.support.checkout import PARTS, ROOT
from tests.support.older_syntax import convert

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
    "tests/fuzz/newer_builtins.py": (3, 14),
}

EXTENSION = """
#include <Python.h>
#include <ffi.h>
void *type = &ffi_type_sint;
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
    source = (ROOT / path).read_text()
    assert ast.parse(source, feature_version=ON_OLDER_PYTHONS[path]).body
    assert convert(source) == source  # `feature_version` lets the syntax of 3.15 pass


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


@pytest.fixture
def find_python(tmp_path):
    """Runs a copy of tools/find-python, on a machine that has Python 3.11 and no apt."""
    (tmp_path / "tools").mkdir()
    script = shutil.copy(ROOT / "tools/find-python", tmp_path / "tools")
    path = make_old_python(tmp_path / "bin/python3").parent
    for name in ("dirname", "rm"):
        (path / name).symlink_to(shutil.which(name))

    def find(wanted, **variables):
        variables["PATH"] = str(path)
        return subprocess.run([script, wanted], env=variables, capture_output=True, text=True, check=False)

    return find


@pytest.mark.process
def test_set_up_without_apt_names_a_way_to_get_python(find_python):
    done = find_python(f"{VERSION}+")
    assert (done.returncode, done.stdout) == (1, "")
    assert done.stderr.endswith(f"uv python install {VERSION}\n")


@pytest.mark.process
def test_search_takes_a_later_python_only_when_asked(find_python, tmp_path):
    assert find_python("3.10+").stdout == f"{tmp_path}/bin/python3\n"
    assert find_python("3.10").returncode == 1


@pytest.mark.process
def test_search_skips_a_named_python_of_another_version(find_python, tmp_path):
    """`PYTHON=... make check-release` also starts the fuzzers, which need an older one."""
    assert find_python(VERSION, PYTHON=sys.executable).stdout == f"{sys.executable}\n"
    assert find_python("3.11", PYTHON=sys.executable).stdout == f"{tmp_path}/bin/python3\n"


@pytest.mark.process
def test_set_up_explains_an_unpacked_python_that_does_not_run(find_python, tmp_path):
    """As on a Raspberry Pi 1, whose CPU is older than Debian's armhf."""
    if not shutil.which("/usr/bin/python3"):
        pytest.skip("this needs Debian's python3")
    for name in ("bin/apt-get", "tools/unpack_python.py"):
        (tmp_path / name).symlink_to(shutil.which("true"))
    done = find_python(VERSION)
    assert (done.returncode, done.stdout) == (1, "")
    assert "does not run on this machine" in done.stderr


@pytest.mark.packaging
@pytest.mark.timeout(700)
def test_setup_replaces_an_old_environment_without_a_python(offline, tmp_path):
    """As in a checkout of 0.7.0 on Debian 12 after `git pull`.

    The new Python also builds cffi's module, which has no wheel for 32-bit ARM, without the machine's libffi-dev.
    """
    if not shutil.which("apt-get") or not shutil.which("cc"):
        pytest.skip("this needs Debian's apt-get, and a C compiler")
    checkout = copy_checkout(tmp_path / "a checkout", "commands", "netfilter")
    make_old_python(checkout / ".venv/bin/python")
    shutil.copy(make_old_python(tmp_path / "old/python3"), tmp_path / f"old/python{VERSION}")

    run(checkout / "tools/setup", "build", env=offline | {"PATH": f"{tmp_path}/old:/usr/bin:/bin"})

    python = checkout / ".venv/bin/python"
    assert python.resolve().is_relative_to(checkout / "build")
    (tmp_path / "link").symlink_to(python.resolve())
    run(tmp_path / "link", "-m", "venv", tmp_path / "another")
    assert f"(python {VERSION})" in run(tmp_path / "another/bin/pip", "--version").stdout
    ask = "import sysconfig; print(*sysconfig.get_config_vars('INCLUDEPY', 'LDSHARED'), sep='\\n')"
    headers, linker = run(python, "-c", ask).stdout.splitlines()
    options = (*shlex.split(linker)[1:], "-fPIC", f"-I{headers}", "-H", "-Wl,--trace", "-o", tmp_path / "sample.so")
    built = run("cc", *options, "-xc", "-", "-lffi", input=EXTENSION)
    used = [it for it in (built.stdout + built.stderr).splitlines() if it.endswith(("/ffi.h", "/libffi.so"))]
    assert [str(checkout) in it for it in used] == [True, True]
    run(python, "-c", "import sample, ssl, ctypes, sqlite3", cwd=tmp_path)
