"""`kubevip raft keys`: its files, their permissions, and the replacement of a CA without a gap."""

from __future__ import annotations

import builtins
import stat
from itertools import pairwise
from pathlib import Path
from typing import Any

import pytest

from kubevip.errors import how_to_install
from kubevip_daemon._cli.main import main
from kubevip_election_raft._tls.channel import ChannelError, TlsChannel
from kubevip_election_raft._tls.key_store import KeyStore, Step
from kubevip_election_raft._tls.keys import Keys, KeysError, load_keys

FILES = ["ca.crt", "tls.crt", "tls.key"]


def run(*arguments: str) -> int:
    return main(["raft", "keys", *arguments])


@pytest.fixture
def out(tmp_path: Path) -> str:
    folder = tmp_path / "keys"
    assert run("init", "--members", "n1,n2,n3", "--out", str(folder)) == 0
    return str(folder)


def test_init_makes_a_folder_for_each_member_and_one_for_the_ca(
    tmp_path: Path, capsys: pytest.CaptureFixture[str]
) -> None:
    folder = tmp_path / "keys"
    assert run("init", "--members", "n1, n2,n3", "--out", str(folder)) == 0
    assert sorted(path.name for path in folder.iterdir()) == ["_ca", "n1", "n2", "n3"]
    for name in ("n1", "n2", "n3"):
        assert sorted(path.name for path in (folder / name).iterdir()) == FILES
        assert load_keys(folder / name, name).names == (name,)
    assert sorted(path.name for path in (folder / "_ca").iterdir()) == ["ca.crt", "ca.key"]
    said = capsys.readouterr().out
    assert f"{folder}/n2: for n2; its files belong in /etc/kubevip/pki there" in said
    assert f"{folder}/_ca: this CA signs certificates: keep it safe, and away from members" in said


def test_init_makes_files_that_only_the_owner_can_read(out: str) -> None:
    paths = [Path(out), *Path(out).rglob("*")]
    modes = {path: stat.S_IMODE(path.stat().st_mode) for path in paths}
    assert modes == {path: 0o700 if path.is_dir() else 0o600 for path in paths}


def test_keys_command_prints_no_key(out: str, capsys: pytest.CaptureFixture[str]) -> None:
    run("renew", "--out", out)
    run("show", out)
    said = capsys.readouterr()
    for path in Path(out).rglob("*.key"):
        assert path.read_text().splitlines()[1] not in said.out + said.err


def test_added_member_is_accepted_by_the_others(out: str) -> None:
    assert run("add", "n4", "--out", out) == 0
    assert meets(load_keys(Path(out, "n4"), "n4"), load_keys(Path(out, "n1"), "n1")) == ""


def test_renewed_keys_are_new_and_of_the_same_ca(out: str) -> None:
    before = {name: load_keys(Path(out, name), name) for name in ("n1", "n2")}
    assert run("renew", "n1", "--out", out) == 0
    after = {name: load_keys(Path(out, name), name) for name in ("n1", "n2")}
    assert after["n1"].certificate != before["n1"].certificate
    assert after["n2"].certificate == before["n2"].certificate
    assert meets(after["n1"], before["n2"]) == ""


@pytest.mark.parametrize(
    ("arguments", "complaint"),
    [
        (("init", "--members", "n1,n2,n3"), "there are keys already; `add` makes some for one more member"),
        (("add", "n2"), "n2 has keys already; `renew n2` replaces them"),
        (("add", "../n9"), "'../n9' is not a valid node name"),
        (("add", "_ca"), "'_ca' is not a valid node name"),
        (("renew", "n9"), "n9 has no keys; `add n9` makes some"),
        (("renew", "--ca", "n1"), "--ca is about all members: name none"),
    ],
)
def test_keys_command_changes_nothing_when_it_refuses(
    out: str, capsys: pytest.CaptureFixture[str], arguments: tuple[str, ...], complaint: str
) -> None:
    before = {path: path.read_bytes() for path in Path(out).rglob("*.*")}
    assert run(*arguments, "--out", out) == 1
    assert complaint in capsys.readouterr().err
    assert {path: path.read_bytes() for path in Path(out).rglob("*.*")} == before


@pytest.mark.parametrize("members", ["", "n1,n1", "n1,,n 2", "n1,ü"])
def test_init_makes_nothing_when_a_name_is_invalid(tmp_path: Path, members: str) -> None:
    assert run("init", "--members", members, "--out", str(tmp_path / "keys")) == 1
    assert not (tmp_path / "keys").exists()


