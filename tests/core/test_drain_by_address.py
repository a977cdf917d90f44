"""`kubevip backend drain` takes the addresses behind a backend's host name."""

import pytest

from kubevip import Backend
from kubevip.errors import ControlError
from kubevip.status import BackendRow, ListenerRow
from kubevip_daemon._process import backend_drain

pytestmark = pytest.mark.anyio

NAMED = [Backend(address="shop.test", port=80)]
RESOLVED = [Backend(address=it, port=80, host="shop.test") for it in ("192.0.2.1", "2001:db8::1")]


@pytest.fixture
def drain(tmp_path, monkeypatch):
    monkeypatch.setattr(backend_drain, "SAVE_SECONDS", 0)
    return backend_drain.BackendDrain(tmp_path)


@pytest.mark.parametrize("resolved", [RESOLVED, []], ids=["holder", "standby"])
@pytest.mark.parametrize(
    ("name", "drained"),
    [("192.0.2.1:80", "192.0.2.1:80"), ("[2001:db8::1]:80", "[2001:db8::1]:80")],
)
async def test_address_behind_a_name_is_drained(drain, resolved, name, drained):
    report = await drain.change(name, NAMED, resolved, is_drained=True)
    assert drain.drained.names == {drained}
    assert ("Only the holder can tell" in report) == (not resolved)


@pytest.mark.parametrize(("name", "resolved"), [("192.0.2.9:80", RESOLVED), ("192.0.2.1:81", []), ("192.0.2.1", [])])
async def test_address_that_no_name_can_have_is_refused(drain, name, resolved):
    with pytest.raises(ControlError, match="there is no backend"):
        await drain.change(name, NAMED, resolved, is_drained=True)


@pytest.mark.parametrize(
    ("states", "counts"),
    [((True, True, False), (2, 2)), ((True, False, False), (1, 2)), ((False, False, False), (0, 3))],
)
def test_name_needs_only_one_ip_version(states, counts):
    names = ("192.0.2.1:80", "192.0.2.2:80", "[2001:db8::1]:80")
    rows = tuple(
        BackendRow(name=name, host="shop.test", is_up=is_up) for name, is_up in zip(names, states, strict=True)
    )
    assert ListenerRow(backends=rows).count_backends() == counts
