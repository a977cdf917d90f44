"""How a version is made from a file, compared with another, and installed."""

import os
from hashlib import sha256
from pathlib import Path

import pytest
import yaml
from attrs import evolve

from kubevip import Place
from kubevip.cli import ConfiguredFile
from kubevip.errors import ConfigError
from kubevip_cluster._versions.changes import list_changes
from kubevip_cluster._versions.collection import collect
from kubevip_cluster._versions.document import Document
from kubevip_cluster._versions.store import Store
from kubevip_cluster._versions.version import HOME, Version, VersionError, relocate

FIRST = Version(number=1, text=f"a: {HOME}/certs\n", named=("certs",), files={"certs/a.pem": b"a", "certs/b.pem": b"b"})
SECOND = evolve(FIRST, number=2, text=f"b: {HOME}/certs\n", files={"certs/a.pem": b"renewed"})


@pytest.fixture
def store(tmp_path):
    store = Store(tmp_path / "etc/config.yaml", tmp_path / "state")
    store.install(FIRST)
    return store


def named(path, section="loadBalancers", **more):
    return ConfiguredFile(path=path, place=Place(file="site.yaml", line=7, path=(section,)), **more)


def write(path, content):
    path.parent.mkdir(parents=True, exist_ok=True)
    path.write_text(content)
    return path


def test_relocation_replaces_only_whole_paths():
    text = "[/a/b, '/a/b/c', /a/bc, /a/b.pem, /x/a/b, /a/b/d]"
    assert relocate(text, {"/a/b": "/1", "/a/b/d": "/2"}) == "[/1, '/1/c', /a/bc, /a/b.pem, /x/a/b, /2]"


def test_version_survives_json():
    assert Version.from_json(FIRST.to_json()) == FIRST


@pytest.mark.parametrize("name", ["/etc/passwd", "../x", "a/../../x", "", "a\0"])
def test_version_has_no_file_outside_the_directory(name):
    with pytest.raises(VersionError, match="outside"):
        Version.from_json(evolve(FIRST, files={name: b""}).to_json())


@pytest.mark.parametrize("key", ["number", "time"])
@pytest.mark.parametrize("value", [float("inf"), float("nan"), 2**70, "2", None])
def test_version_has_a_finite_number_and_time(key, value):
    with pytest.raises(VersionError):
        Version.from_json({**FIRST.to_json(), key: value})


@pytest.mark.parametrize(
    "text",
    [
        "# caf\u00e9 \U0001f600 DIR\r\nloadBalancers: DIR\r\nother: [DIR, DIR/check.sh, /etc/kubevip/x]\r\n",
        "loadBalancers: &it 'DIR/'\nother: [*it]",
        "other: &it DIR\nloadBalancers: *it",
        "loadBalancers: >-\n  DIR//\nother: DIR",
    ],
)
def test_only_the_value_whose_file_travels_is_changed(tmp_path, text):
    site = write(tmp_path / "my site/a.pem", "").parent
    text = text.replace("DIR", str(site))
    installed = collect(Document(text), [named(site)], tmp_path / "etc", []).write_text(tmp_path / "etc")
    assert yaml.safe_load(installed) == {**yaml.safe_load(text), "loadBalancers": f"{tmp_path}/etc/files{site}"}
    assert installed.decode().startswith(text.partition("loadBalancers")[0])


def test_stage_leaves_a_script_below_a_named_directory(store):
    staged = store.write_stage(evolve(FIRST, text=f"[{HOME}/certs/, {HOME}/certs/check.sh]"))
    assert staged.read_text() == f"[{store.stage}/certs/, {store.directory}/certs/check.sh]"


def test_later_version_wins_among_those_of_one_number():
    ranks = [evolve(FIRST, time=9).compute_rank(), evolve(FIRST, time=10).compute_rank(), SECOND.compute_rank()]
    assert ranks == sorted(ranks)


def test_file_from_elsewhere_travels_as_a_copy(tmp_path):
    outside = write(tmp_path / "letsencrypt/site.pem", "certificate")
    inside = write(tmp_path / "etc/token", "token")
    text = f"[{outside}, {inside}] # comment"
    version = collect(Document(text), [named(outside), named(inside, "observers")], tmp_path / "etc", [])
    assert version.text == f"[{HOME}/files{outside}, {HOME}/token] # comment"
    assert version.files == {f"files{outside}": b"certificate", "token": b"token"}


