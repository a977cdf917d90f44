"""The control socket: the real server and the real client, and malformed requests."""

from __future__ import annotations

import errno
import json
import logging
import os
import socket
import stat
from pathlib import Path
from typing import TYPE_CHECKING

import anyio
import pytest
from anyio import create_task_group, fail_after, to_thread
from hypothesis import given
from hypothesis import strategies as st
from tests.support.users import needs_other_users

from kubevip.control import REQUEST_LIMIT, Client
from kubevip.errors import ControlError, ElectionError, NoDaemonError
from kubevip_daemon._process import control_socket
from kubevip_daemon._process.control_socket import Request, _encode, parse_request, serve
from kubevip_keeper._lines import LineBuffer, LineError

if TYPE_CHECKING:
    from collections.abc import Callable

anyio_test = pytest.mark.anyio


async def in_thread(call: Callable[[], object]) -> object:
    with fail_after(20):
        return await to_thread.run_sync(call)


async def echo(request: Request) -> object:
    match request.verb:
        case "refuse":
            raise ElectionError("group 'api': nobody else is fit")
        case "break":
            raise LookupError("secret detail")
        case "unserialisable":
            return object()
        case "hang":
            await anyio.sleep_forever()
        case "large":
            return ["x" * 1000] * 5000
    return {"verb": request.verb, "args": dict(request.args), "kind": request.kind, "name": request.name}


@anyio_test
async def test_request_reaches_the_instance_that_it_names(tmp_path: Path) -> None:
    async with serve(tmp_path / "control.sock", echo):
        client = Client(tmp_path)
        answer = await in_thread(lambda: client.request("add", {"member": "n4"}, ("election", "raft")))
        assert answer == {"verb": "add", "args": {"member": "n4"}, "kind": "election", "name": "raft"}
        assert await in_thread(lambda: client.request("status")) == {
            "verb": "status",
            "args": {},
            "kind": None,
            "name": None,
        }


@anyio_test
async def test_server_keeps_its_socket_private_and_removes_it(tmp_path: Path) -> None:
    path = tmp_path / "control.sock"
    umask = os.umask(0)
    try:
        async with serve(path, echo):
            assert stat.S_IMODE(path.stat().st_mode) == 0o600
    finally:
        os.umask(umask)
    assert os.listdir(tmp_path) == []


@anyio_test
async def test_client_gets_a_refusal_in_the_words_of_the_daemon(tmp_path: Path) -> None:
    async with serve(tmp_path / "control.sock", echo):
        with pytest.raises(ControlError, match=r"^group 'api': nobody else is fit$"):
            await in_thread(lambda: Client(tmp_path).request("refuse"))


@anyio_test
@pytest.mark.parametrize("verb", ["break", "unserialisable"])
async def test_server_logs_a_request_that_breaks_and_goes_on(
    tmp_path: Path, verb: str, caplog: pytest.LogCaptureFixture
) -> None:
    async with serve(tmp_path / "control.sock", echo):
        with caplog.at_level(logging.ERROR, "kubevip.control"), pytest.raises(ControlError) as caught:
            await in_thread(lambda: Client(tmp_path).request(verb))
        assert "internal error" in str(caught.value)
        assert "secret detail" not in str(caught.value)
        assert [record.exc_info is not None for record in caplog.records] == [True]
        assert await in_thread(lambda: Client(tmp_path).request("next"))


def test_client_names_the_process_of_a_frozen_daemon(tmp_path: Path) -> None:
    with socket.socket(socket.AF_UNIX) as stopped:
        stopped.bind(str(tmp_path / "control.sock"))
        stopped.listen()
        message = rf"not answered within 0\.05 s; its process, pid {os.getpid()}, may be stopped"
        with pytest.raises(NoDaemonError, match=message):
            Client(tmp_path, timeout_seconds=0.05).request("status")


@anyio_test
async def test_server_ends_a_request_that_hangs(tmp_path: Path) -> None:
    async with serve(tmp_path / "control.sock", echo, answer_seconds=0.05):
        with pytest.raises(ControlError, match=r"^hang: not done within 0.05 s$"):
            await in_thread(lambda: Client(tmp_path).request("hang"))


@anyio_test
async def test_server_cancels_hanging_requests_when_it_ends(tmp_path: Path) -> None:
    outcomes: list[str] = []

    async def ask() -> None:
        try:
            await in_thread(lambda: Client(tmp_path).request("hang"))
        except (ControlError, NoDaemonError) as exc:
            outcomes.append(str(exc))

    began = anyio.Event()

    async def hang(request: Request) -> object:
        began.set()
        return await echo(request)

    async with create_task_group() as tg:
        async with serve(tmp_path / "control.sock", hang):
            tg.start_soon(ask)
            with fail_after(10):
                await began.wait()
    assert len(outcomes) == 1


@anyio_test
async def test_client_gets_an_answer_larger_than_the_buffer(tmp_path: Path) -> None:
    async with serve(tmp_path / "control.sock", echo):
        answer = await in_thread(lambda: Client(tmp_path).request("large"))
        assert answer == ["x" * 1000] * 5000


