"""The parts of the keeper that need no process of their own, and its reports to the service manager."""

from __future__ import annotations

import binascii
import errno
import fcntl
import json
import os
import select
import signal
import socket
import subprocess
import sys
from pathlib import Path
from typing import TYPE_CHECKING, Any

import pytest
from hypothesis import given
from hypothesis import strategies as st
from tests.support.users import outside_user_namespace

from kubevip_keeper import _processes
from kubevip_keeper.__main__ import keep
from kubevip_keeper._backoff import Backoff
from kubevip_keeper._keeper import pause_after
from kubevip_keeper._output.log import Log
from kubevip_keeper._output.notify import Notify
from kubevip_keeper._processes import end_children
from kubevip_keeper._protocol import PAYLOAD_LIMIT, read_will, will_message
from kubevip_keeper._state import incarnation
from kubevip_keeper._state.files import save_file
from kubevip_keeper._state.incarnation import IncarnationError, next_incarnation
from kubevip_keeper._state.lock import Lock
from kubevip_keeper._state.place import (
    PlaceError,
    describe_trouble,
    instance_name,
    make_state_dir,
    option,
    state_dir_path,
)
from kubevip_keeper._wills import COUNT_LIMIT, FIRST_NOTICE, TOTAL_LIMIT, Wills

if TYPE_CHECKING:
    from collections.abc import Callable

LIMIT_SECONDS = 20


def test_backoff_doubles_pauses_until_it_is_reset() -> None:
    backoff = Backoff()
    assert [backoff.next(0) for _ in range(8)] == [1, 2, 4, 8, 16, 32, 60, 60]
    backoff.reset()
    assert [backoff.next(0) for _ in range(2)] == [1, 2]


def test_keeper_starts_the_next_process_at_once_after_a_long_run() -> None:
    backoff = Backoff()
    assert [pause_after(ran, backoff, 0) for ran in (30, 1, 1, 10, 1)] == [0, 1, 2, 0, 1]


@given(st.floats(0, 1))
def test_backoff_shortens_a_pause_by_half_at_most(chance: float) -> None:
    assert 0.5 <= Backoff().next(chance) <= 1


@pytest.mark.parametrize(
    ("arguments", "value"),
    [
        (["run", "--instance", "a"], "a"),
        (["run", "--instance=a"], "a"),
        (["run", "--instance=a", "--instance", "b"], "b"),
        (["run", "--instance"], None),
        (["run", "--instances", "a"], None),
        (["run", "--", "--instance", "a"], None),
        (["run", "--instance="], ""),
    ],
)
def test_option_is_found_as_argparse_finds_it(arguments: list[str], value: str | None) -> None:
    assert option(arguments, "--instance") == value


def test_command_line_comes_before_the_environment() -> None:
    environment = {"KUBEVIP_INSTANCE": "env", "KUBEVIP_STATE_DIR": "/env"}
    assert instance_name("given", environment) == "given"
    assert instance_name(None, environment) == "env"
    assert instance_name(None, {"KUBEVIP_INSTANCE": ""}) == "default"
    assert state_dir_path("/given/", environment, "default") == "/given"
    assert state_dir_path(None, environment, "default") == "/env"
    assert state_dir_path(None, {}, "default") == "/var/lib/kubevip"
    assert state_dir_path(None, {}, "apps") == "/var/lib/kubevip-apps"


def test_instance_in_a_container_is_named_by_its_namespace(monkeypatch: pytest.MonkeyPatch, tmp_path: Path) -> None:
    monkeypatch.setattr("kubevip_keeper._state.place.NAMESPACE_FILE", str(tmp_path / "namespace"))
    assert instance_name(None, {"vip_interface": "eth0"}) == "default"
    (tmp_path / "namespace").write_text("shop\n")
    assert instance_name(None, {"vip_interface": "eth0"}) == "shop"
    assert instance_name(None, {"vip_configmap": "plndr"}) == "shop"
    assert instance_name(None, {"vip_configmap": "plndr", "KUBEVIP_INSTANCE": "given"}) == "given"
    assert instance_name(None, {}) == "default"
    (tmp_path / "namespace").write_bytes(b"\xff")
    assert instance_name(None, {"vip_interface": "eth0"}) == "default"


