"""The choice of voters in a group that makes it itself."""

from __future__ import annotations

import pytest
from attrs import evolve
from hypothesis import given
from hypothesis import strategies as st

from kubevip_election_raft._consensus.choices.quorum import DELAYS, Change, Member, next_change

LONG = 10 * DELAYS.settled_seconds


def member(text: str) -> Member:
    """Return the member that a text like "n1 votes z1 control lost new" describes."""
    name, *said = text.split()
    return Member(
        name=name,
        votes="votes" in said,
        zone=next((word for word in said if word.startswith("z")), ""),
        is_control_plane="control" in said,
        is_deleted="deleted" in said,
        is_draining="draining" in said,
        is_stopping="stopping" in said,
        is_leader="leads" in said,
        created=next((word for word in said if word.isdigit()), ""),
        here_seconds=0.0 if {"lost", "silent"} & {*said} else 2.0 if "new" in said else LONG,
        away_seconds=DELAYS.lost_seconds if "lost" in said else 5.0 if "silent" in said else 0.0,
    )


def play(members: list[Member], most: int) -> tuple[list[str], list[Member]]:
    """Make changes until there is nothing to change; return them in words, and the resulting members."""
    changes = list[str]()
    while (change := next_change(members, most)) is not None:
        changes.append(("+" if change.votes else "-") + change.name)
        assert len(changes) < 20, changes
        members = [evolve(it, votes=change.votes) if it.name == change.name else it for it in members]
    return changes, members


@pytest.mark.parametrize(
    ("members", "changes"),
    [
        ("a votes", ""),
        ("a votes, b", ""),
        ("a votes, b, c", "+b +c"),
        ("a votes, b, c silent", ""),
        ("a votes, b votes, c votes, d", ""),
        ("a votes, b votes, c votes, d, e", "+d +e"),
        ("a votes, b votes, c votes, d votes, e votes, f, g", ""),
        # a voter that stays away
        ("a votes, b votes, c votes lost", ""),
        ("a votes, b votes, c votes silent, d", ""),
        ("a votes, b votes, c votes lost, d new", "-c +d"),
        ("a votes, b votes, c votes, d votes lost, e votes", "-d -e"),
        ("a votes, b votes lost, c votes, d votes lost, e votes", "-b -d"),
        # one that was deleted
        ("a votes, b votes, c votes deleted, d new", "+d -c"),
        ("a votes, b votes, c votes deleted silent, d new", "-c +d"),
        ("a votes, b votes, c votes deleted", "-c -b"),
        ("a votes, b votes silent, c votes deleted", "-b -c"),
        ("a votes silent, b votes, c votes deleted", "-a -c"),
        ("a votes deleted, b", "+b -a"),
        ("a votes deleted", ""),
        ("a votes, b, c deleted", ""),
        ("a votes, c votes, d", "+d"),
        ("a votes, b votes", "-b"),
        # one that is about to be deleted; long-lived nodes
        ("a votes draining, b new", "+b -a"),
        ("a votes draining control, b votes, c votes, d new", "+d -a"),
        ("a votes draining, b votes, c votes", ""),
        ("a votes draining, b draining", ""),
        ("a votes 2021, b 2024, c 2022, d 2023", "+c +d"),
        ("a votes 2021, b votes 2024, c votes 2022, d 2023", "+d -b"),
        ("a votes 2021, b votes 2024, c votes 2022, d", ""),
        # one that stops: only the only voter, and one that leaves for good, lose their vote
        ("a votes stopping, b new", "+b -a"),
        ("a votes stopping, b votes stopping leads", "-a"),
        ("a votes stopping leads, b votes stopping", "-b"),
        ("a votes, b votes stopping leads", "-b"),
        ("a votes stopping, b votes stopping leads deleted", "-b"),
        ("a votes stopping, b votes stopping leads, c", "+c"),
        ("a votes, b votes stopping, c votes", ""),
        ("a votes, b votes stopping, c votes silent", ""),
        ("a votes, b votes stopping, c votes lost, d new", "-c +d"),
        ("a votes, b votes stopping, c votes stopping", ""),
        ("a votes, b votes, c votes stopping, d votes silent, e votes silent", ""),
        ("a votes, b votes, c votes stopping deleted", "-c -b"),
        # only the control plane if it has three machines; otherwise it comes first, then one in each zone
        ("a votes, b, c, d control, e control, f control", "+d +e +f -a"),
        ("a votes control, b votes control, c votes control, d, e", ""),
        ("a votes control, b votes control, c votes control, d votes, e votes", "-d -e"),
        ("a votes control, b votes control, c votes control lost, d, e", ""),
        ("a votes control, b votes control, c votes control draining, d, e", ""),
        ("a votes control, b votes control, c votes control deleted silent, d", "-c +d"),
        ("a votes control, b votes control, c votes, d control new", "+d -c"),
        ("a votes control, b control, c control silent, d", "+b +d"),
        ("a votes z1, b z1, c z2, d z2 silent", "+c +b"),
        ("a votes z1, b votes z1, c votes z2, d z3", "+d -b"),
        ("a votes z1, b votes z1, c votes z2, d z3 new", ""),
        ("a votes, b votes, c votes, d control", "+d -c"),
        ("a votes, b votes, c votes, d control new", ""),
    ],
)
def test_group_chooses_who_votes(members: str, changes: str) -> None:
    assert " ".join(play([member(text) for text in members.split(", ")], 5)[0]) == changes


def test_no_more_vote_than_may() -> None:
    many = [Member(name=f"n{number}", votes=number == 0, here_seconds=LONG) for number in range(50)]
    assert [sum(it.votes for it in play(many, most)[1]) for most in (1, 3, 5, 7)] == [1, 3, 5, 7]


WORDS = (("votes", ""), ("z1", "z2", "z3"), ("control", ""), ("", "new", "silent", "lost"))
MEMBERS = st.lists(st.tuples(*map(st.sampled_from, WORDS)).map(" ".join), min_size=1, max_size=10).map(
    lambda texts: [member(f"n{number} {text}") for number, text in enumerate(texts)]
)


@pytest.mark.computing
@given(MEMBERS, st.sampled_from((1, 3, 5)))
def test_changes_come_to_an_end(members: list[Member], most: int) -> None:
    """An odd number of members votes then, and no lost voter that a guest could replace."""
    members = [evolve(members[0], votes=True, away_seconds=0.0), *members[1:]]
    _, after = play(members, most)
    voters = [it for it in after if it.votes]
    assert len(voters) % 2 == 1
    assert len(voters) <= most
    if any(it.away_seconds >= DELAYS.lost_seconds for it in voters):
        is_control_plane_only = sum(it.is_control_plane for it in voters) >= 3
        candidates = [it for it in after if it.is_control_plane or not is_control_plane_only]
        assert all(it.votes or it.here_seconds < 1 for it in candidates)


def test_change_is_a_value() -> None:
    assert next_change([member("a votes"), member("b"), member("c")], 3) == Change(name="b", votes=True)
