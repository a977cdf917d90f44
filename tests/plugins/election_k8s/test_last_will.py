"""How a last will reaches the API without any library."""

from __future__ import annotations

from pathlib import Path

import pytest

from kubevip_election_k8s._election.cleanup_action import access_of
from kubevip_k8s import Credentials


def test_last_will_has_all_that_the_connection_needs() -> None:
    credentials = Credentials(
        server="https://10.0.0.1:6443/k8s/",
        authorization="Bearer x",
        tls_server_name="kubernetes",
        authority="CA",
        certificate="CERT",
        key="KEY",
    )
    assert access_of(credentials) == {
        "host": "10.0.0.1",
        "port": 6443,
        "prefix": "/k8s",
        "name": "kubernetes",
        "ca": "CA",
        "certificate": "CERT",
        "key": "KEY",
        "authorization": "Bearer x",
    }


def test_last_will_reads_the_newest_token() -> None:
    credentials = Credentials(server="https://[fd00::1]", authorization="Bearer old", token_file=Path("/run/token"))
    assert access_of(credentials) == {
        "host": "fd00::1",
        "port": 443,
        "name": "fd00::1",
        "token_file": "/run/token",
    }


@pytest.mark.parametrize("credentials", [None, Credentials(server="https://10.0.0.1", proxy="http://proxy:3128")])
def test_no_last_will_is_left_behind_a_proxy(credentials: Credentials | None) -> None:
    assert access_of(credentials) is None