def test_long_instance_name_is_cut_and_hashed() -> None:
    one, other = instance_name("control-plane-east", {}), instance_name("control-plane-west", {})
    assert one != other
    assert {len(one), len(other)} == {12}
    assert one.startswith("control-")


@pytest.mark.parametrize("name", ["Default", "a_b", "a/b", "a b", "ä"])
def test_instance_name_with_other_characters_is_refused(name: str) -> None:
    with pytest.raises(PlaceError, match="use lower-case letters, digits and dashes only") as caught:
        instance_name(name, {})
    assert caught.value.exit_status == 2


def test_state_directory_is_made_private_with_its_parents(tmp_path: Path) -> None:
    path = tmp_path / "a" / "b"
    make_state_dir(str(path))
    make_state_dir(str(path))
    assert path.stat().st_mode & 0o7777 == 0o700


@outside_user_namespace
def test_state_directory_of_another_user_is_refused(tmp_path: Path, monkeypatch: pytest.MonkeyPatch) -> None:
    own = os.geteuid()
    if own == 0:
        os.chown(tmp_path, 12345, -1)
    else:
        monkeypatch.setattr(os, "geteuid", lambda: own + 1)
    tmp_path.chmod(0o700)
    with pytest.raises(PlaceError, match=r"belongs to another user \(uid \d+, .*chown") as caught:
        make_state_dir(str(tmp_path))
    assert caught.value.exit_status == 78
    assert str(tmp_path) in str(caught.value)


@pytest.mark.parametrize("name", ["lock", "incarnation.new"])
def test_state_directory_that_is_a_link_is_not_followed(tmp_path: Path, name: str) -> None:
    target = tmp_path / "target"
    target.write_text("precious")
    (tmp_path / name).symlink_to(target)
    with pytest.raises(OSError, match="symbolic links") as caught:
        Lock(str(tmp_path / name)) if name == "lock" else next_incarnation(str(tmp_path))
    assert caught.value.filename == str(tmp_path / name)
    assert target.read_text() == "precious"


def test_state_directory_error_names_the_remedy(tmp_path: Path) -> None:
    (tmp_path / "file").write_text("")
    with pytest.raises(PlaceError, match="name another with --state-dir") as caught:
        make_state_dir(str(tmp_path / "file" / "state"))
    assert caught.value.exit_status == 77
    with pytest.raises(PlaceError, match="is not a directory") as caught:
        make_state_dir(str(tmp_path / "file"))
    assert caught.value.exit_status == 78


@pytest.mark.parametrize(
    ("code", "remedy"),
    [
        (errno.ENOSPC, "free some space there"),
        (errno.EDQUOT, "free some space there"),
        (errno.EROFS, "mount it for writing"),
    ],
)
def test_disk_error_says_what_to_do(code: int, remedy: str) -> None:
    told = describe_trouble("/state", OSError(code, os.strerror(code)))
    assert told.startswith(f"state directory /state: {os.strerror(code)}; {remedy}")


def test_read_only_disk_ends_with_not_permitted(tmp_path: Path, monkeypatch: pytest.MonkeyPatch) -> None:
    def refuse(path: str) -> None:
        raise OSError(errno.EROFS, "Read-only file system")

    monkeypatch.setattr("kubevip_keeper._state.place.make_state_dir", refuse)
    assert keep(["/bin/true"], ["run", "--state-dir", str(tmp_path / "state")]) == 77


def test_incarnation_grows_also_after_a_crash_while_saving(tmp_path: Path) -> None:
    assert [next_incarnation(str(tmp_path)) for _ in range(3)] == [1, 2, 3]
    (tmp_path / "incarnation.new").write_bytes(b"")  # the leftover of such a crash
    assert next_incarnation(str(tmp_path)) == 4
    assert os.listdir(tmp_path) == ["incarnation"]


def no_space(*_: object) -> None:
    raise OSError(errno.ENOSPC, os.strerror(errno.ENOSPC))