@anyio_test
async def test_server_lets_clients_above_the_limit_wait(tmp_path: Path, monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr(control_socket, "CONNECTION_LIMIT", 16)  # each client needs one of anyio's 40 threads
    count = control_socket.CONNECTION_LIMIT + 5
    meeting = anyio.Event()
    busy = 0
    most = 0

    async def meet(request: Request) -> object:
        nonlocal busy, most
        busy += 1
        most = max(most, busy)
        if busy == control_socket.CONNECTION_LIMIT:
            meeting.set()
        await meeting.wait()
        busy -= 1
        return request.args["number"]

    answers: set[object] = set()

    async def ask(number: int) -> None:
        answers.add(await in_thread(lambda: Client(tmp_path).request("meet", {"number": number})))

    async with serve(tmp_path / "control.sock", meet), create_task_group() as tg:
        for number in range(count):
            tg.start_soon(ask, number)
    assert answers == set(range(count))
    assert most == control_socket.CONNECTION_LIMIT


def test_client_beyond_all_queues_is_told_to_try_again(tmp_path: Path) -> None:
    path = tmp_path / "control.sock"
    with socket.socket(socket.AF_UNIX) as full, socket.socket(socket.AF_UNIX) as first:
        full.bind(str(path))
        full.listen(0)
        first.connect(str(path))
        with pytest.raises(ControlError, match="is busy: too many clients wait; try again"):
            Client(tmp_path, timeout_seconds=5).request("status")


@anyio_test
async def test_client_waits_while_the_daemon_has_no_descriptors(
    tmp_path: Path, monkeypatch: pytest.MonkeyPatch, caplog: pytest.LogCaptureFixture
) -> None:
    accept = socket.socket.accept
    left = [2]

    def exhausted(listening: socket.socket) -> tuple[socket.socket, object]:
        if left[0]:
            left[0] -= 1
            raise OSError(errno.EMFILE, "Too many open files")
        return accept(listening)

    monkeypatch.setattr(control_socket, "EXHAUSTED_SECONDS", 0.01)
    monkeypatch.setattr(socket.socket, "accept", exhausted)
    async with serve(tmp_path / "control.sock", echo):
        assert await in_thread(lambda: Client(tmp_path).request("status"))
    assert "Too many open files" in caplog.text


@anyio_test
async def test_server_drops_a_silent_client(tmp_path: Path) -> None:
    path = tmp_path / "control.sock"
    async with serve(path, echo, idle_seconds=0.05):
        with socket.socket(socket.AF_UNIX) as silent:
            silent.connect(str(path))
            silent.settimeout(10)
            silent.sendall(b'{"verb":')
            assert await in_thread(lambda: silent.recv(1)) == b""


@anyio_test
async def test_server_refuses_a_line_that_is_too_long(tmp_path: Path) -> None:
    path = tmp_path / "control.sock"

    def ask() -> bytes:
        with socket.socket(socket.AF_UNIX) as client:
            client.settimeout(10)
            client.connect(str(path))
            try:
                client.sendall(b"x" * (REQUEST_LIMIT * 4))
            except ConnectionError:
                pass
            return client.recv(4096)

    async with serve(path, echo):
        answer = await in_thread(ask)
        assert isinstance(answer, bytes)
        assert json.loads(answer) == {"error": f"the request is refused: a line is longer than {REQUEST_LIMIT} bytes"}


def test_client_refuses_a_request_that_is_too_large(tmp_path: Path) -> None:
    with pytest.raises(ControlError, match="larger than 65536 bytes"):
        Client(tmp_path).request("add", {"x": "x" * REQUEST_LIMIT})


@anyio_test
async def test_server_works_at_a_path_longer_than_an_address(tmp_path: Path) -> None:
    folder = tmp_path / ("long" * 30)
    folder.mkdir()
    async with serve(folder / "control.sock", echo):
        assert (folder / "control.sock").is_socket()
        assert await in_thread(lambda: Client(folder).request("status"))
        with pytest.raises(ControlError, match="another daemon is listening on it"):
            async with serve(folder / "control.sock", echo):
                pass
    with pytest.raises(NoDaemonError):
        await in_thread(lambda: Client(folder).request("status"))


@anyio_test
async def test_server_replaces_the_socket_of_a_dead_process(tmp_path: Path) -> None:
    path = tmp_path / "control.sock"
    with socket.socket(socket.AF_UNIX) as dead:
        dead.bind(str(path))
    with pytest.raises(NoDaemonError, match="start it with `kubevip run`"):
        await in_thread(lambda: Client(tmp_path).request("status"))
    async with serve(path, echo):
        assert await in_thread(lambda: Client(tmp_path).request("status"))


@anyio_test
async def test_server_leaves_the_socket_of_a_living_process(tmp_path: Path) -> None:
    path = tmp_path / "control.sock"
    async with serve(path, echo):
        with pytest.raises(ControlError, match="another daemon is listening on it"):
            async with serve(path, echo):
                pass
        assert await in_thread(lambda: Client(tmp_path).request("status"))


@anyio_test
async def test_server_leaves_a_file_that_is_no_socket(tmp_path: Path) -> None:
    path = tmp_path / "control.sock"
    path.write_text("mine")
    with pytest.raises(ControlError, match="is not a socket"):
        async with serve(path, echo):
            pass
    assert path.read_text() == "mine"


@anyio_test
async def test_server_leaves_the_socket_of_its_successor(tmp_path: Path) -> None:
    path = tmp_path / "control.sock"
    async with serve(path, echo):
        path.unlink()
        path.write_text("successor")
    assert path.read_text() == "successor"


@pytest.mark.process
@anyio_test
@needs_other_users
async def test_server_refuses_another_user(tmp_path: Path) -> None:
    """The file is opened to all, so that the credentials alone decide."""
    path = tmp_path / "control.sock"
    for folder in (path.parent, *path.parents):
        if folder.is_relative_to("/tmp") and folder != Path("/tmp"):
            folder.chmod(0o755)

    def ask_as_nobody() -> bytes:
        received, sent = os.pipe()
        if (pid := os.fork()) == 0:
            try:
                os.setresuid(65534, 65534, 65534)
                with socket.socket(socket.AF_UNIX) as client:
                    client.settimeout(10)
                    client.connect(f"/proc/self/fd/{folder_fd}/control.sock")
                    os.write(sent, client.recv(4096))
            except OSError as exc:
                os.write(sent, str(exc).encode())
            finally:
                os._exit(0)
        os.close(sent)
        try:
            os.waitpid(pid, 0)
            return os.read(received, 4096)
        finally:
            os.close(received)

    async with serve(path, echo):
        path.chmod(0o666)
        folder_fd = os.open(path.parent, os.O_RDONLY)
        try:
            answer = await in_thread(ask_as_nobody)
        finally:
            os.close(folder_fd)
    assert answer == b'{"error":"only root and the daemon\'s own user may use the control socket"}\n'


JSON = st.recursive(
    st.none() | st.booleans() | st.integers() | st.floats(allow_nan=False) | st.text(),
    lambda inner: st.lists(inner, max_size=3) | st.dictionaries(st.text(), inner, max_size=3),
    max_leaves=10,
)
REQUEST_LIKE = st.fixed_dictionaries(
    {},
    optional={
        "verb": st.text() | JSON,
        "args": JSON,
        "target": JSON | st.fixed_dictionaries({}, optional={"kind": st.text() | JSON, "name": st.text() | JSON}),
    },
)


@given(st.binary(max_size=200) | (JSON | REQUEST_LIKE).map(lambda value: json.dumps(value).encode()))
def test_parser_accepts_or_refuses_any_line(line: bytes) -> None:
    try:
        request = parse_request(line)
    except ControlError:
        return
    assert request.verb
    assert (request.kind is None) == (request.name is None)
    assert all(isinstance(key, str) for key in request.args)


@pytest.mark.parametrize(
    "line", [b"[" * 60_000, b'{"verb":' * 8_000, b'{"verb":"a","args":{"n":' + b"9" * 5_000 + b"}}"]
)
def test_parser_refuses_lines_that_exhaust_it(line: bytes) -> None:
    with pytest.raises(ControlError):
        parse_request(line)


@pytest.mark.computing
@given(st.lists(st.binary(max_size=12).filter(lambda line: b"\n" not in line), max_size=8), st.data())
def test_buffer_yields_the_same_lines_however_cut(lines: list[bytes], data: st.DataObject) -> None:
    stream = b"".join(line + b"\n" for line in lines)
    buffer = LineBuffer(12)
    received = list[bytes]()
    at = 0
    while at < len(stream):
        size = data.draw(st.integers(1, len(stream) - at))
        received += buffer.feed(stream[at : at + size])
        at += size
    assert received == lines


@given(st.binary(max_size=60), st.integers(1, 10), st.integers(1, 7))
def test_buffer_never_keeps_a_line_above_the_limit(stream: bytes, limit: int, size: int) -> None:
    is_too_long = any(len(line) > limit for line in stream.split(b"\n"))
    buffer = LineBuffer(limit)
    try:
        for at in range(0, len(stream), size):
            buffer.feed(stream[at : at + size])
    except LineError:
        assert is_too_long
    else:
        assert not is_too_long


@pytest.mark.parametrize("rows", [0, 1, 20, 21, 3000])
def test_long_answer_is_the_same_json_in_short_pieces(rows: int) -> None:
    answer = {"result": {"vips": [{"name": f"v{it}"} for it in range(rows)], 'a"b': {}, "numbers": {1: (2, None)}}}
    pieces = [*_encode(answer)]
    assert "".join(pieces) == json.dumps(answer, separators=(",", ":"))
    assert max(map(len, pieces)) < 500
