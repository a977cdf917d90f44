"""The lab against keepalived, whose failings are known."""

from __future__ import annotations

import os
import shutil
from typing import TYPE_CHECKING, Any

import pytest
from attrs import asdict

from kubevip.errors import KubevipError, NotPermittedError
from kubevip_lab._network.lab import open_lab, plan
from kubevip_lab._network.sandbox import call
from kubevip_lab._rounds.faults import FAULTS
from kubevip_lab._rounds.round import Round, run_round, wait_until_ready
from kubevip_lab._subjects import keepalived
from kubevip_lab._subjects.keepalived import Keepalived, find_keepalived, keepalived_file, prepare_keepalived
from kubevip_lab._watch.watch import open_watch

if TYPE_CHECKING:
    from pathlib import Path

TIMEOUT_SECONDS = 20.0


@pytest.fixture
def installed() -> None:
    try:
        find_keepalived()
    except NotPermittedError as error:
        if os.environ.get("KUBEVIP_TEST_NETNS") == "require":
            raise
        pytest.skip(str(error))


@pytest.mark.long
@pytest.mark.netns
@pytest.mark.usefixtures("installed")
def test_lab_measures_keepalived_after_a_kill_and_a_cut(tmp_path: Path) -> None:
    def body() -> list[dict[str, Any]]:
        done: list[dict[str, Any]] = []
        with (
            # More often, a busy machine makes a second holder of a backup that hears nothing for 30 ms.
            open_lab(
                plan(serves_on_nodes=True), lambda network, what: prepare_keepalived(network, what, tmp_path, 0.1)
            ) as lab,
            open_watch(lab, 0.002) as watch,
        ):
            for fault in ("killall", "cut"):
                holder = wait_until_ready(lab, watch, TIMEOUT_SECONDS)
                done.append(asdict(run_round(lab, watch, FAULTS[fault], holder, TIMEOUT_SECONDS)))
        return done

    killed, cut = (Round(**fields) for fields in call(body))
    assert killed.holder_after not in (None, killed.holder_before)
    assert killed.two_holders_ms > 300
    assert not killed.is_good
    assert cut.holder_after not in (None, cut.holder_before)  # whether two answer for a moment is keepalived's luck
    assert cut.outage_ms > 100  # three adverts of 0.1 s, less what was left of the one before the cut


def test_error_names_the_package_when_keepalived_is_missing(monkeypatch: pytest.MonkeyPatch) -> None:
    def which(name: str, path: str | None = None) -> None:
        return None

    monkeypatch.setattr(shutil, "which", which)

    with pytest.raises(NotPermittedError, match="install keepalived"):
        keepalived.find_keepalived()


def test_keepalived_file_has_shortest_advert_and_no_preemption() -> None:
    lines = [line.strip() for line in keepalived_file(plan(), "n2", 253).splitlines()]

    assert {"vrrp_version 3", "advert_int 0.01", "nopreempt", "priority 253", "10.77.0.100/32 dev e0"} <= set(lines)


def test_keepalived_refuses_to_move() -> None:
    with pytest.raises(KubevipError, match="cannot be told"):
        Keepalived().move("n1", "n2")
