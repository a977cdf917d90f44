"""`make release` and its packages. tests/machines installs the packages."""

from __future__ import annotations

import json
import os
import re
import shutil
import subprocess
import sys
import tomllib
import zipfile
from datetime import datetime
from pathlib import Path

import pytest
import yaml
from tests.support.builds import LATER_CORE, copy_as_release, run
from tests.support.certificates import make_certificate
from tests.support.checkout import PARTS, ROOT
from tests.support.root_file_system import fail_over

from kubevip_control_plane._manifest.pod import CAPABILITIES

VERSION, URL, REGISTRY = "7.8.9", "https://example.org/kubevip", "registry.example/team"
WORKFLOW = ROOT / ".github/workflows/release.yml"
CURRENT = "/opt/kubevip/current"
CHROOT = ("unshare", "--user", "--map-root-user", "--root")

#: No base image can be pulled in tests; test_containerfile.py carries out the image's steps.
BUILDER = '#!/bin/sh\n[ "$1" != save ] || echo "$4" >"$3"\n'

NOTES = "\n### Fixed\n\n- A fix of this version.\n"
CHANGELOG = f"# Changelog\n\n## {VERSION}0\n\n- Newer.\n\n## {VERSION} (2030-01-01)\n{NOTES}\n## 7.8.8\n\n- Older.\n"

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
    (copy / "CHANGELOG.md").write_text(CHANGELOG)
    (copy / "builder").write_text(BUILDER)
    (copy / "builder").chmod(0o755)
    # The shared environment has to read the copy's version.
    variables = {"BUILDER": str(copy / "builder"), "TAG": f"v{VERSION}", "PYTHONPATH": str(copy / "core/src")}
    path = {"PATH": f"{Path(sys.executable).parent}:{offline['PATH']}"}
    variables |= {"ARCHITECTURES": "", "COMPRESSION": "1"}  # tests/machines builds the other architectures
    run(copy / "tools/release", "dist/release", env=offline | variables | path)
    return copy / "dist/release"


def test_release_has_every_file_and_its_checksum(release: Path) -> None:
    names = {it.name for it in release.iterdir()}
    assert len([it for it in names if it.endswith(".whl")]) == len(PARTS) + 1
    assert len([it for it in names if it.endswith(".tar.gz") and "-linux-" not in it]) == len(PARTS) + 1
    assert {f"kubevip-{VERSION}.tgz", "kubevip-services.yaml", "kubevip.schema.json", "install"} <= names
    checked = run("sha256sum", "--check", "SHA256SUMS", cwd=release).stdout
    assert set(re.findall(r"(.*): OK", checked)) == names - {"SHA256SUMS"}


def test_release_notes_describe_only_this_version(release: Path) -> None:
    assert (release / "NOTES.md").read_text() == NOTES
    assert "--notes-file dist/release/NOTES.md " in WORKFLOW.read_text()


def test_one_file_gives_everything_version_and_addresses(release: Path) -> None:
    image = f"{REGISTRY}/kubevip:{VERSION}"
    assert (release / f"kubevip-image-{VERSION}.tar").read_text() == f"{image}\n"
    assert f"image: {image}\n" in (release / "kubevip-services.yaml").read_text()
    chart = yaml.safe_load(run("tar", "xzOf", release / f"kubevip-{VERSION}.tgz", "kubevip/Chart.yaml").stdout)
    assert (chart["version"], chart["appVersion"]) == (VERSION, VERSION)
    (package,) = release.glob(f"kubevip_{VERSION}_*.deb")
    assert run("dpkg-deb", "--field", package, "Homepage").stdout == f"{URL}\n"
    for wheel in release.glob("*.whl"):
        name, version = wheel.name.split("-")[:2]
        assert version == (LATER_CORE if name == "kubevip_core" else VERSION)
        with zipfile.ZipFile(wheel) as files:
            assert f"Project-URL: Homepage, {URL}\n" in files.read(f"{name}-{version}.dist-info/METADATA").decode()


def test_version_of_each_package_ends_with_the_time_of_its_build(release: Path) -> None:
    """apt and rpm then take a later build for an upgrade, whatever has changed in it."""
    versions = [run("dpkg-deb", "--field", *release.glob("*.deb"), "Version").stdout.strip()]
    if shutil.which("rpm"):
        query = ("rpm", "--dbpath", release.parent / "rpmdb", "--query", "--queryformat", "%{VERSION}+%{RELEASE}")
        versions.append(run(*query, "--package", *release.glob("*.rpm")).stdout)
    for version in versions:
        built = datetime.strptime(f"{version} +0000", f"{VERSION}+%Y%m%d%H%M%S %z").timestamp()
        assert int((release / "constraints.txt").stat().st_mtime) <= built <= (release / "SHA256SUMS").stat().st_mtime
    for older, newer in ((VERSION, versions[0]), (versions[0], f"{VERSION}.1")):
        run("dpkg", "--compare-versions", older, "lt", newer)


