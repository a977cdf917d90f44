"""The findings of `kubevip doctor` about a member: on loopback, with one peer that listens and one that does not."""

from __future__ import annotations

import os
import socket
from ipaddress import ip_address
from typing import TYPE_CHECKING

import pytest

from kubevip import Machine, Outlook, Port
from kubevip.testing import free_port
from kubevip_election_raft._config import MemberConfig, RaftConfig
from kubevip_election_raft._report.examination import examine

if TYPE_CHECKING:
    from pathlib import Path

pytestmark = pytest.mark.anyio


@pytest.mark.process
async def test_doctor_tells_which_members_can_be_reached(tmp_path: Path) -> None:
    ports = [free_port("127.0.0.1") for _ in range(3)]
    members = tuple(
        MemberConfig(name=f"n{number}", address=ip_address("127.0.0.1"), port=Port(port))
        for number, port in enumerate(ports, start=1)
    )
    outlook = Outlook(node_name="n1", instance="test", machine=Machine(), state_dir=tmp_path / "not" / "there")
    with socket.create_server(("127.0.0.1", ports[1])):
        findings = await examine(RaftConfig(members=members, insecure=True), outlook)
    told = {finding.fact: finding.consequence for finding in findings}
    assert told[f"127.0.0.1:{ports[0]}/tcp is free for this member"] == ""
    assert told[f"n2 listens at 127.0.0.1:{ports[1]}"] == ""
    silent = told[f"n3 at 127.0.0.1:{ports[2]} does not answer: connection refused"]
    assert silent == "2 of 3 members are reachable, and a quorum needs 2"
    assert any(fact.startswith(f"a sync of {tmp_path} takes") for fact in told)
    assert os.listdir(tmp_path) == []
