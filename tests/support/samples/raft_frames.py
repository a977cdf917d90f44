"""Hypothesis strategies for every message of raft, and their frames."""

from __future__ import annotations

import json
from bisect import bisect_left
from collections.abc import Sequence
from typing import Any

from hypothesis import strategies as st

from kubevip_election_raft._consensus.values.entries import (
    Entry,
    Grant,
    GroupState,
    MemberRecord,
    NoOp,
    Place,
    Placed,
    Placement,
    Process,
    SetMembers,
    Snapshot,
)
from kubevip_election_raft._consensus.values.messages import (
    AppendEntries,
    AppendResponse,
    Claim,
    Goodbye,
    InstallSnapshot,
    Introduction,
    MembersRequest,
    MembersResponse,
    MoveRequest,
    MoveResponse,
    Offer,
    Offers,
    OffersResponse,
    PreVoteRequest,
    PreVoteResponse,
    PromiseRequest,
    PromiseResponse,
    Refusal,
    Release,
    TimeoutNow,
    VoteRequest,
    VoteResponse,
)
from kubevip_election_raft._wire.codec import Envelope, GreetingEnvelope, Hello, Ping, Welcome

SENDER = Process(name="n1", incarnation=7)

counts = st.integers(0, 2**53)
names = st.text(max_size=40)
seconds = st.floats(0.0, 60.0)
fitness = st.integers(-1, 100)
grants = st.builds(Grant, term=counts, index=counts)
processes = st.builds(Process, name=names, incarnation=counts, disk_id=counts)
claims = st.lists(st.builds(Claim, group=names, grant=grants), max_size=3).map(tuple)
refusals = st.lists(st.builds(Refusal, group=names, wait_seconds=seconds), max_size=3).map(tuple)
placed = st.builds(Placed, group=names, process=st.none() | processes, why=names)
records = st.builds(
    MemberRecord, name=names, address=names, port=st.integers(0, 65535), is_witness=st.booleans(), disk_id=counts
)
introductions = st.builds(
    Introduction,
    has_state=st.booleans(),
    members=st.lists(records, max_size=3).map(tuple),
    members_index=counts,
)
commands = st.one_of(
    st.builds(SetMembers, members=st.lists(records, max_size=3).map(tuple)),
    st.just(NoOp()),
    st.builds(Place, placed=st.lists(placed, max_size=3).map(tuple)),
)
entries = st.lists(st.builds(Entry, term=counts, index=counts, command=commands), max_size=3).map(tuple)
placements = st.dictionaries(names, st.builds(Placement, process=processes, grant=grants, why=names), max_size=3)
members = st.builds(
    GroupState,
    placements=placements,
    members=st.lists(records, max_size=3).map(tuple),
    members_index=counts,
)
snapshots = st.builds(Snapshot, index=counts, term=counts, state=members)
name_lists = st.lists(names, max_size=3).map(tuple)
offer = st.builds(
    Offer,
    group=names,
    fitness=st.integers(0, 100),
    weight=counts,
    prefer=name_lists,
    fail_back_seconds=st.none() | seconds,
    spent=st.none() | grants,
)
offers = st.builds(
    Offers, version=counts, offers=st.lists(offer, max_size=3).map(tuple), is_leaving=st.booleans(), request=counts
)
last = {"last_index": counts, "last_term": counts}
answers = {"term": counts, "asked": counts, "is_granted": st.booleans(), "wait_seconds": seconds}
heartbeat = {"term": counts, "round": counts, "seconds": seconds, "successors": name_lists}
payloads = st.one_of(
    st.builds(PreVoteRequest, term=counts, fitness=fitness, rank=counts, **last),
    st.builds(PreVoteResponse, **answers),
    st.builds(VoteRequest, term=counts, is_succession=st.booleans(), **last),
    st.builds(VoteResponse, **answers, offers=st.none() | offers),
    st.builds(TimeoutNow, term=counts, successor=st.none() | names, why=names),
    st.builds(
        AppendEntries,
        previous_index=counts,
        previous_term=counts,
        commit=counts,
        entries=entries,
        unknown=name_lists,
        **heartbeat,
    ),
    st.builds(InstallSnapshot, snapshot=snapshots, **heartbeat),
    st.builds(
        AppendResponse,
        term=counts,
        round=counts,
        matched=st.none() | counts,
        hint_index=counts,
        hint_term=counts,
        offers_version=counts,
    ),
    st.builds(PromiseRequest, round=counts, seconds=seconds, claims=claims),
    st.builds(PromiseResponse, round=counts, incarnation=counts, refused=refusals, members_index=counts),
    st.builds(Release, claims=claims),
    st.just(Goodbye()),
    offers,
    st.builds(OffersResponse, request=counts, kept=counts),
    st.builds(MoveRequest, request=counts, group=names, to=names),
    st.builds(MoveResponse, request=counts, refusal=names),
    st.builds(MembersRequest, request=counts, member=records, is_removal=st.booleans()),
    st.builds(MembersResponse, request=counts, refusal=names, wait_seconds=seconds),
    st.builds(Hello, to=names, software=names, introduction=st.none() | introductions),
    st.builds(Welcome, refusal=names, software=names, introduction=st.none() | introductions),
    st.just(Ping()),
)


def written(messages: Sequence[Any], version: int = 3) -> bytes:
    """Write messages into one connection, each kind in changes from its second message on."""
    envelope = {1: GreetingEnvelope, 3: Envelope}[version](cluster="rack-7", sender=SENDER)
    last = dict[type, Any]()
    data = b""
    for message in messages:
        before = last.get(type(message))
        data += envelope.enclose(message) if before is None else envelope.enclose_changes(before, message)
        last[type(message)] = message
    return data


def find_deepest_json():
    """Return the deepest nesting that the JSON parser accepts. That depends on the version of Python."""

    def is_too_deep(depth):
        try:
            json.loads("[" * depth + "]" * depth)
        except RecursionError:
            return True
        return False

    return bisect_left(range(1, 200_000), True, key=is_too_deep)
