"""The rows of the status, and their reader."""

import json

import pytest
from hypothesis import given
from tests.daemon.cli.samples import JSON, sample

from kubevip import status as rows
from kubevip.status import ElectionRow, MissingRow, Status, VipRow, list_some, read_row, read_status, row_to_json

ROW_TYPES = [it for it in vars(rows).values() if hasattr(it, "_fields")]

#: The keys that released versions write, by the path of their object.
RELEASED = {
    "": "node instance version time up_seconds config fence unfenced elections groups vips listeners peers "
    "drained_backends services agents problems problem_details",
    "config": "digest text_digest since refused",
    "config.refused": "at problems",
    "elections.1": "name provider state problem leader term quorum lease_seconds_left waiting members warnings "
    "is_exclusive",
    "groups.0": "name election is_leading leader term lease_seconds_left fitness problem has_many_holders has_spare "
    "is_witness",
    "vips.0": "name address group is_held holder held_since why last_outage health",
    "vips.0.last_outage": "milliseconds parts how",
    "vips.0.health": "level reason is_in_use",
    "listeners.0": "name on proxy is_listening connections waiting problem accepted connect_errors requests backends",
    "listeners.0.backends.0": "name host weight is_up reason since connections accepted transferred_bytes requests",
    "services.0": "kind name provider state problem detail",
    "problem_details.0": "kind objects message consequence remedy is_urgent is_unready",
}


@pytest.mark.parametrize("path", RELEASED)
def test_json_keeps_the_released_keys(path):
    found = sample()
    for step in filter(None, path.split(".")):
        found = found[int(step) if step.isdecimal() else step]
    assert set(found) >= set(RELEASED[path].split())


def test_status_survives_the_way_through_json():
    status = read_status(sample())
    assert status.vips[0].last_outage.parts == (164, 5, 1, 1)
    assert read_status(json.loads(json.dumps(row_to_json(status)))) == status


@pytest.mark.parametrize("row_type", ROW_TYPES, ids=lambda it: it.__name__)
@given(value=JSON)
def test_reader_makes_a_row_of_any_json(row_type, value):
    for answer in (value, {name.rstrip("_"): value for name in row_type._fields}):
        row = read_row(row_type, answer)
        assert isinstance(row, row_type)
        json.dumps(row_to_json(row))


def test_reader_takes_the_default_for_a_wrong_type():
    wrong = {"name": "web", "is_held": "yes", "held_since": "noon", "health": [], "of_a_later_version": 1}
    assert read_row(VipRow, wrong) == VipRow(name="web")
    assert read_status([]) == Status()


def test_reader_counts_the_voters_of_an_earlier_version():
    (election,) = read_status({"elections": [{"quorum": "2/3"}]}).elections
    assert (election.voters_heard, election.voters) == (2, 3)


def test_reader_takes_both_forms_of_waiting():
    assert read_row(ElectionRow, {"waiting": "etcd"}).waiting == "etcd"
    assert read_row(ElectionRow, {"waiting": {"for": 2}}).waiting == MissingRow(for_=2)


def test_list_names_the_first_items_and_counts_the_rest():
    assert list_some(["a", "b", "c"]) == "a, b, c"
    assert list_some(range(1003)) == "0, 1, 2 and 1,000 more"
    assert list_some("abc", 2, separator="; ") == "a; b; and 1 more"