def test_incarnation_is_overwritten_in_place_on_a_full_disk(tmp_path, monkeypatch) -> None:
    (tmp_path / "incarnation").write_text("9\n")
    monkeypatch.setattr(incarnation, "save_file", no_space)
    assert [next_incarnation(str(tmp_path)) for _ in range(2)] == [10, 11]
    assert (tmp_path / "incarnation").read_text() == "11\n"


@pytest.mark.parametrize("starts_before", [0, 5], ids=["first start", "copy on write"])
def test_incarnation_grows_on_a_disk_that_takes_no_byte(tmp_path, monkeypatch, starts_before) -> None:
    numbers = [next_incarnation(str(tmp_path)) for _ in range(starts_before)]
    with monkeypatch.context() as full:
        full.setattr(incarnation, "save_file", no_space)
        full.setattr(os, "pwrite", no_space)
        numbers += [next_incarnation(str(tmp_path)) for _ in range(3)]
    numbers.append(next_incarnation(str(tmp_path)))
    assert numbers == list(range(1, starts_before + 5))
    assert os.listdir(tmp_path) == ["incarnation"]


def test_saved_content_reaches_no_file_that_was_there(tmp_path: Path) -> None:
    """In a shared directory, such as /dev/shm, the leftover may be another user's."""
    (tmp_path / "secret.new").write_bytes(b"")
    with open(tmp_path / "secret.new", "rb") as leftover:
        save_file(tmp_path / "secret", b"password", sync=False)
        assert leftover.read() == b""
    assert (tmp_path / "secret").read_bytes() == b"password"
    assert (tmp_path / "secret").stat().st_mode & 0o777 == 0o600


def test_incarnation_is_synced_before_it_is_used(tmp_path: Path, monkeypatch: pytest.MonkeyPatch) -> None:
    steps: list[str] = []
    fsync, rename = os.fsync, os.rename

    def record_fsync(fd: int) -> None:
        steps.append(f"sync {Path(os.readlink(f'/proc/self/fd/{fd}')).name}")
        fsync(fd)

    def record_rename(source: str, target: str) -> None:
        steps.append("rename")
        rename(source, target)

    monkeypatch.setattr(os, "fsync", record_fsync)
    monkeypatch.setattr(os, "rename", record_rename)
    next_incarnation(str(tmp_path))
    assert steps == ["sync incarnation.new", "rename", f"sync {tmp_path.name}"]


@pytest.mark.parametrize("content", [b"", b"7", b"-1\n", b"7\n8\n", b"x\n", b"9" * 40 + b"\n", b"\0" * 8])
def test_damaged_incarnation_is_never_guessed(tmp_path: Path, content: bytes) -> None:
    (tmp_path / "incarnation").write_bytes(content)
    with pytest.raises(IncarnationError, match="is damaged"):
        next_incarnation(str(tmp_path))
    assert (tmp_path / "incarnation").read_bytes() == content


@given(st.integers(), st.none() | st.binary(max_size=100))
def test_will_arrives_as_it_was_left(order: int, payload: bytes | None) -> None:
    fields = json.loads(json.dumps(will_message(order, "a.b:c", payload)))["will"]
    assert read_will(fields) == (order, "a.b:c", payload)


FIELD = st.none() | st.booleans() | st.integers() | st.floats() | st.text() | st.just("a:b") | st.just("YQ==")


@given(st.fixed_dictionaries({}, optional={"order": FIELD, "function": FIELD, "payload": FIELD}))
def test_will_of_another_form_is_refused(fields: dict[str, object]) -> None:
    try:
        order, function, payload = read_will(fields)
    except ValueError:
        return
    assert isinstance(order, int)
    assert ":" in function
    assert payload is None or len(payload) <= PAYLOAD_LIMIT


def test_wills_are_bounded_in_number_and_size() -> None:
    wills = Wills()
    for number in range(COUNT_LIMIT):
        wills.leave(number, "a:b", b"")
    with pytest.raises(ValueError, match="exceeds the limit"):
        wills.leave(COUNT_LIMIT, "a:b", b"")
    wills.leave(0, "a:b", None)
    wills.leave(COUNT_LIMIT, "a:b", b"")
    with pytest.raises(ValueError, match="exceeds the limit"):
        wills.leave(1, "a:b", bytes(TOTAL_LIMIT + 1))


