"""Each target runs on its seeds, without atheris. So a change of a parser cannot break its fuzzer unnoticed."""

import pytest
from tests.fuzz.cases import MAX_DATA_BYTES, Case, make_seed, read_case
from tests.fuzz.parsers import TARGETS, load_target, measure_lines


@pytest.mark.computing
@pytest.mark.parametrize("name", TARGETS)
def test_seeds_pass_and_reach_most_of_the_parsers(name):
    target = load_target(name)
    reached, lines = measure_lines(target, target.SEEDS)
    assert {file for file, _ in reached} == {it.__file__ for it in target.PARSERS}
    assert len(reached) > len(lines) * 2 / 3


def test_seed_arrives_whole_in_its_pieces():
    case = read_case(make_seed(b"0123456789", options=2))
    assert (case.has(0), case.has(1), case.split(case.data)) == (False, True, [b"0123456", b"789"])
    assert b"".join(Case(0, 1, b"").split(bytes(range(200)))) == bytes(range(200))


def test_input_repeats_a_part_up_to_the_limit():
    assert read_case(b"\0\0\0\0\1\2\0\2abcd").data == b"abcbcbcd"
    assert len(read_case(b"\0\0\0\0\1\1\xff\xffabcd").data) == MAX_DATA_BYTES
