"""A checkout works for an ordinary user. `make check-readme` tries the same in whole systems."""

import os
import runpy
import shutil
import subprocess
import sys

import pytest
from tests.support.checkout import ROOT
from tests.support.users import needs_other_users

pytestmark = pytest.mark.process

USER = 12345
CHECK_README = runpy.run_path(str(ROOT / "tools/check_readme.py"))

#: Imitates Ubuntu for the tests' own set-up: the user namespace is created, but its user cannot be mapped to root.
RESTRICTED = f"""
import os
from tests.support.networks.own_namespace import become_root
os.setuid({USER})  # from now on, root owns the files of /proc/self
print(become_root(), os.geteuid())
"""


@needs_other_users
@pytest.mark.parametrize("ending", ["true", "false", "kill -INT 0"])
def test_make_as_root_gives_built_files_to_the_owner(ending, tmp_path):
    built = [".venv/bin", "build/wheels", "dist", "core/__pycache__", ".hypothesis", ".mypy_cache"]
    recipe = f"mkdir -p keys {' '.join(built)}; ln -s ../../keys .venv/bin/link; {ending}"
    (tmp_path / "Makefile").write_text(f"{(ROOT / 'Makefile').read_text()}\nsample:\n\t{recipe}\n")
    (tmp_path / "tools").symlink_to(ROOT / "tools")
    os.chown(tmp_path, USER, USER)

    status = subprocess.call(["env", "--default-signal", "make", "sample"], cwd=tmp_path, start_new_session=True)

    assert (status == 0) == (ending == "true")
    assert {(tmp_path / it).stat().st_uid for it in built} == {USER}
    assert (tmp_path / "keys").stat().st_uid == 0


@needs_other_users
def test_setup_names_the_remedy_for_a_foreign_environment(tmp_path):
    for name in ("tools", "core", "libs", "plugins"):
        shutil.copytree(ROOT / name, tmp_path / name, ignore=shutil.ignore_patterns("kubevip_*"))
    for name in (".python-version", "constraints.txt", "requirements-dev.txt", "pyproject.toml"):
        shutil.copy(ROOT / name, tmp_path)
    (tmp_path / ".venv").mkdir()
    os.chown(tmp_path / ".venv", USER, USER)

    command = ["setpriv", "--bounding-set=-dac_override", tmp_path / "tools/setup"]
    done = subprocess.run(command, capture_output=True, text=True, check=False)

    assert done.returncode == 1
    assert f"sudo chown -R 0:0 '{tmp_path}'" in done.stderr


@needs_other_users
def test_tests_stay_out_of_a_restricted_user_namespace():
    *reason, user = subprocess.check_output([sys.executable, "-c", RESTRICTED], cwd=ROOT, text=True).split()

    assert int(user) == USER
    assert "sudo" in reason


def test_check_finds_the_packages_and_commands_of_the_readme():
    assert CHECK_README["read_readme"]() == (["git", "make", "python3"], ["make demo", "make test", "make deb"])


def test_check_reports_the_reasons_of_skipped_tests(tmp_path):
    bodies = ["pass", "assert False", "pytest.skip('no nft')", "pytest.skip('no nft')"]
    text = "".join(f"def test_{number}(): {body}\n" for number, body in enumerate(bodies))
    (tmp_path / "test_sample.py").write_text(f"import pytest\n{text}")
    subprocess.call([sys.executable, "-m", "pytest", "--junitxml=report"], cwd=tmp_path)

    lines = CHECK_README["describe_tests"]((tmp_path / "report").read_text())

    assert lines == ["1 passed, 1 failed, 2 skipped", "- 2 skipped: no nft"]
