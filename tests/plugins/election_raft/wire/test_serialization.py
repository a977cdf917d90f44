"""Long lists about groups are written and parsed as their items are, one by one."""

import json

import pytest

from kubevip_election_raft._consensus.values.entries import Place, Placed, Process
from kubevip_election_raft._serialization import ShapeError, parse, to_plain


def place(members: int) -> Place:
    processes = [None, *(Process(name=f"n{number}", incarnation=1) for number in range(members))]
    return Place(placed=tuple(Placed(group=f"g{n}", process=processes[n % len(processes)]) for n in range(50)))


@pytest.mark.parametrize("members", [2, 20])
def test_long_list_is_written_as_its_items_are(members: int) -> None:
    text = json.dumps(to_plain(place(members)))
    assert text == json.dumps({"placed": [to_plain(placed) for placed in place(members).placed]})
    assert parse(Place, json.loads(text)) == place(members)


@pytest.mark.parametrize(
    "fields",
    [
        {},
        {"group": 7},
        {"group": ["g", ["g"]]},
        {"group": ["g"] * 8150},
        {"group": "g" * 254},
        {"group": "g", "why": []},
    ],
)
def test_parser_refuses_a_bad_item_after_good_ones(fields: dict) -> None:
    data = to_plain(place(2))
    data["placed"].append({"process": None, "why": "", **fields})
    with pytest.raises(ShapeError):
        parse(Place, data)
