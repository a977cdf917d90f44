"""Members that no election lists compare their configurations, and share their drained and active backends."""

from random import Random
from types import SimpleNamespace

import pytest
from anyio import create_task_group
from attrs import evolve
from tests.support.waiting import until

from kubevip.testing import make_host
from kubevip_cluster._channel.client import RefusedError
from kubevip_cluster._channel.connection import ChannelError
from kubevip_cluster._member.agreement import Agreement

pytestmark = [pytest.mark.anyio, pytest.mark.virtual_time]

A, B = "192.0.2.1:80", "192.0.2.2:80"


class Node:
    """One of a pair. `error` is what its partner gets for the request `agree`."""

    is_raft_closed = False

    def __init__(self, name, directory, *, is_holder):
        self.name = name
        self.is_holder = is_holder
        self.digest = "1" * 16
        self.error = None
        self.partner = None
        host = make_host(directory)
        host = evolve(host, rng=Random(name), config_digest=lambda: self.digest, status=self.read_status)
        self.backends = host.drained_backends
        self.agreement = Agreement(host, self)

    @property
    def endpoints(self):
        return {self.partner.name: SimpleNamespace()}

    @property
    def state(self):
        return self.backends.names, self.backends.active.get("db", "")

    @property
    def differing(self):
        return [it.objects[0] for it in self.agreement.list_problems()]

    def list_uncompared(self):
        return list(self.endpoints)

    async def read_status(self):
        return {"vips": [{"is_held": self.is_holder}], "config": {"digest": self.digest}}

    async def ask(self, names, verb, args=None):
        other = self.partner
        if verb == "status":
            return {name: {"answer": await other.read_status()} for name in names}
        return {name: other.error or await other.agreement.answer(self.name, args) for name in names}


@pytest.fixture
def pair(tmp_path):
    holder = Node("n1", tmp_path, is_holder=True)
    standby = Node("n2", tmp_path, is_holder=False)
    holder.partner = standby
    standby.partner = holder
    return holder, standby


async def meet(*nodes):
    for node in nodes * 2:
        await node.agreement.exchange()


async def test_change_reaches_the_partner_without_a_round(pair):
    holder, standby = pair
    async with create_task_group() as tasks:
        for node in pair:
            tasks.start_soon(node.agreement.run)
        holder.agreement.wake()
        await until(lambda: holder.backends.is_shared and standby.backends.is_shared)
        standby.backends.change([A], is_drained=True)
        holder.backends.activate({"db": B})
        await until(lambda: [holder.state, standby.state], [({A}, B)] * 2)
        standby.digest = "2" * 16
        standby.agreement.wake()
        await until(lambda: [holder.differing, standby.differing], [["n2"], ["n1"]])
        tasks.cancel_scope.cancel()
    assert not holder.backends.is_shared


@pytest.mark.parametrize("first", [0, 1])
@pytest.mark.parametrize("active", ["", A])
async def test_holder_wins_over_counts_from_before_the_sharing(pair, first, active):
    holder, standby = pair
    holder.backends.change([A], is_drained=True)
    holder.backends.activate({"db": active} if active else {})
    for is_drained in (True, False):
        standby.backends.change([A], is_drained=is_drained)
        standby.backends.activate({"db": B})
    standby.backends.change([B], is_drained=True)

    await meet(pair[first], pair[1 - first])
    assert [holder.state, standby.state] == [({A}, active)] * 2
    assert holder.backends.text.value == standby.backends.text.value


@pytest.mark.parametrize("stays", [0, 1])
async def test_holder_wins_again_after_a_downgrade_and_an_upgrade(pair, stays):
    holder, standby = pair
    await meet(*pair)
    pair[1 - stays].error = RefusedError("unknown request")
    await pair[stays].agreement.exchange()
    standby.backends.activate({"db": B})
    standby.backends.change([A], is_drained=True)
    pair[1 - stays].error = None

    await meet(*pair)
    assert [holder.state, standby.state] == [(set(), "")] * 2
    assert (holder.backends.is_shared, standby.backends.is_shared) == (True, True)


async def test_new_holder_takes_what_it_has_missed(pair):
    former, new = pair
    await meet(*pair)
    former.backends.change([A], is_drained=True)
    former.backends.activate({"db": B})
    former.is_holder = False
    new.is_holder = True

    await meet(new, former)
    assert new.state == ({A}, B)


async def test_replacement_takes_the_state_even_as_the_holder(pair, tmp_path):
    survivor, _ = pair
    await meet(*pair)
    survivor.backends.change([A], is_drained=True)
    survivor.is_holder = False
    new = Node("n2", tmp_path, is_holder=True)
    new.partner = survivor
    survivor.partner = new

    await meet(survivor, new)
    assert [survivor.state, new.state] == [({A}, "")] * 2


async def test_members_leave_an_elections_counts_alone(pair):
    for node in pair:
        node.backends.is_shared = True
    await meet(*pair)
    assert [(it.backends.text.value, it.backends.is_shared) for it in pair] == [("", True)] * 2


@pytest.mark.parametrize(("digest", "differing"), [("1" * 8, []), ("2" * 8, ["n2"])])
async def test_older_member_is_compared_but_shares_nothing(pair, digest, differing):
    holder, standby = pair
    await meet(*pair)
    standby.error = RefusedError("unknown request")
    standby.digest = digest

    await holder.agreement.exchange()
    assert (holder.differing, holder.backends.is_shared) == (differing, False)


async def test_member_that_is_off_does_not_differ(pair):
    holder, standby = pair
    standby.digest = "1" * 8 + "2" * 8
    await meet(*pair)
    assert holder.differing == ["n2"]

    standby.error = ChannelError("no answer")
    await holder.agreement.exchange()
    assert (holder.differing, holder.backends.is_shared) == ([], True)
