"""Where the build of the packages takes Debian's Python and its own tools from."""

import hashlib
import importlib
import os
import shutil
import subprocess
import tempfile
from types import SimpleNamespace

import pytest
from tests.support.checkout import ROOT

from kubevip.testing import free_port

pytestmark = [pytest.mark.process, pytest.mark.skipif(not shutil.which("apt-get"), reason="needs Debian's apt-get")]

CONTROL = (
    "Package: sample\nVersion: 1\nArchitecture: all\nMaintainer: nobody\nDescription: sample\n"
    "Provides: debian-archive-keyring, python-apt-common\n"
)
EXPIRED = "Valid-Until: Wed, 08 Jan 2020 00:00:00 UTC\n"


@pytest.fixture(scope="module")
def gpg(tmp_path_factory):
    """Runs gpg with two keys, of which the build trusts only `debian`."""
    if not shutil.which("gpg"):
        pytest.skip("gpg is not installed")
    variables = os.environ | {"GNUPGHOME": str(tmp_path_factory.mktemp("gpg"))}

    def run(*arguments, given=b""):
        command = ("gpg", "--batch", "--quiet", "--passphrase=", *arguments)
        return subprocess.check_output(command, input=given, env=variables)

    for name in ("debian", "stranger"):
        run("--quick-generate-key", name, "ed25519", "sign", "never")
    yield run
    subprocess.run(["gpgconf", "--kill", "gpg-agent"], env=variables, check=True)


@pytest.fixture
def make_mirror(gpg, tmp_path):
    """Makes a repository that has the package `sample` in one suite, and returns its URI.

    The files in `moved` leave the machine, and that package has them instead.
    """

    def make(name, suite="sid", signer="debian", fields="", label="Debian", moved=()):
        mirror = tmp_path / name
        (mirror / "sample/DEBIAN").mkdir(parents=True)
        (mirror / "sample/DEBIAN/control").write_text(CONTROL)
        for file in moved:
            os.renames(file, mirror / "sample" / file.relative_to("/"))
        subprocess.run(["dpkg-deb", "--build", mirror / "sample"], check=True)
        package = (mirror / "sample.deb").read_bytes()
        index = f"{CONTROL}Filename: sample.deb\nSize: {len(package)}\nSHA256: {hashlib.sha256(package).hexdigest()}\n"
        lists = mirror / "dists" / suite
        (lists / "main/binary-all").mkdir(parents=True)
        (lists / "main/binary-all/Packages").write_text(index)
        release = (
            f"Label: {label}\nSuite: {suite}\nDate: Wed, 01 Jan 2020 00:00:00 UTC\n{fields}Components: main\n"
            f"Architectures: all\nSHA256:\n {hashlib.sha256(index.encode()).hexdigest()} {len(index)} "
            "main/binary-all/Packages\n"
        )
        if signer:
            (lists / "InRelease").write_bytes(gpg("--local-user", signer, "--clearsign", given=release.encode()))
        else:
            (lists / "Release").write_text(release)
        return f"copy:{mirror}"

    return make


@pytest.fixture
def debian(tmp_path, monkeypatch):
    """The build's module, on a machine that has no source yet, prefers its own release, and verifies nothing."""
    monkeypatch.syspath_prepend(ROOT / "tools")
    monkeypatch.setenv("APT_CONFIG", str(tmp_path / "settings"))
    for name in ("DEBIAN_MIRROR", "DEBIAN_SUITE", "DEBIAN_KEYRING"):
        monkeypatch.delenv(name, raising=False)
    (tmp_path / "state/lists/partial").mkdir(parents=True)
    (tmp_path / "settings").write_text(
        f'Dir::Etc "{tmp_path}"; Dir::State "{tmp_path}/state"; Dir::Cache "{tmp_path}/state";\n'
        'Acquire::Retries "0"; Acquire::http::Proxy "DIRECT"; APT::Sandbox::User "root";\n'
        'APT::Default-Release "stable"; Acquire::AllowInsecureRepositories "true"; APT::Get::AllowUnauthenticated "1";'
    )
    module = importlib.import_module("package.debian")
    monkeypatch.setattr(module, "KEYRING", tmp_path / "keyring.gpg")
    monkeypatch.setattr(module, "TEMPLATE", tmp_path / "Debian.info")
    module.TEMPLATE.write_text(f"Suite: sid\nBaseURI: copy:{tmp_path}/public/debian/\n")
    return module


