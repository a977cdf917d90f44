"""Describes a member on this machine, for `kubevip check` and `kubevip plan`.

An `Outlook` has the facts about this machine. The resulting `Description` has lines of text, configuration problems,
and *openings*: the ports that a firewall must let through.
"""

from __future__ import annotations

import os
from collections.abc import Iterator

from kubevip import Description, IPAddress, Opening, Outlook, Place, Problem, Severity
from kubevip.errors import ElectionError
from kubevip_election_raft._config import MemberConfig, RaftConfig
from kubevip_election_raft._membership.discovery import read_role
from kubevip_election_raft._membership.own_address import read_own_address
from kubevip_election_raft._membership.own_keys import explain_missing_certificates
from kubevip_election_raft._tls.keys import HiddenKeysError, KeysError, load_keys
from kubevip_election_raft._wire.tcp.sockets import Endpoint
from kubevip_netfilter.unit import find_daemon_uid

#: The longest outage of a graceful stop that the lab measures.
STOP_MS = 15

_ACTIONS = {"first": "bootstraps the cluster", "member": "joins the cluster", "witness": "joins as a witness"}


def describe(config: RaftConfig, outlook: Outlook) -> Description:
    """Report the member's quorum, its port and the expected outages. Each problem names its configuration key."""
    if config.join is not None:
        return _describe_search(config, config.join, outlook)
    if config.group_file is not None:
        line = f"{outlook.node_name} finds its cluster by {config.group_file}, listens on port {config.port}/tcp (mTLS)"
        return Description(
            lines=(line, _outages(config)),
            openings=(Opening(purpose="the election", port=config.port, senders="all nodes of the group"),),
        )
    own = next((member for member in config.members if member.name == outlook.node_name), None)
    names = " ".join(member.name for member in config.members)
    if own is None:
        return Description(
            lines=(f"{outlook.node_name} is not a member ({names})",),
            problems=(_problem(f"node {outlook.node_name} is not one of {names}; name it with --node", "members"),),
        )
    problems: list[Problem] = []
    position = config.members.index(own)
    if not outlook.machine.device_of(own.address):
        problems.append(_warning(f"{own.address} is not an address of this machine", "members", position, "address"))
    differs = _difference(config, own, outlook)
    if differs:
        problems.append(_warning(differs, "members"))
    if len(config.members) == 1:
        line = f"{own.name} alone, quorum 1, listens nowhere"
        return Description(lines=(line, "client waits: node lost = no VIP"), problems=tuple(problems))
    is_plain = config.insecure or outlook.allow_insecure
    if not is_plain:
        problems += _problems_of_keys(config, own.name, own.address, outlook)
    endpoint = Endpoint(address=own.address, port=config.port_of(own))
    quorum = len(config.members) // 2 + 1
    how = "plain TCP" if is_plain else "mTLS"
    role = ", witness" if own.witness else ""
    peers = tuple(member.address for member in config.members if member is not own)
    return Description(
        lines=(
            f"{own.name} of {names}{role}, quorum {quorum}, listens {endpoint}/tcp ({how})",
            _outages(config),
        ),
        openings=(Opening(purpose="the election", port=endpoint.port, sources=peers, destinations=(own.address,)),),
        problems=tuple(problems),
        holds_nothing=own.witness,
    )


def _describe_search(config: RaftConfig, join: IPAddress, outlook: Outlook) -> Description:
    """Describe a member whose cluster finds its members itself."""
    problems: list[Problem] = []
    address = config.address or read_own_address(outlook.machine, join)
    if address is None:
        message = f"this machine has no address on the network of {join}: set address"
        problems.append(_warning(message, "join"))
    if config.ca_key is None:
        problems += _problems_of_keys(config, outlook.node_name, address, outlook)
    elif not config.ca_key.exists():
        problems.append(_warning(f"{config.ca_key}: does not exist yet", "caKey"))
    try:
        role = read_role(config)
    except ElectionError as error:
        role = "member"
        is_forbidden = isinstance(error.__cause__, PermissionError)
        problems.append(_problem(str(error), "roleFile", severity=Severity.WARNING if is_forbidden else Severity.ERROR))
    return Description(
        lines=(
            f"{outlook.node_name} {_ACTIONS[role]} at {join}, listens {address or 'ADDRESS'}:{config.port}/tcp (mTLS)",
            _outages(config),
        ),
        openings=(Opening(purpose="the election", port=config.port, senders="all nodes of the group"),),
        problems=tuple(problems),
        holds_nothing=role == "witness",
    )


def _outages(config: RaftConfig) -> str:
    """Return the line that says how long clients wait after a graceful stop, and after the loss of a node."""
    timing = config.time_spans
    soonest = timing.promise_seconds - timing.jitter_seconds / 2
    latest = timing.promise_seconds + timing.rank_seconds + timing.jitter_seconds + 0.010
    return f"client waits: stop {STOP_MS} ms, node lost {_round(soonest)}-{_round(latest)} ms; no quorum = no VIP"


def _problems_of_keys(config: RaftConfig, name: str, address: IPAddress | None, outlook: Outlook) -> Iterator[Problem]:
    """Validate the certificates on this machine. They may be absent if the plan is for another machine."""
    if config.pki is not None:
        path = "pki"
    elif config.members:
        path = "members"
    else:
        path = "join"
    uid = None if outlook.asker == "daemon" else find_daemon_uid(outlook.instance)
    try:
        keys = load_keys(config.pki_directory, name, uid=uid)
    except KeysError as error:
        is_here = address is not None and bool(outlook.machine.device_of(address))
        severity = Severity.ERROR if is_here and not isinstance(error, HiddenKeysError) else Severity.WARNING
        yield _problem(explain_missing_certificates(config, name, error), path, severity=severity)
        return
    for warning in keys.warnings:
        yield _warning(warning, path)


def _difference(config: RaftConfig, own: MemberConfig, outlook: Outlook) -> str:
    """Describe how the configured members differ from the members in the state on this machine's disk."""
    if outlook.state_dir is None or not os.access(directory := outlook.state_dir / "raft", os.R_OK):
        return ""
    # These imports load the whole protocol, which a file alone does not need.
    from kubevip_election_raft._consensus.values.epoch import members_of
    from kubevip_election_raft._disk.storage import Storage
    from kubevip_election_raft._report.notices import difference

    storage = Storage(directory, cluster=config.cluster, member=own.name)
    try:
        agreed = members_of(storage.load(read_only=True))
    except ElectionError:  # this user may not read it, or it is another member's: the start reports that
        return ""
    is_in = any(record.name == own.name for record in agreed)
    return difference(config.records, agreed, own.name) if is_in else ""


def _round(seconds: float) -> int:
    """Convert seconds to milliseconds, rounded to a multiple of ten."""
    return round(seconds * 100) * 10


def _problem(message: str, *path: str | int, severity: Severity = Severity.ERROR) -> Problem:
    return Problem(place=Place(file="", path=path), message=message, severity=severity)


def _warning(message: str, *path: str | int) -> Problem:
    return _problem(message, *path, severity=Severity.WARNING)
