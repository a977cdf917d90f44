"""Tests on a virtual machine with Debian 12's own kernel and systemd. `make test-machines` runs them, as root.

The tests of a file build on each other. KEEP_MACHINES=1 leaves the nodes up. MACHINES_PACKAGES names a directory with
the packages of this checkout, which saves their build.
"""

import os
from pathlib import Path

import pytest
from tests.machines.fleet import LATER, Fleet, build_copy, build_packages, build_released_package, only
from tests.machines.machines import MEMBERS, Machines, fresh
from tests.support.builds import copy_as_release, run
from tests.support.checkout import ROOT

from kubevip import __version__


@pytest.fixture(scope="module")
def machines(tmp_path_factory):
    """A guest that has just been installed, two members that are only namespaces, and a client."""
    with fresh(Machines, tmp_path_factory.mktemp("machines")) as made:
        for node in MEMBERS:
            made.tool("member", node)
        made.tool("guest", "n1")
        yield made


@pytest.fixture(scope="module")
def fleet(tmp_path_factory):
    """Three machines that have just been installed, and a client that is also the administrator's machine."""
    with fresh(Fleet, tmp_path_factory.mktemp("fleet")) as made:
        made.boot()
        yield made


@pytest.fixture(scope="session")
def packages(tmp_path_factory):
    """A directory with the packages of this checkout."""
    if built := os.environ.get("MACHINES_PACKAGES"):
        return Path(built).resolve()
    return build_packages(tmp_path_factory.mktemp("packages"), __version__)


@pytest.fixture(scope="session")
def later_packages(tmp_path_factory):
    """The packages of a later release."""
    return build_packages(tmp_path_factory.mktemp("packages"), LATER)


@pytest.fixture(scope="session")
def package(packages):
    return only(packages, "*.deb")


@pytest.fixture(scope="session")
def rebuilt_package(package, tmp_path_factory):
    """A later build of the same version and size, as after a security fix of a library."""
    folder = copy_as_release(tmp_path_factory.mktemp("rebuilt"), __version__)
    changed = folder / "core/src/kubevip/errors.py"
    changed.write_text(changed.read_text().replace("e", "E", 1))  # in the docstring
    return only(build_copy(folder, "--formats deb"), "*.deb")


@pytest.fixture(scope="session")
def later_package(later_packages):
    return only(later_packages, "*.deb")


@pytest.fixture(scope="session")
def released_package(tmp_path_factory):
    return build_released_package(tmp_path_factory.mktemp("released"))


@pytest.fixture(scope="session")
def python_archive(tmp_path_factory):
    """The Python that wheels need and Debian 12 lacks, as an archive to unpack in /."""
    root = tmp_path_factory.mktemp("python")
    run(ROOT / "tools/unpack_python.py", root / "opt/python", "--prefix", "/opt/python")
    (root / "usr/local/bin").mkdir(parents=True)
    command = "usr/local/bin/python3.15"
    (root / command).symlink_to("/opt/python/bin/python")
    run("tar", "cf", "python.tar", "opt/python", command, cwd=root)
    return root / "python.tar"


def pytest_exception_interact(node, report):
    """Show the guest's log beside a failure."""
    fixtures = getattr(node, "funcargs", {})
    if (made := fixtures.get("machines") or fixtures.get("fleet")) is not None and report.when == "call":
        report.sections.append(("journal of n1", made.sh("n1", "journalctl --no-pager -u kubevip -n 60")))


def pytest_itemcollected(item):
    """Every test in this directory starts programs."""
    item.add_marker("process")
