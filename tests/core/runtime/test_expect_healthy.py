"""A group whose check only some nodes pass, such as one that follows a database's primary."""

import pytest
from anyio import sleep
from tests.support.node_rig import API, FakeCheck
from tests.support.providers import providing

from kubevip import Desired, Group, NodeCheck
from kubevip.status import problems_of
from kubevip.testing import FakeAnnouncer, ManualElection, Recorder, running_app
from kubevip_daemon._process.status import status_of

pytestmark = [pytest.mark.anyio, pytest.mark.virtual_time]


@pytest.mark.parametrize(
    ("expected", "failing", "holder", "kinds"),
    [
        (None, ["primary"], "n2", ["group-unfit"]),
        (1, ["primary"], "n2", []),
        (1, ["primary", "disk"], "n2", ["group-unfit"]),
        (1, ["primary"], None, ["vip-unheld", "group-unfit"]),
        (1, ["primary"], "n1", ["group-unfit"]),
        (1, [], "n1", []),
        (2, [], "n1", ["no-spare"]),
    ],
)
async def test_expected_failure_is_no_problem(expected, failing, holder, kinds, tmp_path):
    election = ManualElection()
    election.follows_fitness = True
    checks = {"primary": FakeCheck(), "disk": FakeCheck()}
    for name in failing:
        checks[name].is_good = False
    group = Group(
        name="api",
        election="manual",
        health_check=NodeCheck(check="primary", expect_healthy=expected),
        further_checks=(NodeCheck(check="disk"),),
    )
    async with running_app(
        Desired(groups=(group,), vips=(API,)),
        state_dir=tmp_path,
        elections=[providing("manual", election)],
        announcers=[providing(name, FakeAnnouncer(Recorder())) for name in API.announcers],
        checks=[providing(name, check) for name, check in checks.items()],
    ) as app:
        await sleep(1)
        if holder == "n1":
            election.lead("api", 100)
        else:
            election.follow("api", holder)
        await sleep(10)
        status = status_of(app.status(), {("election", "manual"): {"groups_without_spare": ["api"]}})
    assert [it.kind for it in problems_of(status)] == kinds