def test_folder_without_a_ca_is_refused(tmp_path: Path, capsys: pytest.CaptureFixture[str]) -> None:
    for arguments in (("add", "n4"), ("renew", "--ca")):
        assert run(*arguments, "--out", str(tmp_path)) == 1
        assert "_ca/ca.key: there is none; `init` makes keys, or name their directory: --out" in capsys.readouterr().err


def test_making_keys_without_the_library_names_what_is_missing(
    tmp_path: Path, monkeypatch: pytest.MonkeyPatch, capsys: pytest.CaptureFixture[str]
) -> None:
    import_module = builtins.__import__

    def refuse(name: str, *arguments: Any, **options: Any) -> Any:
        if name.startswith(("cryptography", "kubevip_election_raft._tls.key_store")):
            raise ImportError("No module named 'cryptography'")
        return import_module(name, *arguments, **options)

    monkeypatch.setattr(builtins, "__import__", refuse)
    assert run("init", "--members", "n1", "--out", str(tmp_path / "keys")) == 1
    assert how_to_install("keys") in capsys.readouterr().err


def test_show_tells_whose_keys_they_are_and_needs_no_name(out: str, capsys: pytest.CaptureFixture[str]) -> None:
    capsys.readouterr()
    assert run("show", out) == 0
    lines = capsys.readouterr().out.splitlines()
    assert [line.partition(", SHA-256")[0] for line in lines[::2]] == [
        f"{out}/{name}: {name}, valid forever" for name in ("n1", "n2", "n3")
    ]
    assert len(set(lines[1::2])) == 1
    assert run("show", f"{out}/n1") == 0
    assert capsys.readouterr().out.splitlines() == lines[:2]


def test_show_tells_what_is_wrong(out: str, capsys: pytest.CaptureFixture[str]) -> None:
    capsys.readouterr()
    Path(out, "n2", "tls.key").chmod(0o644)
    assert run("show", out) == 1
    assert f"{out}/n2: refused: {out}/n2/tls.key: others can read it" in capsys.readouterr().out
    assert run("show", f"{out}/nowhere") == 1


# A new CA


def meets(one: Keys, other: Keys) -> str:
    """Let two members meet; return the problem, or ""."""
    asking = TlsChannel(one.client, is_server=False)
    serving = TlsChannel(other.server, is_server=True)
    try:
        data = b""
        has_met = False
        while not has_met:
            has_met = asking.shake(data)
            serving.shake(asking.outgoing())
            data = serving.outgoing()
    except ChannelError as error:
        return str(error)
    return ""


def test_members_one_ca_step_apart_accept_each_other(tmp_path: Path) -> None:
    """The copies of a step may arrive in any order."""
    store = KeyStore(tmp_path / "keys")
    store.create(("n1", "n2"))

    def all_keys() -> dict[str, Keys]:
        return {name: load_keys(store.directory / name, name) for name in store.members}

    stages = [all_keys()]
    for step in Step:
        assert store.replace_authority() is step
        stages.append(all_keys())
    for before, after in pairwise(stages):
        for one, other in ((before, after), (after, before), (after, after)):
            assert meets(one["n1"], other["n2"]) == ""
            assert meets(other["n2"], one["n1"]) == ""
    assert meets(stages[0]["n1"], stages[-1]["n2"]) == "wrong CA"
    assert store.replace_authority() is Step.TRUSTED  # and so on


def test_member_added_during_a_ca_change_is_accepted_by_all(tmp_path: Path) -> None:
    store = KeyStore(tmp_path / "keys")
    store.create(("n1",))
    for number, _ in enumerate(Step):
        store.replace_authority()
        before = load_keys(store.directory / "n1", "n1")
        store.add(f"m{number}")
        assert meets(load_keys(store.directory / f"m{number}", f"m{number}"), before) == ""


def test_step_that_was_interrupted_is_completed(tmp_path: Path) -> None:
    store = KeyStore(tmp_path / "keys")
    store.create(("n1",))
    store.replace_authority()
    store.replace_authority()
    (store.ca_directory / "next.crt").replace(store.ca_directory / "ca.crt")  # and no further
    store.add("n2")
    assert not (store.ca_directory / "next.key").exists()
    one = load_keys(store.directory / "n1", "n1")
    two = load_keys(store.directory / "n2", "n2")
    assert meets(one, two) == ""
    assert one.trusted == two.trusted


def test_ca_that_was_tampered_with_is_refused(tmp_path: Path) -> None:
    store = KeyStore(tmp_path / "keys")
    store.create(("n1",))
    (store.ca_directory / "ca.key").write_text("rubbish")
    with pytest.raises(KeysError, match="the key of the CA cannot be read"):
        store.add("n2")
    (store.ca_directory / "ca.crt").write_text("rubbish")
    with pytest.raises(KeysError):
        store.add("n2")