def test_files_of_one_machine_do_not_travel(tmp_path):
    etc = tmp_path / "etc"
    files = [
        named(write(etc / "role", "first"), "elections"),
        named(write(etc / "pki/tls.key", "key")),
        named(write(etc / "access.log", ""), is_output=True),
        named(write(tmp_path / "nginx.pid", "1"), "groups"),
    ]
    assert collect(Document("text"), files, etc, [etc / "pki"]).files == {}


@pytest.mark.parametrize(("age", "expected"), [(-100, b"renewed"), (100, b"copy")])
def test_original_replaces_its_copy_only_when_newer(tmp_path, age, expected):
    original = write(tmp_path / "letsencrypt/site.pem", "renewed")
    copy = write(tmp_path / f"etc/files{original}", "copy")
    os.utime(original, (0, copy.stat().st_mtime - age))
    assert list(collect(Document(str(copy)), [named(copy)], tmp_path / "etc", []).files.values()) == [expected]


@pytest.mark.parametrize("path", ["site.pem", "/nowhere/site.pem", "/etc/../site.pem"])
def test_unusable_path_is_refused_with_its_place(tmp_path, path):
    with pytest.raises(ConfigError, match=r"site\.yaml:7"):
        collect(Document(path), [named(Path(path))], tmp_path, [])


def test_thousand_certificates_travel(tmp_path):
    paths = [write(tmp_path / f"ssl/{number}.pem", str(number)) for number in range(1000)]
    files = [ConfiguredFile(path=it, place=Place(file="", path=("loadBalancers", at))) for at, it in enumerate(paths)]
    version = collect(Document("loadBalancers:" + "".join(f"\n- {it}" for it in paths)), files, tmp_path / "etc", [])
    staged = Store(tmp_path / "etc/config.yaml", tmp_path / "state").write_stage(version)
    assert [Path(path).read_text() for path in staged.read_text().split()[2::2]] == list(map(str, range(1000)))


def test_install_keeps_previous_and_drops_unused_files(store):
    store.install(SECOND)
    assert store.config_file.read_text() == f"b: {store.directory}/certs\n"
    assert {path.name: path.read_bytes() for path in (store.directory / "certs").iterdir()} == {"a.pem": b"renewed"}
    assert (store.load_current(), store.load_previous()) == (SECOND, FIRST)


@pytest.mark.parametrize("name", ["config.yaml", "certs/a.pem"])
def test_local_edit_is_found_unless_it_is_the_source(store, name):
    assert store.find_edits(SECOND) == []
    edited = write(store.directory / name, "edited")
    assert store.find_edits(SECOND) == [edited]
    assert store.find_edits(SECOND, sha256(b"edited").hexdigest()) == []


def test_install_drops_no_file_that_the_user_may_want(store):
    edited = write(store.directory / "certs/b.pem", "edited")
    store.install(SECOND)
    store.install(Version(number=3, text="names no file"))
    assert set(edited.parent.iterdir()) == {edited, edited.with_name("a.pem")}


def test_interrupted_install_is_no_local_edit(store):
    write(store.directory / "certs/a.pem", "renewed")
    assert store.find_edits(SECOND) == []


def test_present_file_is_version_zero_without_a_record(store, tmp_path):
    write(tmp_path / "state/cluster/current.json", "{damaged")
    assert store.load_current() == Version(text=FIRST.text)


def test_any_bytes_of_a_comment_are_kept(tmp_path):
    (tmp_path / "config.yaml").write_bytes(b"a: 1 # caf\xe9\r\n")
    store = Store(tmp_path / "config.yaml", tmp_path / "state")
    store.load_current()
    assert store.load_current().write_text(tmp_path) == b"a: 1 # caf\xe9\r\n"
    assert list_changes(store.load_current(), Version(text="a: 2"), tmp_path) == ["change a"]


def test_changes_name_keys_and_files_but_no_values():
    old = "a: {password: old-secret}\nlbs: [{name: web, backends: [{address: b1, port: 80}]}]\ncommand: [x]"
    new = "a: {password: new-secret}\nlbs: [{name: web, backends: []}, {name: api}]\ncommand: [y]\nvips: [{name: v}]"
    assert list_changes(evolve(FIRST, text=old), evolve(SECOND, text=new), Path("/etc/kubevip")) == [
        "change a.password",
        "remove lbs[web].backends[b1 80]",
        "add lbs[api]",
        "change command",
        "add vips[v]",
        "change /etc/kubevip/certs/a.pem",
        "remove /etc/kubevip/certs/b.pem",
    ]
