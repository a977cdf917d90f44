"""`kubevip edit` against three members. A function plays the user in the editor, and a text has the answers."""

import io
import shlex
import stat
import sys
import tempfile

import pytest
from tests.plugins.cluster.loopback import SITE, with_tls
from tests.support.certificates import Authority

from kubevip.errors import ControlError, KubevipError
from kubevip_cluster._commands import edit
from kubevip_cluster._commands.apply import ConflictError
from kubevip_cluster._commands.edit import AbortedError
from kubevip_cluster._commands.sessions import IncompleteError, UnchangedError

BALANCER = SITE.removeprefix("apiVersion: kubevip/v1\n")


class Terminal(io.StringIO):
    def isatty(self):
        return True


@pytest.fixture
def copies(tmp_path, monkeypatch):
    """A function that returns the texts of the copies that are left."""
    directory = tmp_path / "tmp"
    directory.mkdir()
    monkeypatch.setattr(tempfile, "tempdir", str(directory))
    return lambda: [file.read_text() for file in directory.glob("*/config.yaml")]


@pytest.fixture
def run_edit(machines, copies, monkeypatch, capsys):
    """Run the command on n1. Each of `visits` gets the copy when the editor opens; without any, the editor is real."""
    monkeypatch.delenv("VISUAL", raising=False)
    monkeypatch.delenv("SUDO_EDITOR", raising=False)
    monkeypatch.setenv("EDITOR", "false")

    def run(*visits, answers=""):
        left = list(visits)
        monkeypatch.setattr(sys, "stdin", Terminal(answers))
        monkeypatch.setattr(sys.stdout, "isatty", lambda: True)
        if visits:
            monkeypatch.setattr(edit, "_run_editor", lambda _, copy: left.pop(0)(copy))
        machines[0].run("edit")
        assert not left

    return run


def append(text):
    return lambda copy: copy.write_text(copy.read_text() + text)


def replace(old, new):
    return lambda copy: copy.write_text(copy.read_text().replace(old, new))


def must_not_open(copy):
    pytest.fail("the editor has opened")


def list_versions(machines):
    return [machine.version for machine in machines]


def test_edit_applies_after_the_user_agrees(machines, run_edit, copies, capsys, transcript):
    before = machines[1].file.read_text()
    run_edit(append(BALANCER), answers="\nwhat\ny\n")
    assert machines[1].file.read_text() == before + BALANCER
    assert (list_versions(machines), copies()) == ([2, 2, 2], [])
    transcript(capsys.readouterr().out)


def test_only_the_user_can_read_the_copy(run_edit):
    modes = []
    run_edit(lambda copy: modes.extend(stat.S_IMODE(it.stat().st_mode) for it in (copy.parent, copy)))
    assert modes == [0o700, 0o600]


def test_unchanged_copy_makes_no_version(machines, run_edit, copies):
    run_edit(append(""))
    assert (list_versions(machines), copies()) == ([1, 1, 1], [])


@pytest.mark.parametrize("answers", ["n\n", ""])
def test_declined_edit_keeps_the_text(machines, run_edit, copies, answers, capsys):
    with pytest.raises(AbortedError):
        run_edit(append(BALANCER), answers=answers)
    assert (list_versions(machines), copies()) == ([1, 1, 1], [machines[0].file.read_text() + BALANCER])

    machines[0].run("apply", capsys.readouterr().err.split()[-1])
    assert list_versions(machines) == [2, 2, 2]


@pytest.mark.parametrize(
    ("right", "wrong"), [("port: 80,", "port: x,"), ("'b:80']}", "'b:80'"), ("Apply: true", "Apply: false")]
)
def test_mistake_reopens_the_users_text(machines, run_edit, right, wrong):
    expected = machines[0].file.read_text() + BALANCER
    run_edit(lambda copy: copy.write_text(expected.replace(right, wrong)), replace(wrong, right), answers="\ny\n")
    assert machines[0].file.read_text() == expected


def test_user_may_edit_again_after_seeing_the_changes(machines, run_edit):
    run_edit(append(BALANCER), replace("port: 80,", "port: 81,"), answers="e\ny\n")
    assert list_versions(machines) == [2, 2, 2]
    assert "port: 81" in machines[2].file.read_text()


def test_interrupt_keeps_the_text(machines, run_edit, copies, monkeypatch):
    def interrupt(*_):
        raise KeyboardInterrupt

    monkeypatch.setattr(Terminal, "readline", interrupt)
    with pytest.raises(KeyboardInterrupt):
        run_edit(append(BALANCER))
    assert copies() == [machines[0].file.read_text() + BALANCER]


def test_failed_change_keeps_the_text(machines, run_edit, copies):
    machines[0].shown[2] = {"listeners": [{"name": "site", "on": "192.0.2.75:80"}]}
    with pytest.raises(IncompleteError):
        run_edit(append(BALANCER), answers="y\n")
    assert copies() == [machines[0].file.read_text()]