@pytest.fixture
def unpack(debian, gpg, tmp_path):
    debian.KEYRING.write_bytes(gpg("--export", "debian"))
    apt = debian.SuiteApt("armhf", tmp_path / "apt", debian.MachineApt(tmp_path / "machine"))
    return lambda: [it.name for it in apt.unpack(["sample"], tmp_path / "root")]


def use_sources(directory, *sources):
    (directory / "sources.list").write_text("".join(f"deb [trusted=yes] {it} main\n" for it in sources))
    subprocess.call(["apt-get", "-qq", "update"])


@pytest.mark.parametrize("kind", ["unreachable", "removed"])
def test_build_names_a_dead_source_and_continues(kind, debian, make_mirror, tmp_path, capfd):
    """apt treats the first kind as temporary, and the second as permanent."""
    dead = f"http://127.0.0.1:{free_port()}" if kind == "unreachable" else f"copy:{tmp_path}/removed"
    use_sources(tmp_path, f"{dead} vendor", f"{make_mirror('own', 'stable')} stable")
    capfd.readouterr()
    assert len(debian.MachineApt(tmp_path / "apt").unpack(["sample"], tmp_path / "root")) == 1
    assert dead in capfd.readouterr().err


def test_build_on_ubuntu_downloads_debians_keys_and_address(debian, unpack, make_mirror, tmp_path):
    ubuntu = make_mirror("ubuntu", "stable", label="Ubuntu", moved=(debian.KEYRING, debian.TEMPLATE))
    use_sources(tmp_path, f"{ubuntu} stable")
    make_mirror("public/debian")
    assert unpack() == ["sample"]


@pytest.mark.parametrize("has_lists", [True, False])
def test_build_prefers_the_mirror_of_the_machine(has_lists, unpack, make_mirror, tmp_path):
    """The images of containers come without apt's lists."""
    use_sources(tmp_path, f"{make_mirror('own')} sid")
    if not has_lists:
        shutil.rmtree(tmp_path / "state/lists")
    assert unpack() == ["sample"]


def test_build_leaves_a_mirror_that_lacks_the_suite(unpack, make_mirror, tmp_path, capfd):
    use_sources(tmp_path, f"{make_mirror('own', 'stable')} stable")
    public = make_mirror("public/debian")
    assert unpack() == ["sample"]
    assert public in capfd.readouterr().err


def test_build_accepts_the_expired_lists_of_a_dated_snapshot(unpack, make_mirror, monkeypatch):
    monkeypatch.setenv("DEBIAN_MIRROR", make_mirror("20200101T000000Z", "testing", fields=EXPIRED) + "/")
    monkeypatch.setenv("DEBIAN_SUITE", "testing")
    assert unpack() == ["sample"]


@pytest.mark.parametrize("fault", [{"signer": ""}, {"signer": "stranger"}, {"fields": EXPIRED}, {"suite": "stable"}])
def test_build_refuses_a_named_mirror_that_it_cannot_verify(fault, unpack, make_mirror, monkeypatch):
    make_mirror("public/debian")
    monkeypatch.setenv("DEBIAN_MIRROR", make_mirror("named", **fault))
    with pytest.raises(SystemExit, match="DEBIAN_MIRROR"):
        unpack()


def test_build_takes_newer_keys_from_a_named_keyring(unpack, make_mirror, gpg, tmp_path, monkeypatch):
    """Debian stops signing with the keys that an old release knows."""
    make_mirror("public/debian", signer="stranger")
    (tmp_path / "newer keys.gpg").write_bytes(gpg("--export", "stranger"))
    monkeypatch.chdir(tmp_path)
    monkeypatch.setenv("DEBIAN_KEYRING", "newer keys.gpg")
    assert unpack() == ["sample"]


def test_build_refuses_a_keyring_that_does_not_exist(unpack, monkeypatch):
    monkeypatch.setenv("DEBIAN_KEYRING", "missing.gpg")
    with pytest.raises(SystemExit, match=r"DEBIAN_KEYRING: .*missing\.gpg"):
        unpack()


@pytest.mark.parametrize(("flags", "parent"), [(0, "tmp"), (os.ST_NOEXEC, "build")])
def test_build_works_where_programs_may_run(flags, parent, debian, tmp_path, monkeypatch):
    (tmp_path / "tmp").mkdir()
    monkeypatch.setattr(tempfile, "tempdir", str(tmp_path / "tmp"))
    monkeypatch.setattr(os, "statvfs", lambda _: SimpleNamespace(f_flag=flags))
    with debian.make_work_directory(tmp_path / "build") as work:
        assert work.parent == tmp_path / parent
    assert not work.exists()