def test_components_include_all_that_the_package_brings(release: Path) -> None:
    components = json.loads((release / f"kubevip-{VERSION}.cdx.json").read_text())["components"]
    listing = run("dpkg-deb", "--contents", *release.glob("*.deb")).stdout
    brought = re.findall(r"/dist-packages/([\w.]+)-([\w.]+)\.dist-info/$", listing, re.MULTILINE)
    assert len(brought) > 20
    listed = {(it["name"], it["version"]) for it in components}
    assert {(name.lower().replace("_", "-"), version) for name, version in brought} <= listed
    assert [it["name"] for it in components if not it["licenses"]] == []


@pytest.mark.netns
def test_package_has_unit_manual_and_completion(release: Path, tmp_path: Path) -> None:
    run("dpkg-deb", "--extract", *release.glob("*.deb"), tmp_path)
    assert (tmp_path / "etc/kubevip").is_dir()
    unit = (tmp_path / "lib/systemd/system/kubevip.service").read_text()
    assert "\nExecReload=/usr/bin/kubevip reload --upgrade\n" in unit
    assert f'"kubevip {VERSION}"' in run("zcat", tmp_path / "usr/share/man/man8/kubevip.8.gz").stdout
    assert "raft" in (tmp_path / "usr/share/bash-completion/completions/kubevip").read_text()
    examples = {it.name for it in (tmp_path / "usr/share/doc/kubevip/examples").iterdir()}
    assert {"config.yaml", "prometheus-rules.yaml", "grafana-dashboard.json"} <= examples
    (build,) = re.findall(r"^build=(.*)", run("dpkg-deb", "--info", *release.glob("*.deb"), "postinst").stdout, re.M)
    (tmp_path / "usr/lib/kubevip/package").rename(tmp_path / "usr/lib/kubevip" / build)
    python = (*CHROOT, tmp_path, f"/usr/lib/kubevip/{build}/bin/python")
    run(*python, "-I", "-m", "kubevip", "plugins", "--check")
    hint = run(*python, "-I", "-c", "import kubevip.errors as e; print(e.how_to_install('k8s'))").stdout
    assert hint.startswith("make deb EXTRAS=k8s")


def test_rpm_has_the_files_of_the_deb_and_needs_only_a_shell(release: Path) -> None:
    if not shutil.which("rpm"):
        pytest.skip("rpm is not installed")
    query = ("rpm", "--dbpath", release.parent / "rpmdb", "--query", "--package", *release.glob("*.rpm"))
    files = set(run(*query, "--list").stdout.splitlines())
    listing = run("dpkg-deb", "--contents", *release.glob("*.deb")).stdout
    assert set(re.findall(r" \.(/usr/(?:lib/kubevip|bin)/.*[^/\n])$", listing, re.MULTILINE)) <= files
    assert "/usr/lib/systemd/system/kubevip.service" in files
    assert {it for it in run(*query, "--requires").stdout.splitlines() if "rpmlib(" not in it} == {"/bin/sh"}


@pytest.fixture(scope="module")
def empty_root(release: Path, tmp_path_factory: pytest.TempPathFactory) -> Path:
    """A root file system that has only the archive."""
    opt = tmp_path_factory.mktemp("root") / "opt"
    opt.mkdir()
    run("tar", "-C", opt, "-xzf", *release.glob("*-linux-*.tar.gz"))
    return opt.parent


@pytest.mark.netns
def test_archive_fails_over_in_an_empty_root(empty_root: Path) -> None:
    status = fail_over(empty_root, f"{CURRENT}/bin/kubevip")
    assert (status["version"], status["fence"]) == (VERSION, "nft")


@pytest.mark.netns
def test_archive_has_every_command_of_the_guides_for_machines(empty_root: Path) -> None:
    extras = tomllib.loads((ROOT / "pyproject.toml").read_text())["project"]["entry-points"]["kubevip.extras"]
    of_plugins = {name.removeprefix("command.") for name in extras if name.startswith("command.")}
    guides = [page for page in ROOT.glob("docs/how-to/*/*.md") if page.parent.name != "maintain"]  # those use a clone
    texts = [page.read_text() for page in (ROOT / "README.md", *guides)]
    text = "".join(text for text in texts if "kubectl" not in text or "bare-metal.md" in text)
    used = of_plugins.intersection(re.findall(r"(?:`|[$#] )kubevip ([\w-]+)", text))
    assert {"init", "apply", "import"} < used
    listed = run(*CHROOT, empty_root, f"{CURRENT}/bin/python", "-m", "kubevip", "completion", "bash").stdout
    for_kubernetes = {name for name in used if extras[f"command.{name}"] == "cloud_provider"}
    assert used - for_kubernetes - set(re.findall(r"[\w-]+", listed)) == set()