@pytest.mark.parametrize("moment", ["in the editor", "at the question"])
def test_edit_undoes_no_other_version(machines, run_edit, copies, monkeypatch, moment):
    mine = machines[0].file.read_text() + "# mine\n"

    def apply_another(*_):
        machines[1].apply(SITE)  # so no lock is held
        machines[0].cluster.patch("kubevip_cluster._commands.members.LOCAL_ADDRESS", machines[0].address)
        return "y\n"

    def visit(copy):
        copy.write_text(mine)
        if moment == "in the editor":
            apply_another()

    monkeypatch.setattr(Terminal, "readline", apply_another)
    with pytest.raises(ConflictError):
        run_edit(visit)
    assert (list_versions(machines), copies()) == ([2, 2, 2], [mine])


def test_version_with_the_same_text_is_no_conflict(machines, run_edit):
    def visit(copy):
        append(BALANCER)(copy)
        machines[0].run("apply", "--force")

    run_edit(visit, answers="y\n")
    assert list_versions(machines) == [3, 3, 3]


@pytest.mark.parametrize("member", [0, 2])
def test_local_edit_is_refused_before_the_editor(machines, run_edit, copies, member):
    append("# by hand\n")(machines[member].file)
    with pytest.raises(UnchangedError):
        run_edit(must_not_open)
    assert copies() == []


def test_linked_file_is_refused_before_the_editor(machines, run_edit):
    machines[1].file.symlink_to(machines[1].file.rename(machines[1].etc / "real.yaml"))
    with pytest.raises(UnchangedError):
        run_edit(must_not_open)


def test_member_without_accept_apply_is_refused_at_once(machines, run_edit):
    machines[2].stop()
    machines[2].start(accept_apply=False)
    with pytest.raises(UnchangedError):
        run_edit(must_not_open)


def test_edit_needs_half_of_the_members(machines, run_edit):
    machines[2].stop()
    run_edit(append(BALANCER), answers="y\n")
    machines[1].stop()
    with pytest.raises(UnchangedError):
        run_edit(must_not_open)
    assert list_versions(machines) == [2, 2, 1]


def test_edit_needs_the_observer(machines, run_edit):
    machines[0].shown[1] = {"services": []}
    with pytest.raises(ControlError):
        run_edit(must_not_open)


def test_edit_needs_a_terminal(run_edit, monkeypatch):
    monkeypatch.setattr(Terminal, "isatty", lambda _: False)
    with pytest.raises(KubevipError, match="terminal"):
        run_edit(must_not_open)


@pytest.mark.parametrize("editor", ["no-such-editor -w", "vi 'open"])
def test_unusable_editor_is_named(run_edit, monkeypatch, editor):
    monkeypatch.setenv("VISUAL", editor)
    with pytest.raises(KubevipError, match=r"^VISUAL: "):
        run_edit(must_not_open)


def write_editor(script):
    return shlex.join(["sh", "-c", script, "editor"])


@pytest.mark.process
def test_first_variable_names_the_editor(machines, run_edit, monkeypatch):
    monkeypatch.setenv("VISUAL", "false")
    # The terminal sends Ctrl-C to both processes.
    monkeypatch.setenv("SUDO_EDITOR", write_editor('kill -INT $PPID; sleep 0.5; echo "# mine" >>"$1"'))
    run_edit(answers="y\n")
    assert machines[2].file.read_text().endswith("# mine\n")


@pytest.mark.process
@pytest.mark.parametrize(("script", "kept"), [('echo "# mine" >>"$1"', 1), ('touch "$1.swp"', 1), ("true", 0)])
def test_failed_editor_applies_nothing(machines, run_edit, copies, monkeypatch, script, kept):
    monkeypatch.setenv("EDITOR", write_editor(f"{script}; exit 1"))
    with pytest.raises(AbortedError):
        run_edit(answers="y\n")
    assert (list_versions(machines), len(copies())) == ([1, 1, 1], kept)


def test_text_that_is_saved_beside_the_copy_stays(run_edit, tmp_path):
    run_edit(lambda copy: copy.with_name("config.yamly").write_text("mine"))
    assert [it.read_text() for it in tmp_path.glob("tmp/*/config.yamly")] == ["mine"]


def test_editors_backup_is_removed_with_the_copy(run_edit, tmp_path):
    def visit(copy):
        copy.with_name("config.yaml~").write_text(copy.read_text())
        append(BALANCER)(copy)

    run_edit(visit, answers="y\n")
    assert list(tmp_path.glob("tmp/*")) == []


def test_absent_member_is_named_before_the_question(machines, run_edit, capsys):
    machines[2].stop()
    with pytest.raises(AbortedError):
        run_edit(append(BALANCER), answers="n\n")
    assert "n3" in capsys.readouterr().out


def test_certificate_may_be_renewed_only_on_this_member(machines, run_edit, tmp_path):
    authority = Authority(tmp_path)
    (machines[0].etc / "site.pem").write_bytes(authority.issue("a.example").read_bytes())
    machines[0].apply(with_tls(machines[0].etc / "site.pem"))

    (machines[0].etc / "site.pem").write_bytes(authority.issue("b.example").read_bytes())
    run_edit(append("# mine\n"), answers="y\n")
    (machines[1].etc / "site.pem").write_bytes(authority.issue("c.example").read_bytes())
    with pytest.raises(UnchangedError):
        run_edit(must_not_open)
