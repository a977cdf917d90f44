"""A listener follows the automatic certificates in the state directory, of which there may be none."""

import shutil

import pytest
from anyio import create_task_group
from tests.plugins.proxy_http.authority import Authority
from tests.waiting import until

from kubevip_dataplane._control import files as module
from kubevip_dataplane.certificates import read_identity
from kubevip_dataplane.pem import AUTOMATIC, key_of, pair_up


@pytest.mark.anyio
async def test_certificates_come_and_go_and_never_make_unfit(tmp_path, monkeypatch):
    monkeypatch.setattr(module, "POLL_SECONDS", 0.01)
    authority = Authority(tmp_path)
    directory = tmp_path / "certificates"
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
