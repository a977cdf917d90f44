from __future__ import annotations

import os
from contextlib import asynccontextmanager
from hashlib import sha256
from itertools import count
from typing import TYPE_CHECKING

import pytest
from anyio import create_task_group, fail_after, sleep
from tests.support.waiting import until

from kubevip import Desired, Feed, Latest, Problem, Snapshot
from kubevip.errors import ConfigError
from kubevip.testing import make_host
from kubevip_source_file import _source
from kubevip_source_file._reading import read_configuration, read_identity
from kubevip_source_file._source import FileSource
from kubevip_source_file.plugin import FILE, FileConfig

if TYPE_CHECKING:
    from collections.abc import AsyncGenerator, Sequence
    from pathlib import Path

pytestmark = pytest.mark.anyio


def text_with(port: int) -> str:
    backends = "[{address: 10.0.0.5, port: 80}]"
    return f"loadBalancers: [{{name: a, type: tcp, port: {port}, backends: {backends}}}]\n"


class Told:
    """The reports of a source: the port of each snapshot, or the messages of each refusal."""

    def __init__(self, known: str = "") -> None:
        self.news: Latest[tuple[object, ...]] = Latest(())
        self.reload: Latest[int] = Latest(0)
        self.feed = Feed(
            publish=self.publish, reject=self.reject, status=Latest(Snapshot()), reload=self.reload, known=known
        )

    def publish(self, desired: Desired) -> None:
        self.news.set((*self.news.value, desired.load_balancers[0].port))

    def reject(self, problems: Sequence[Problem]) -> None:
        self.news.set((*self.news.value, [str(problem) for problem in problems]))

    async def until(self, *news: object) -> None:
        with fail_after(10):
            await self.news.wait_until(lambda now: len(now) >= len(news))
        assert self.news.value == news


@asynccontextmanager
async def running(path: Path, known: str = "", source: FileSource | None = None) -> AsyncGenerator[Told]:
    told = Told(known)
    async with create_task_group() as tg:
        tg.start_soon((source or FileSource(path, {})).run, told.feed)
        yield told
        tg.cancel_scope.cancel()