@pytest.mark.netns
def test_archive_loads_a_plugin_that_the_guides_command_has_installed(empty_root: Path, offline, tmp_path) -> None:
    guide = (ROOT / "docs/how-to/extend/plugins.md").read_text()
    command = re.search(r"^\| .* the archive \| `python3 (.*)`", guide, re.MULTILINE)[1]
    shutil.copytree(ROOT / "templates/plugin", tmp_path / "plugin")
    name = tomllib.loads((tmp_path / "plugin/pyproject.toml").read_text())["project"]["name"]
    run(sys.executable, *command.replace(" /", f" {empty_root}/").split(), cwd=tmp_path / "plugin", env=offline)
    listed = run(*CHROOT, empty_root, f"{CURRENT}/bin/python", "-m", "kubevip", "plugins").stdout
    shutil.rmtree(empty_root / "usr/local")
    assert name in listed


@pytest.mark.netns
def test_archive_has_the_libraries_of_every_module(empty_root: Path) -> None:
    code = "import ctypes, pathlib, sys; print(len([ctypes.CDLL(it) for it in pathlib.Path(sys.prefix).rglob('*.so')]))"
    assert int(run(*CHROOT, empty_root, f"{CURRENT}/bin/python", "-c", code).stdout) > 20


@pytest.mark.netns
@pytest.mark.parametrize(
    "bundle", ["ssl/certs/ca-certificates.crt", "pki/ca-trust/extracted/pem/tls-ca-bundle.pem", "ssl/ca-bundle.pem"]
)
def test_archive_trusts_the_cas_of_each_distribution(empty_root: Path, bundle: str) -> None:
    file = empty_root / "etc" / bundle
    file.parent.mkdir(parents=True, exist_ok=True)
    file.write_bytes(make_certificate("this machine", is_ca=True).pem)
    code = "import kubevip; print(kubevip.make_tls_context().get_ca_certs())"
    command = (*CHROOT, empty_root, f"{CURRENT}/bin/python", "-c", code)
    by_default = run(*command, env={"PATH": os.environ["PATH"]}).stdout
    chosen = run(*command, env={"PATH": os.environ["PATH"], "SSL_CERT_FILE": "/absent"}).stdout
    file.unlink()
    assert ("this machine" in by_default, chosen) == (True, "[]\n")


def test_archive_has_services_and_licences(release: Path, empty_root: Path) -> None:
    directory = empty_root / CURRENT.lstrip("/")
    assert f"\nExecStart={CURRENT}/bin/kubevip run\n" in (directory / "share/kubevip.service").read_text()
    assert f"\ncommand={CURRENT}/bin/kubevip\n" in (directory / "share/kubevip.openrc").read_text()
    components = json.loads((release / f"kubevip-{VERSION}.cdx.json").read_text())["components"]
    bundled = {it["name"] for it in components if it["purl"].startswith("pkg:deb/")}
    assert {"libc6", "libstdc++6", "zlib1g"} < bundled
    assert bundled < {it.name for it in (directory / "licenses").iterdir()}


@pytest.mark.parametrize(("variables", "said"), [({"TAG": "v0.0.1"}, "the tag is v0.0.1"), ({}, "is not replaced")])
def test_release_refuses_a_wrong_tag_or_a_foreign_folder(variables, said: str, tmp_path: Path) -> None:
    (tmp_path / "mine").touch()
    variables = variables | {"PATH": f"{Path(sys.executable).parent}:/usr/bin:/bin"}
    done = subprocess.run(
        [ROOT / "tools/release", tmp_path], env=variables, capture_output=True, text=True, check=False
    )
    assert (done.returncode, said in done.stderr, (tmp_path / "mine").exists()) == (1, True, True)


def test_release_refuses_a_version_without_notes(tmp_path: Path) -> None:
    copy = copy_as_release(tmp_path / "copy", VERSION)
    variables = {"PATH": f"{Path(sys.executable).parent}:/usr/bin:/bin"}
    done = subprocess.run(
        [copy / "tools/release", tmp_path / "release"], env=variables, capture_output=True, text=True, check=False
    )
    assert done.returncode == 1
    assert f"CHANGELOG.md lists no changes for {VERSION}" in done.stderr


def test_compose_file_of_the_manual_is_the_example() -> None:
    example = yaml.safe_load((ROOT / "examples/compose.yaml").read_text())
    shown = re.search(r"```yaml\n(.*?)```", (ROOT / "docs/how-to/install/bare-metal.md").read_text(), re.DOTALL)[1]
    assert yaml.safe_load(shown) == example
    assert tuple(example["services"]["kubevip"]["cap_add"]) == CAPABILITIES
