"""A failed upgrade stays in the status until the installed version could start."""

from contextlib import ExitStack, suppress

import pytest
from anyio import create_task_group, move_on_after, sleep

from kubevip.errors import ControlError
from kubevip_daemon._process import failed_upgrade
from kubevip_daemon._process.failed_upgrade import MAX_PAUSE_SECONDS, FailedUpgrade

pytestmark = [pytest.mark.anyio, pytest.mark.virtual_time]


@pytest.fixture(autouse=True)
def without_threads(monkeypatch):
    async def run_here(work):  # virtual time does not wait for a thread
        return work()

    monkeypatch.setattr(failed_upgrade, "in_background", run_here)


class Installed:
    error = "the installed version does not start:\nTraceback\nno plugin provides envoy"
    trials = 0
    program = "/usr/lib/kubevip/2.0.0/bin/python"

    async def rehearse(self):
        self.trials += 1
        await sleep(1)
        if self.error:
            raise ControlError(self.error)
        return "2.0.0"


@pytest.mark.parametrize("is_going_back", [False, True])
async def test_failure_lasts_until_a_restart_would_work(tmp_path, is_going_back):
    failure = FailedUpgrade(tmp_path, "old", 1, lambda: None)
    installed = Installed()
    async with create_task_group() as tasks:
        tasks.start_soon(failure.run)
        with suppress(ControlError):
            await failure.rehearse(installed)
        await sleep(600)
        assert (failure.reason, installed.trials < 15) == ("no plugin provides envoy", True)
        if is_going_back:
            await failure.forget()
        else:
            installed.error = ""
        await sleep(MAX_PAUSE_SECONDS + 2)
        trials = installed.trials
        await sleep(600)
        assert (failure.reason, installed.trials) == ("", trials)
        tasks.cancel_scope.cancel()


@pytest.mark.parametrize(
    ("software", "incarnation", "has_failed"), [("old", 2, True), ("new", 1, False), ("new", 2, False)]
)
async def test_restarted_version_knows_of_a_failed_handover(tmp_path, software, incarnation, has_failed):
    failure = FailedUpgrade(tmp_path, software, incarnation, lambda: None)
    with FailedUpgrade(tmp_path, "old", 1, lambda: None).handing_over():  # a real process never leaves this block
        async with create_task_group() as tasks:
            tasks.start_soon(failure.run)
            await sleep(600)
            tasks.cancel_scope.cancel()
        assert (bool(failure.reason), any(tmp_path.iterdir())) == (has_failed, has_failed)


@pytest.mark.parametrize("has_failed_in_trial", [False, True])
async def test_failure_outlives_crashes_of_the_control_process(tmp_path, monkeypatch, has_failed_in_trial):
    installed = Installed()
    monkeypatch.setattr(failed_upgrade, "Successor", lambda program, _: {installed.program: installed}[program])

    async def start(incarnation):
        failure = FailedUpgrade(tmp_path, "old", incarnation, lambda: None)
        with move_on_after(MAX_PAUSE_SECONDS):
            await failure.run()
        return bool(failure.reason)

    first = FailedUpgrade(tmp_path, "old", 1, lambda: None)
    with ExitStack() as stack:
        if has_failed_in_trial:
            with suppress(ControlError):
                await first.rehearse(installed)
        else:
            stack.enter_context(first.handing_over())
        assert [await start(2), await start(4)] == [True, True]
        installed.error = ""
        assert [await start(5), await start(6)] == [not has_failed_in_trial] * 2
