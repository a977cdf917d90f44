"""Converts HAProxy's rules `tcp-request ... accept` and `reject` into allowed source networks, for `kubevip import`.

HAProxy applies the first rule that matches, but kubevip has only a list of allowed networks (`sourceRanges`). So this
module first computes the condition under which a client is rejected, and then the networks for which it is false. A
`Condition` is a list of alternatives, each of which is a tuple of tests that must all pass. The alternatives that test
the TLS hello become TCP routes instead.
"""

from __future__ import annotations

import bisect
import contextlib
import itertools
from ipaddress import (
    IPv4Address,
    IPv4Network,
    IPv6Address,
    IPv6Network,
    collapse_addresses,
    ip_network,
    summarize_address_range,
)
from typing import TYPE_CHECKING

from kubevip_import._draft import RemarkKind
from kubevip_import._haproxy.conditions import ALWAYS, all_of, list_server_names, merge, opposite, split_rule
from kubevip_import._haproxy.syntax import UnsupportedError

if TYPE_CHECKING:
    from collections.abc import Iterator

    from kubevip_import._draft import Draft
    from kubevip_import._haproxy.conditions import Condition, Conditions, Test
    from kubevip_import._haproxy.proxies import Proxy
    from kubevip_import._statement import Statement


def read_rejected(
    proxy: Proxy, conditions: Conditions, draft: Draft, *, is_frontend: bool, sees_hello: bool
) -> Condition:
    """Return the condition under which a proxy ends a connection.

    Each alternative tests either the source or, if `sees_hello`, the TLS hello.

    For example, `tcp-request connection accept if { src 10.0.0.0/8 }`, followed by `tcp-request connection reject`,
    gives the condition "the source is not in 10.0.0.0/8".
    """
    rejected: Condition = []
    stages = ["tcp-request connection", "tcp-request content"] if is_frontend else ["tcp-request content"]
    for stage in stages:
        lines = proxy.settings.take(f"{stage} accept", f"{stage} reject")
        while lines and lines[-1].word(2) == "accept":  # without a later `reject`, it only makes HAProxy wait
            with contextlib.suppress(UnsupportedError):
                conditions.read(lines.pop())  # marks its ACLs as used
        rejected += _read_stage(lines, conditions, draft, sees_hello=sees_hello)
    singles = merge((tests[0] for tests in rejected if len(tests) == 1), is_negated=False)
    return [*((it,) for it in singles), *(tests for tests in rejected if len(tests) != 1)]


def _read_stage(lines: list[Statement], conditions: Conditions, draft: Draft, *, sees_hello: bool) -> Condition:
    """Return the condition under which the first matching line is a `reject`."""
    rejected: Condition = []
    undecided = ALWAYS  # the clients that no earlier rule has accepted
    has_lost_accept = False
    for line in lines:
        try:
            condition = _read_rule(line, conditions)
            if line.word(2) == "accept":
                undecided = all_of([undecided, opposite(condition)])
                continue
            condition = all_of([undecided, condition])
            _check_rejected(condition, sees_hello=sees_hello)
            if has_lost_accept:
                # A rule that may control access stays, because a private port must not become public.
                is_by_protocol = "WAIT_END" in line.words or any(it.reads_hello for tests in condition for it in tests)
                if is_by_protocol:
                    raise UnsupportedError("it would also reject the clients of an earlier `accept`, which is lost")
                reason = "it now also rejects the clients of an earlier `accept`, which is lost"
                draft.remark(RemarkKind.LOST, line, reason, opens_access=False)
            rejected += condition
        except UnsupportedError as error:
            draft.remark_lost(line, str(error))
            if line.word(2) == "accept":
                has_lost_accept = True
    return rejected


def _read_rule(line: Statement, conditions: Conditions) -> Condition:
    """Return the condition of an `accept` or `reject` that tests the source or the TLS hello."""
    action, _ = split_rule(line)
    condition = conditions.read(line)
    tests = [it for tests in condition for it in tests]
    reads_hello = line.word(1) == "content" and any(it.reads_hello for it in tests)
    if len(action) > 3 or not (reads_hello or all(it.of == "source" for it in tests)):
        raise UnsupportedError("kubevip lets connections in by their source or their TLS hello")
    return condition


def _check_rejected(condition: Condition, *, sees_hello: bool) -> None:
    """Raise `UnsupportedError` unless `sourceRanges` or TCP routes can express each alternative."""
    for tests in condition:
        if all(it.of == "source" for it in tests):
            continue
        if not all(it.reads_hello for it in tests):
            raise UnsupportedError("kubevip rejects a client for its source or its TLS hello, not for a combination")
        if not sees_hello:
            raise UnsupportedError("a test of the TLS hello needs `mode tcp` and `tcp-request inspect-delay`")
        for test in tests:
            list_server_names(test)  # raises if no route can match them


def list_allowed(rejected: Condition) -> list[str]:
    """Return the networks of all clients for which a condition on the source does not hold."""
    return [*_list_allowed(rejected, IPv4Address, 32), *_list_allowed(rejected, IPv6Address, 128)]


def _list_allowed(rejected: Condition, address: type[IPv4Address | IPv6Address], bits: int) -> Iterator[str]:
    """Split one family's address space at every network boundary, and test each range by its first address."""
    edges = {test: _list_edges(test, bits) for tests in rejected for test in tests}

    def is_allowed(number: int) -> bool:
        # An address is inside a test's networks if an odd number of their edges is at or below it.
        inside = {test: bisect.bisect(own, number) % 2 == 1 for test, own in edges.items()}
        return not any(all(inside[it] != it.is_negated for it in tests) for tests in rejected)

    cuts = sorted({0, 1 << bits, *itertools.chain(*edges.values())})
    for is_wanted, group in itertools.groupby(itertools.pairwise(cuts), key=lambda piece: is_allowed(piece[0])):
        if is_wanted:
            pieces = list(group)
            yield from map(str, summarize_address_range(address(pieces[0][0]), address(pieces[-1][1] - 1)))


def _list_edges(test: Test, bits: int) -> list[int]:
    """Return, in order, the first address of each network of a family, and the first one after it."""
    listed = [ip_network(it) for it in test.values]
    of_ipv4 = collapse_addresses(it for it in listed if isinstance(it, IPv4Network))
    of_ipv6 = collapse_addresses(it for it in listed if isinstance(it, IPv6Network))
    networks = of_ipv4 if bits == 32 else of_ipv6
    return [int(it.network_address) + step for it in networks for step in (0, it.num_addresses)]