@pytest.mark.process
def test_module_of_a_will_is_imported_when_it_is_left(tmp_path: Path, monkeypatch: pytest.MonkeyPatch) -> None:
    """A death is no time for it."""
    (tmp_path / "_kubevip_left_will.py").write_text("def do(payload): raise OSError('done')\n")
    monkeypatch.syspath_prepend(tmp_path)
    monkeypatch.delitem(sys.modules, "_kubevip_left_will", raising=False)
    wills = Wills()
    wills.leave(10, "_kubevip_left_will:do", b"")
    assert "_kubevip_left_will" in sys.modules
    (tmp_path / "_kubevip_left_will.py").unlink()
    assert "cleaning up after the dead process failed: OSError: done" in logged(lambda log: assert_failed(wills, log))


@pytest.mark.process
@pytest.mark.parametrize("source", ["import _kubevip_nowhere", "raise SystemExit('no')", "1/0", "def"])
def test_module_that_fails_to_import_harms_nobody_before(
    tmp_path: Path, monkeypatch: pytest.MonkeyPatch, source: str
) -> None:
    (tmp_path / "_kubevip_bad_will.py").write_text(source)
    monkeypatch.syspath_prepend(tmp_path)
    wills = Wills()
    wills.leave(10, "_kubevip_bad_will:do", b"")
    wills.leave(20, "_kubevip_absent_will:do", b"")
    text = logged(lambda log: assert_failed(wills, log))
    assert text.count(" failed: ") == 2
    assert "ModuleNotFoundError: No module named '_kubevip_absent_will'" in text


@pytest.mark.process
def test_unheard_statement_does_not_stop_the_others(tmp_path: Path, monkeypatch: pytest.MonkeyPatch) -> None:
    (tmp_path / "_kubevip_said_will.py").write_text("def fail(payload): 1 / 0\ndef say(payload): pass\n")
    monkeypatch.syspath_prepend(tmp_path)
    wills = Wills()
    wills.leave(FIRST_NOTICE, "_kubevip_said_will:fail", b"")
    wills.leave(FIRST_NOTICE + 1, "_kubevip_said_will:say", b"")
    text = logged(lambda log: carry_out_apart(wills, log, works=True))  # no deed was left undone
    assert "failed: ZeroDivisionError" in text
    assert "telling others that the process is dead: done function=_kubevip_said_will:say" in text


def assert_failed(wills: Wills, log: Log) -> None:
    carry_out_apart(wills, log, works=False)


def carry_out_apart(wills: Wills, log: Log, *, works: bool) -> None:
    """Carry them out in a child, as this process has children that other tests need: an API server, an etcd."""
    if (child := os.fork()) == 0:
        is_right = wills.carry_out(log, LIMIT_SECONDS) is works
        is_over = end_children(lambda seconds: select.poll().poll(seconds * 1000), LIMIT_SECONDS)
        os._exit(0 if is_right and is_over else 1)
    assert os.waitstatus_to_exitcode(os.waitpid(child, 0)[1]) == 0


def logged(write: Callable[[Log], None], **settings: bool | str) -> str:
    read_fd, write_fd = os.pipe()
    try:
        write(Log(fd=write_fd, **settings))
        os.close(write_fd)
        return os.read(read_fd, 4096).decode()
    finally:
        os.close(read_fd)


def test_keeper_logs_as_the_control_process_does() -> None:
    line = logged(lambda log: log.info("started pid=%d\nforged", 7))
    stamp, rest = line.split(" ", 1)
    assert len(stamp) == len("2026-11-22T10:15:02.123Z")
    assert rest == "INFO keeper started pid=7\\nforged\n"


def test_keeper_gives_the_journal_priorities() -> None:
    def write(log: Log) -> None:
        log.info("left out")
        log.error("100% broken")

    line = logged(write, has_priorities=True, level="warning")
    assert line.startswith("<3>2")
    assert line.endswith("Z ERROR keeper 100% broken\n")


def test_keeper_logs_one_json_object_a_line() -> None:
    line = json.loads(logged(lambda log: log.warning("a %s", '"b"'), is_json=True))
    assert {key: line[key] for key in ("level", "message")} == {"level": "WARNING", "message": 'a "b"'}


