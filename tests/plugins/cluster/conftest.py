import os
from functools import cache
from importlib import metadata

import pytest
from tests.plugins.cluster.loopback import open_machines
from tests.plugins.cluster.new_machine import open_site
from tests.support.certificates import make_keys

from kubevip_cluster._channel import tls
from kubevip_election_raft._tls import keys

#: The result of raft's test handshake for each set of key files.
_handshakes = {}

_find_entry_points = cache(metadata.entry_points)


@pytest.fixture(autouse=True)
def without_repeated_work(monkeypatch):
    """Save half the time of these tests, in which one process does the work of several machines."""
    introduce = keys._introduce

    def introduce_once(directory, server, client):
        files = tuple((directory / name).read_bytes() for name in keys.FILES)
        if files not in _handshakes:
            _handshakes[files] = introduce(directory, server, client)
        return _handshakes[files]

    monkeypatch.setattr(keys, "_introduce", introduce_once)
    # The product's cache has room for the contexts of one member.
    monkeypatch.setattr(tls, "_make_member_context", cache(tls._make_member_context.__wrapped__))
    monkeypatch.setattr(metadata, "entry_points", _find_entry_points)
    monkeypatch.setattr(os, "fsync", lambda descriptor: None)  # no test here cuts the power


@pytest.fixture(scope="session")
def member_keys(tmp_path_factory):
    return make_keys(tmp_path_factory.mktemp("members") / "keys")


@pytest.fixture
def machines(tmp_path, monkeypatch, member_keys):
    with open_machines(tmp_path, monkeypatch, member_keys) as machines:
        yield machines


@pytest.fixture
def site(tmp_path, capsys, monkeypatch):
    with open_site(tmp_path, capsys, monkeypatch) as site:
        yield site
