"""`make release`, its Debian package and its workflow. tests/machines installs the package."""

from __future__ import annotations

import json
import os
import platform
import re
import shutil
import subprocess
import sys
import zipfile
from pathlib import Path

import pytest
import yaml
from tests.checkout import PARTS

from kubevip_control_plane._manifest.pod import CAPABILITIES

from .conftest import LATER_CORE, ROOT, copy_as_release, run

VERSION, URL, REGISTRY = "7.8.9", "https://example.org/kubevip", "registry.example/team"
WORKFLOW = ROOT / ".github/workflows/release.yml"

#: No base image can be pulled in tests; test_containerfile.py carries out the image's steps.
BUILDER = '#!/bin/sh\n[ "$1" != save ] || echo "$4" >"$3"\n'

pytestmark = [pytest.mark.packaging, pytest.mark.slow, pytest.mark.timeout(900)]


@pytest.fixture(scope="module")
def release(offline, tmp_path_factory: pytest.TempPathFactory) -> Path:
    """The release of a copy whose owner has filled in the one file."""
    if not shutil.which("dpkg-deb"):
        pytest.skip("this is no Debian")
    copy = copy_as_release(tmp_path_factory.mktemp("release"), VERSION)
    settings = copy / "core/src/kubevip/_version.py"
    text = re.sub(r'PROJECT_URL = ".*?"', f'PROJECT_URL = "{URL}"', settings.read_text())
    settings.write_text(re.sub(r'IMAGE_REGISTRY = ".*?"', f'IMAGE_REGISTRY = "{REGISTRY}"', text))
    (copy / "builder").write_text(BUILDER)
    (copy / "builder").chmod(0o755)
    # The shared environment has to read the copy's version.
    variables = {"BUILDER": str(copy / "builder"), "TAG": f"v{VERSION}", "PYTHONPATH": str(copy / "core/src")}
    path = {"PATH": f"{Path(sys.executable).parent}:{offline['PATH']}"}
    # The wheelhouse is for this Python, and the package for the system's.
    is_same_python = Path("/usr/bin/python3").resolve().name == f"python3.{sys.version_info.minor}"
    run(copy / "tools/release", "dist/release", env=(offline if is_same_python else os.environ) | variables | path)
    return copy / "dist/release"


def test_release_has_every_file_and_its_checksum(release: Path) -> None:
    names = {it.name for it in release.iterdir()}
    assert len([it for it in names if it.endswith(".whl")]) == len(PARTS) + 1
    assert len([it for it in names if it.endswith(".tar.gz")]) == len(PARTS) + 1
    assert {f"kubevip-{VERSION}.tgz", "kubevip-services.yaml", "kubevip.schema.json", "install"} <= names
    checked = run("sha256sum", "--check", "SHA256SUMS", cwd=release).stdout
    assert set(re.findall(r"(.*): OK", checked)) == names - {"SHA256SUMS"}


def test_one_file_gives_everything_version_and_addresses(release: Path) -> None:
    image = f"{REGISTRY}/kubevip:{VERSION}"
    assert (release / f"kubevip-image-{VERSION}.tar").read_text() == f"{image}\n"
    assert f"image: {image}\n" in (release / "kubevip-services.yaml").read_text()
    chart = yaml.safe_load(run("tar", "xzOf", release / f"kubevip-{VERSION}.tgz", "kubevip/Chart.yaml").stdout)
    assert (chart["version"], chart["appVersion"]) == (VERSION, VERSION)
    (package,) = release.glob(f"kubevip_{VERSION}_{platform.freedesktop_os_release()['ID']}*_*.deb")
    assert run("dpkg-deb", "--field", package, "Version", "Homepage").stdout == f"Version: {VERSION}\nHomepage: {URL}\n"
    for wheel in release.glob("*.whl"):
        name, version = wheel.name.split("-")[:2]
        assert version == (LATER_CORE if name == "kubevip_core" else VERSION)
        with zipfile.ZipFile(wheel) as files:
            assert f"Project-URL: Homepage, {URL}\n" in files.read(f"{name}-{version}.dist-info/METADATA").decode()