@pytest.fixture(autouse=True)
def quick_looks(monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr(_source, "POLL_SECONDS", 0.01)


@pytest.fixture
def path(tmp_path: Path) -> Path:
    path = tmp_path / "config.yaml"
    path.write_text(text_with(1))
    return path


def write(path: Path, text: str) -> None:
    path.write_text(text)


def replace(path: Path, text: str) -> None:
    new = path.with_suffix(".new")
    new.write_text(text)
    new.rename(path)


async def test_source_publishes_the_file_at_once(path: Path) -> None:
    async with running(path) as told:
        await told.until(1)


async def test_source_parses_a_loaded_file_again_when_it_changes(path: Path, monkeypatch: pytest.MonkeyPatch) -> None:
    loaded, _ = FileSource(path, {}).load()
    parsed: list[str] = []

    def parse(data: bytes, *args: object) -> object:
        parsed.append(data.decode())
        return read_configuration(data, *args)

    monkeypatch.setattr(_source, "read_configuration", parse)
    async with running(path, known=loaded.text_digest) as told:
        replace(path, text_with(2))
        await told.until(2)
    assert parsed == [text_with(2)]


async def test_source_publishes_what_changed_since_the_load(path: Path) -> None:
    loaded, _ = FileSource(path, {}).load()
    replace(path, text_with(2))
    async with running(path, known=loaded.text_digest) as told:
        await told.until(2)


async def test_source_reads_again_when_a_file_is_renamed_over_it(path: Path) -> None:
    async with running(path) as told:
        await told.until(1)
        replace(path, text_with(2))
        await told.until(1, 2)
        replace(path, text_with(3))
        await told.until(1, 2, 3)


async def test_source_reads_again_when_the_file_is_written_in_place(path: Path) -> None:
    async with running(path) as told:
        await told.until(1)
        write(path, text_with(22))
        await told.until(1, 22)


async def test_source_reads_again_when_a_symbolic_link_is_swapped(tmp_path: Path) -> None:
    """As the kubelet does: file -> ..data/file, ..data -> ..2026_1, and ..data is replaced by renaming."""
    for version in (1, 2):
        (tmp_path / f"..2026_{version}").mkdir()
        (tmp_path / f"..2026_{version}" / "config.yaml").write_text(text_with(version))
    data = tmp_path / "..data"
    data.symlink_to("..2026_1")
    path = tmp_path / "config.yaml"
    path.symlink_to("..data/config.yaml")
    async with running(path) as told:
        await told.until(1)
        (tmp_path / "..data_tmp").symlink_to("..2026_2")
        (tmp_path / "..data_tmp").rename(data)
        await told.until(1, 2)


async def test_source_rejects_a_bad_file_and_publishes_a_good_one(path: Path) -> None:
    async with running(path) as told:
        await told.until(1)
        replace(path, text_with(70000))
        bad = [f"{path}:1: loadBalancers[0].port: expected an integer 1-65535, got 70000"]
        await told.until(1, bad)
        replace(path, text_with(3))
        await told.until(1, bad, 3)


async def test_source_rejects_a_file_when_it_is_truncated(path: Path) -> None:
    async with running(path) as told:
        await told.until(1)
        os.truncate(path, 0)
        await told.until(1, [f"{path}: is empty"])


async def test_source_reads_a_missing_file_when_it_appears(path: Path) -> None:
    os.unlink(path)
    async with running(path) as told:
        missing = [f"{path}: cannot be read: No such file or directory"]
        await told.until(missing)
        replace(path, text_with(2))
        await told.until(missing, 2)
        os.unlink(path)
        await told.until(missing, 2, missing)


async def test_source_reads_again_when_it_is_asked_to(path: Path, monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr(_source, "POLL_SECONDS", 3600.0)
    async with running(path) as told:
        await told.until(1)
        told.reload.set(1)
        await told.until(1, 1)
        write(path, text_with(2))
        told.reload.set(2)
        await told.until(1, 1, 2)


async def test_source_waits_when_a_file_is_still_being_written(path: Path, monkeypatch: pytest.MonkeyPatch) -> None:
    """A writer that is still writing shows another size at each look."""
    sizes: list[int] = []

    def look(path: Path) -> object:
        if len(sizes) < 5:  # the writer appends between looks
            with path.open("a") as file:
                file.write("# more\n")
            sizes.append(path.stat().st_size)
        return read_identity(path)

    monkeypatch.setattr(_source, "read_identity", look)
    async with running(path) as told:
        await told.until(1, 1)
    assert len(sizes) == 5


async def test_source_reads_a_file_when_it_never_rests(path: Path, monkeypatch: pytest.MonkeyPatch) -> None:
    """Every look sees another file, for ever."""
    versions = count(2)

    def look(path: Path) -> object:
        replace(path, text_with(next(versions)))
        return read_identity(path)

    monkeypatch.setattr(_source, "read_identity", look)
    monkeypatch.setattr(_source, "QUICK_POLL_SECONDS", 0.001)
    async with running(path) as told:
        await told.until(1, _source.MAX_POLLS + 1)


async def test_provider_opens_a_source_that_loads(path: Path, tmp_path: Path) -> None:
    async with FILE.open(FileConfig(path=path), make_host(tmp_path)) as source:
        assert isinstance(source, FileSource)
        desired, warnings = source.load()
    assert ([it.port for it in desired.load_balancers], warnings) == ([1], ())


def test_source_refuses_what_is_no_readable_file(tmp_path: Path) -> None:
    fifo = tmp_path / "fifo"
    os.mkfifo(fifo)
    for path, message in (
        (tmp_path, "cannot be read: Is a directory"),
        (fifo, "is not a regular file"),
        (tmp_path / "none", "cannot be read: No such file or directory"),
        (tmp_path / ("x" * 300), "cannot be read: File name too long"),
    ):
        with pytest.raises(ConfigError) as caught:
            FileSource(path).load()
        assert str(caught.value) == f"{path}: {message}"


def test_source_stops_reading_when_a_file_is_too_large(tmp_path: Path) -> None:
    path = tmp_path / "huge"
    with path.open("wb") as file:
        file.truncate(1 << 40)
    with pytest.raises(ConfigError, match="larger than 4 MiB"):
        FileSource(path).load()


def version_with(port):
    return {"sha256": sha256(text_with(port).encode()).hexdigest()}


def list_kinds(source):
    return [it["kind"] for it in source.status().get("problem_details", ())]


@pytest.mark.parametrize("edit", [text_with(2), "loadBalancers: ["], ids=["valid", "invalid"])
async def test_edit_of_an_installed_file_waits_until_it_is_undone(path, edit) -> None:
    source = FileSource(path, {}, Latest(version_with(1)))
    async with running(path, source=source) as told:
        await told.until(1)
        replace(path, edit)
        await until(lambda: list_kinds(source), ["file-unapplied"])
        assert told.news.value == (1,)
        replace(path, text_with(1))
        await told.until(1, 1)
        assert list_kinds(source) == []


async def test_reload_loads_the_edit_of_an_installed_file(path) -> None:
    source = FileSource(path, {}, Latest(version_with(1)))
    async with running(path, source=source) as told:
        await told.until(1)
        replace(path, text_with(2))
        await until(lambda: list_kinds(source))
        told.reload.set(1)
        await told.until(1, 2)
        replace(path, text_with(2))  # saved again without a change
        await told.until(1, 2, 2)
        assert list_kinds(source) == []


async def test_source_loads_a_new_version_without_a_request(path) -> None:
    installed = Latest(version_with(1))
    source = FileSource(path, {}, installed)
    async with running(path, source=source) as told:
        await told.until(1)
        replace(path, text_with(2))
        await until(lambda: list_kinds(source))
        installed.set({})  # as while the plugin restarts
        await sleep(10 * _source.POLL_SECONDS)
        assert told.news.value == (1,)
        installed.set(version_with(2))
        await told.until(1, 2)
        assert list_kinds(source) == []
