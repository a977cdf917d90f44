"""A key that was renamed keeps its former spelling."""

import pytest

from kubevip import Section, structure
from kubevip.errors import ConfigError
from kubevip_address_dhcp._agent_config import DhcpAgentConfig
from kubevip_dataplane.options import WorkerTls
from kubevip_election_raft._config import RaftConfig
from kubevip_source_file._schema.classes import describe_class

RENAMED = [
    (WorkerTls, {"certificates": [{"certFile": "/a.pem"}]}, "leastVersion", "minVersion", "1.3"),
    (WorkerTls, {}, "certificateFolder", "certificateDirectory", "/certificates"),
    (RaftConfig, {"join": "192.0.2.1", "caKey": "/ca.key"}, "mostVoters", "maxVoters", 3),
    (DhcpAgentConfig, {}, "mostLeases", "maxLeases", 7),
]

pytestmark = pytest.mark.parametrize(("cls", "rest", "old", "new", "value"), RENAMED)


def read(cls, data):
    return structure(Section(provider="any", data=data), cls)


def problem_of(cls, data):
    with pytest.raises(ConfigError) as caught:
        read(cls, data)
    (problem,) = caught.value.problems
    return problem


def test_both_spellings_give_the_same_value(cls, rest, old, new, value):
    assert read(cls, rest | {old: value}) == read(cls, rest | {new: value})


def test_both_spellings_at_once_are_one_error(cls, rest, old, new, value):
    problem = problem_of(cls, rest | {old: value, new: value})
    assert problem.place.path == (old,)
    assert f'the old name of "{new}"' in problem.message


def test_wrong_value_is_reported_at_the_key_as_written(cls, rest, old, new, value):
    for key in (old, new):
        assert problem_of(cls, rest | {key: [value]}).place.path == (key,)


def test_schema_has_both_spellings(cls, rest, old, new, value):
    assert {old, new} <= set(describe_class(cls)["properties"])