def test_components_include_all_that_the_package_brings(release: Path) -> None:
    components = json.loads((release / f"kubevip-{VERSION}.cdx.json").read_text())["components"]
    listing = run("dpkg-deb", "--contents", *release.glob("*.deb")).stdout
    brought = re.findall(r"/site-packages/([\w.]+)-([\w.]+)\.dist-info/$", listing, re.MULTILINE)
    assert len(brought) > 20
    listed = {(it["name"], it["version"]) for it in components}
    assert {(name.lower().replace("_", "-"), version) for name, version in brought} <= listed
    assert [it["name"] for it in components if not it["licenses"]] == []


def test_package_has_unit_manual_and_completion(release: Path, tmp_path: Path) -> None:
    run("dpkg-deb", "--extract", *release.glob("*.deb"), tmp_path)
    assert (tmp_path / "etc/kubevip").is_dir()
    unit = (tmp_path / "lib/systemd/system/kubevip.service").read_text()
    assert "\nExecReload=/usr/bin/kubevip reload --upgrade\n" in unit
    assert f'"kubevip {VERSION}"' in run("zcat", tmp_path / "usr/share/man/man8/kubevip.8.gz").stdout
    assert "raft" in (tmp_path / "usr/share/bash-completion/completions/kubevip").read_text()
    python = tmp_path / "usr/lib/kubevip/package/bin/python"
    (tmp_path / "usr/bin" / python.readlink().name).symlink_to(Path("/usr/bin", python.readlink().name))
    run(python, "-I", "-m", "kubevip", "plugins", "--check")
    hint = run(python, "-I", "-c", "import kubevip.errors as e; print(e.how_to_install('k8s'))").stdout
    assert hint.startswith("make deb EXTRAS=k8s")


@pytest.mark.parametrize(("variables", "said"), [({"TAG": "v0.0.1"}, "the tag is v0.0.1"), ({}, "is not replaced")])
def test_release_refuses_a_wrong_tag_or_a_foreign_folder(variables, said: str, tmp_path: Path) -> None:
    (tmp_path / "mine").touch()
    variables = variables | {"PATH": f"{Path(sys.executable).parent}:/usr/bin:/bin"}
    done = subprocess.run(
        [ROOT / "tools/release", tmp_path], env=variables, capture_output=True, text=True, check=False
    )
    assert (done.returncode, said in done.stderr, (tmp_path / "mine").exists()) == (1, True, True)


def test_actionlint_accepts_the_workflow() -> None:
    if not shutil.which("actionlint"):
        pytest.skip("actionlint is not installed")
    run("actionlint", WORKFLOW)


def test_workflow_only_calls_make_and_uploads() -> None:
    (job,) = yaml.safe_load(WORKFLOW.read_text())["jobs"].values()
    assert [it["run"].split()[:2] for it in job["steps"] if "run" in it] == [["make", "release"], ["gh", "release"]]


@pytest.mark.parametrize(("heading", "most"), [("Three machines", 12), ("Two machines", 6)])
def test_manual_begins_with_few_commands(heading: str, most: int, tmp_path: Path) -> None:
    """bash counts them, with each turn of a loop; here none of the programs exists, and none runs another."""
    page = (ROOT / "docs/how-to/install/bare-metal.md").read_text()
    assert re.findall(r"^## (.*)", page, re.MULTILINE)[:2] == ["Three machines", "Two machines"]
    block = re.search(rf"## {heading}\n.*?```console\n(.*?)```", page, re.DOTALL)[1]
    script = "\n".join(re.findall(r"^[$>] (.*)", block, re.MULTILINE)).replace(".venv/bin/", "")
    assert not re.search(r"&&|\||\$\(|;(?! do)", script.replace("cat >kubevip.deb &&", ""))  # ssh brings the package
    (tmp_path / "dist").mkdir()
    for file in ("config.yaml", "dist/kubevip_1.deb"):
        (tmp_path / file).touch()
    counting = 'PATH=/nowhere; command_not_found_handle() { echo "$1" >>ran; }\n'
    run("bash", "-ec", counting + script, cwd=tmp_path)
    ran = (tmp_path / "ran").read_text().split()
    assert "ssh" in ran
    assert len(ran) <= most


def test_compose_file_of_the_manual_is_the_example() -> None:
    example = yaml.safe_load((ROOT / "examples/compose.yaml").read_text())
    shown = re.search(r"```yaml\n(.*?)```", (ROOT / "docs/how-to/install/containers.md").read_text(), re.DOTALL)[1]
    assert yaml.safe_load(shown) == example
    assert tuple(example["services"]["kubevip"]["cap_add"]) == CAPABILITIES
