"""A listener follows the automatic certificates in the state directory, of which there may be none."""

import gc
import shutil
import weakref
from types import SimpleNamespace

import pytest
from anyio import create_task_group
from tests.support.certificates import Authority
from tests.support.waiting import until

from kubevip_dataplane import certificates as contexts
from kubevip_dataplane._control import files as module
from kubevip_dataplane.certificates import Certificates
from kubevip_dataplane.options import WorkerTls
from kubevip_dataplane.pem import AUTOMATIC, key_of, pair_up
from kubevip_dataplane.server_names import read_identity


@pytest.mark.anyio
async def test_certificates_come_and_go_and_never_make_unfit(tmp_path, monkeypatch):
    monkeypatch.setattr(module, "POLL_SECONDS", 0.01)
    authority = Authority(tmp_path)
    directory = tmp_path / "automatic-certificates"
    files = module.Files(state_dir=tmp_path)
    files.follow("listener", [AUTOMATIC], lambda: None)

    def list_names():
        assert files.find_unusable([AUTOMATIC]) == ""
        texts = files.contents().get(key_of(AUTOMATIC))
        return texts and [read_identity(certificate).names[0] for certificate, _ in pair_up(texts)]

    async with create_task_group() as tasks:
        tasks.start_soon(files.run)
        await until(list_names, [])
        assert files.find_problem([AUTOMATIC]) == ""

        directory.mkdir()
        shutil.copy(authority.issue("a.org"), directory)
        await until(list_names, ["a.org"])

        (directory / "damaged.pem").write_text("damaged")
        shutil.copy(authority.issue("b.org"), directory)
        await until(list_names, ["a.org", "b.org"])
        assert "damaged.pem" in files.find_problem([AUTOMATIC])

        shutil.rmtree(directory)
        await until(list_names, [])
        tasks.cancel_scope.cancel()


@pytest.mark.parametrize("name", ["a.org", "b.org"])
def test_poll_sees_a_rename_but_examines_no_file(tmp_path, monkeypatch, name):
    authority = Authority(tmp_path)
    directory = tmp_path / "automatic-certificates"
    directory.mkdir()
    authority.issue("a.org").rename(directory / "a.org.pem")
    unfinished = authority.issue(name).rename(directory / f"{name}.pem.new")
    files = module.Files(state_dir=tmp_path)
    examined = []
    monkeypatch.setattr(module, "stamp_file", examined.append)  # as if everything happened in one tick of the clock
    files._snapshots = files._read_all([AUTOMATIC])

    finished = unfinished.rename(directory / f"{name}.pem")
    assert finished.read_text() in files._read(AUTOMATIC).texts
    assert set(examined) == {str(directory)}


def test_worker_loads_a_certificate_for_its_first_client(tmp_path, monkeypatch):
    """A worker that loaded a thousand at once would miss its pings, and be killed."""
    authority = Authority(tmp_path)
    contents = {key_of(AUTOMATIC): [authority.issue(f"{name}.org").read_text() for name in "aabbcc"]}
    wire = WorkerTls(automatic_certificates=True).wire()
    loaded = []
    load = contexts._build_context
    monkeypatch.setattr(contexts, "_build_context", lambda *arguments: loaded.append(load(*arguments)) or loaded[-1])

    first = Certificates(wire, contents, None, is_http=True)
    assert loaded == [first.context]
    for certificates in (first, first, Certificates(wire, contents, first, is_http=True)):
        connection = SimpleNamespace()
        certificates.context.sni_callback(connection, "C.org", certificates.context)
        assert loaded == [first.context, connection.context]


def test_renewal_frees_the_previous_certificates_at_once(tmp_path):
    """A worker collects garbage only rarely, and a connection may keep an old context."""
    authority = Authority(tmp_path)
    wire = WorkerTls(automatic_certificates=True).wire()
    old, new = ({key_of(AUTOMATIC): [authority.issue(name).read_text()] * 2} for name in ("a.org", "b.org"))
    certificates = Certificates(wire, old, None, is_http=True)
    context, reference = certificates.context, weakref.ref(certificates)
    gc.disable()
    try:
        certificates = Certificates(wire, new, certificates, is_http=True)
        assert reference() is None
    finally:
        gc.enable()
    assert certificates.context is not context