@pytest.mark.parametrize("abstract", [False, True])
def test_service_manager_gets_one_line_a_value(tmp_path: Path, abstract: bool) -> None:
    name = f"kubevip-test-{os.getpid()}" if abstract else str(tmp_path / "notify")
    environment = {"NOTIFY_SOCKET": f"@{name}" if abstract else name, "WATCHDOG_USEC": "1", "OTHER": "x"}
    with socket.socket(socket.AF_UNIX, socket.SOCK_DGRAM) as manager:
        manager.bind(f"\0{name}" if abstract else name)
        manager.settimeout(LIMIT_SECONDS)
        Notify.taken_from(environment).send(READY="1", STATUS="holds api\nMAINPID=1")
        assert manager.recv(4096) == b"READY=1\nSTATUS=holds api MAINPID=1"
    assert environment == {"OTHER": "x"}


def test_keeper_works_without_a_service_manager(tmp_path: Path) -> None:
    Notify.taken_from({"NOTIFY_SOCKET": str(tmp_path / "nowhere")}).send(READY="1")
    Notify.taken_from({}).send(READY="1")


CONTROL = """
import json, os, sys
read_fd, write_fd, *owed_fds = map(int, os.environ["KUBEVIP_KEEPER"].split(","))
assert "NOTIFY_SOCKET" not in os.environ
os.write(write_fd, b'{"ready":true}\\n')
while data := os.read(read_fd, 4096):
    if b"stop" in data:
        sys.exit(0)
"""

STUBBORN = """
import os, time
write_fd = int(os.environ["KUBEVIP_KEEPER"].split(",")[1])
os.write(write_fd, b'{"ready":true}\\n{"will":{"order":1,"function":"os:rmdir","payload":"%s"}}\\n')
while True:
    time.sleep(60)
"""

KEEPER = """
import os, sys
from kubevip_keeper._keeper import Keeper
from kubevip_keeper._state.lock import Lock
from kubevip_keeper._output.log import Log
from kubevip_keeper._output.notify import Notify
environment = dict(os.environ)
notify = Notify.taken_from(environment)
state_dir, code, seconds = sys.argv[1:]
lock = Lock(os.path.join(state_dir, "lock"))
keeper = Keeper([sys.executable, "-c", code], environment, state_dir, lock, Log(), notify, stop_seconds=float(seconds))
sys.exit(keeper.run())
"""


@pytest.mark.process
def test_service_manager_hears_of_each_state(tmp_path: Path) -> None:
    with socket.socket(socket.AF_UNIX, socket.SOCK_DGRAM) as manager:
        manager.bind(str(tmp_path / "notify"))
        manager.settimeout(LIMIT_SECONDS)
        keeper = subprocess.Popen(
            [sys.executable, "-c", KEEPER, str(tmp_path), CONTROL, "10"],
            env={**os.environ, "NOTIFY_SOCKET": str(tmp_path / "notify")},
        )
        try:
            heard = [manager.recv(4096).decode()]
            keeper.send_signal(signal.SIGHUP)
            heard += [manager.recv(4096).decode() for _ in range(2)]
            keeper.send_signal(signal.SIGTERM)
            heard.append(manager.recv(4096).decode())
            assert keeper.wait(LIMIT_SECONDS) == 0
        finally:
            keeper.kill()
            keeper.wait()
    reloading, _, since = heard[1].partition("\n")
    assert [heard[0], reloading, *heard[2:]] == [
        "READY=1\nSTATUS=running",
        "RELOADING=1",
        "READY=1",
        "STOPPING=1\nSTATUS=stopping",
    ]
    assert since.startswith("MONOTONIC_USEC=")


