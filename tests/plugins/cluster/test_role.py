"""The role of the first machine in a cloud."""

import pytest
from attrs import evolve

from kubevip.testing import make_host
from kubevip_cluster._member import role

pytestmark = pytest.mark.anyio


async def test_role_new_lasts_until_raft_has_chosen_a_holder(tmp_path, monkeypatch):
    monkeypatch.setattr(role, "POLL_SECONDS", 0)
    file = tmp_path / "role"
    file.write_text("new\n")
    groups = [{"election": "main"}, {"election": "single", "leader": "n1"}, {"election": "main", "leader": "n1"}]

    async def status():
        return {"elections": [{"name": "main", "provider": "raft", "leader": "n1"}], "groups": [groups.pop(0)]}

    await role.replace_new_role(file, evolve(make_host(tmp_path), status=status))
    assert (file.read_text(), groups) == ("member\n", [])


@pytest.mark.parametrize("word", ["first", "witness"])
async def test_other_roles_stay(tmp_path, word):
    (tmp_path / "role").write_text(word)
    await role.replace_new_role(tmp_path / "role", make_host(tmp_path))
    assert (tmp_path / "role").read_text() == word