@pytest.mark.process
def test_keeper_kills_a_process_that_does_not_stop(tmp_path: Path) -> None:
    left = tmp_path / "left"
    left.mkdir()
    payload = binascii.b2a_base64(os.fsencode(left), newline=False).decode()
    with socket.socket(socket.AF_UNIX, socket.SOCK_DGRAM) as manager:
        manager.bind(str(tmp_path / "notify"))
        manager.settimeout(LIMIT_SECONDS)
        keeper = subprocess.Popen(
            [sys.executable, "-c", KEEPER, str(tmp_path), STUBBORN % payload, "0.05"],
            env={**os.environ, "NOTIFY_SOCKET": str(tmp_path / "notify")},
            stderr=subprocess.PIPE,
            text=True,
        )
        try:
            assert manager.recv(4096) == b"READY=1\nSTATUS=running"
            keeper.send_signal(signal.SIGTERM)
            _, log = keeper.communicate(timeout=LIMIT_SECONDS)
        finally:
            keeper.kill()
            keeper.wait()
    assert keeper.returncode == 1
    assert "not stopped within 0.05 s: killing it" in log
    assert not left.exists()


@pytest.mark.process
def test_keeper_finds_children_without_the_kernels_list(monkeypatch: pytest.MonkeyPatch) -> None:
    opened = open

    def without_list(path: str, *args: Any, **kwargs: Any) -> Any:  # Any: the parameters of open
        if path.endswith("/children"):
            raise FileNotFoundError(path)
        return opened(path, *args, **kwargs)

    child = subprocess.Popen([sys.executable, "-c", "input()"], stdin=subprocess.PIPE)
    try:
        listed = _processes._children()
        monkeypatch.setattr("builtins.open", without_list)
        assert child.pid in listed
        assert set(_processes._children()) == set(listed)
    finally:
        child.kill()
        child.communicate()


@pytest.mark.process
def test_keeper_imports_nothing_heavy_to_run() -> None:
    code = (
        "import sys, kubevip_keeper.__main__, kubevip_keeper._keeper; from kubevip_keeper._state import lock, place;"
        " from kubevip_keeper._output import log, notify; print(*sys.modules)"
    )
    modules = set(
        subprocess.run(
            [sys.executable, "-I", "-c", code], check=True, capture_output=True, text=True, timeout=LIMIT_SECONDS
        ).stdout.split()
    )
    assert "kubevip_keeper._keeper" in modules
    heavy = {"argparse", "logging", "subprocess", "socket", "dataclasses", "inspect", "anyio", "attr", "kubevip"}
    assert heavy & modules == set()


@pytest.mark.parametrize("kind", ["pipe", "socket"])
def test_keeper_waits_for_no_reader_of_its_log(kind: str) -> None:
    if kind == "pipe":
        readable, writable = os.pipe()
        fcntl.fcntl(writable, fcntl.F_SETPIPE_SZ, 4096)
    else:
        ours, theirs = socket.socketpair()
        readable, writable = ours.detach(), theirs.detach()
    try:
        log = Log(fd=writable)
        for number in range(5000):
            log.info("%d %s", number, "x" * 100)
        os.set_blocking(readable, False)
        text = drain(readable)
        log.info("afterwards")
        text += drain(readable)
        assert os.get_blocking(writable), "the mode of what others write to as well"
    finally:
        os.close(readable)
        os.close(writable)
    *kept, loss, last = [line.split(" keeper ")[1].split()[0] for line in text.splitlines()]
    assert kept == [str(number) for number in range(len(kept))]
    assert (int(loss), last) == (5000 - len(kept), "afterwards")


def test_keeper_asks_a_pipe_for_room_before_it_writes(
    monkeypatch: pytest.MonkeyPatch,
) -> None:
    def refuse(path: str, flags: int) -> int:
        raise PermissionError(13, "Permission denied", path)

    readable, writable = os.pipe()
    fcntl.fcntl(writable, fcntl.F_SETPIPE_SZ, 8192)
    with monkeypatch.context() as patched:
        patched.setattr(os, "open", refuse)
        log = Log(fd=writable)
    try:
        for number in range(200):
            log.info("%d %s", number, "x" * 100)
        os.set_blocking(readable, False)
        kept = [line.split(" keeper ")[1].split()[0] for line in drain(readable).splitlines()]
    finally:
        os.close(readable)
        os.close(writable)
    assert kept == [str(number) for number in range(len(kept))]
    assert 0 < len(kept) < 200


def drain(fd: int) -> str:
    text = b""
    try:
        while data := os.read(fd, 1 << 16):
            text += data
    except BlockingIOError:
        pass
    return text.decode()
