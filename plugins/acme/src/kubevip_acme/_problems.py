"""Derives the agent's problems from its records, each with its consequence and remedy. No input or output."""

from __future__ import annotations

from datetime import UTC, datetime
from typing import TYPE_CHECKING

from kubevip.status import ProblemDetail, list_some
from kubevip_acme._records import Record, choose_served

if TYPE_CHECKING:
    from collections.abc import Callable, Iterator, Mapping, Sequence

    from kubevip_acme._config import AcmeConfig

#: Further failed names share one problem.
MAX_FAILURES_SHOWN = 10

_NO_CERTIFICATE = "clients get no valid certificate"

#: The remedies by the kind of a failure. The first kinds are the CA's (RFC 8555 6.7), and the others are kubevip's.
_REMEDIES = {
    "caa": "allow this CA in the name's CAA records",
    "invalidProfile": "set `profile` to one that the CA offers",
    "rateLimited": "wait, because the CA limits the number of orders",
    "rejectedIdentifier": "correct the name, or remove it from `names`",
    "account": "correct `email` and `externalAccount`",
    "challenge": "add or remove the key `dns`, to use the other challenge",
    "clock": "correct the holder's clock",
    "command": "fix the command in `dns`",
    "deactivated": "run `kubevip acme replace-account`",
    "directory": "check that `directory` is the URL of an ACME directory",
    "file": "fix that file on the holder",
    "process": "check the holder's memory, and that kubevip-acme is completely installed",
    "unreachable": "let all members reach the CA by HTTPS, directly or by HTTPS_PROXY",
    "untrusted": "check the holder's clock; for a private CA, name its root certificate in `caFile`",
}


def find_problems(
    config: AcmeConfig, records: Mapping[tuple[str, str], Record], now: float, find_time: Callable[[Record], float]
) -> Iterator[ProblemDetail]:
    """Yield the problems of the configured names. The core reports the certificates that expire soon."""
    served = choose_served(records.values(), config)
    failed: list[Record] = []
    missing: list[str] = []
    for name in sorted(config.hosts):
        record = records.get((config.directory, name))
        if record is not None and record.error:
            failed.append(record)
        elif name not in served:
            missing.append(name)

    for record in failed[:MAX_FAILURES_SHOWN]:
        yield _describe_failure(record, served.get(record.name), config, now, find_time(record))
    others = tuple(it.name for it in failed[MAX_FAILURES_SHOWN:])
    if others:
        message = f"the orders for {list_some(others)} have failed, too"
        yield ProblemDetail("acme-failed", others, message, remedy="the holder's log has the reasons")
    if missing:
        message = f"there is no certificate for {list_some(missing)} yet"
        remedy = "wait for the order; if other members have the certificate, check that this node can reach them"
        yield ProblemDetail("acme-missing", tuple(missing), message, _NO_CERTIFICATE, remedy, is_urgent=True)


def find_remedy(kind: str, config: AcmeConfig) -> str:
    """Return what to do about a failed order."""
    if kind != "validation":
        return _REMEDIES.get(kind, "see whether the CA reports an outage")
    if config.dns is None:
        return (
            "make the name's A and AAAA records lead to the virtual IP, and let the CA reach its port 80; "
            "if a proxy in front verifies kubevip's certificate, add the key `dns`"
        )
    return "make the command in `dns` wait until all name servers have the TXT record"


def _describe_failure(
    record: Record, served: Record | None, config: AcmeConfig, now: float, order_time: float
) -> ProblemDetail:
    is_valid = served is not None and now < served.not_after
    message = f"the order for {record.name} has failed: {record.reason}"
    consequence = f"its certificate expires on {format_time(served.not_after)}" if served and is_valid else ""
    retry = f"the next attempt is on {format_time(max(order_time, now))}"
    if record.error not in ("deactivated", "rateLimited"):
        retry += f", or run `kubevip acme renew '{record.name}'`"
    remedy = f"{find_remedy(record.error, config)}; {retry}"
    return ProblemDetail(
        "acme-failed", (record.name,), message, consequence or _NO_CERTIFICATE, remedy, is_urgent=not is_valid
    )


def describe_disk_error(reason: str) -> ProblemDetail:
    """Return the problem of a node that cannot write its files."""
    consequence = "this node does not serve new certificates"
    return ProblemDetail("acme-unsaved", (), f"cannot save the certificates: {reason}", consequence, "fix the disk")


def describe_unknown_members() -> ProblemDetail:
    """Return the problem of a node that may lose its group to a machine that it cannot give the certificates to."""
    message = "this node knows no other member to copy the certificates to"
    consequence = "after a failover, clients get no valid certificate until the new holder has ordered its own"
    remedy = "join the other machines, or configure the observer `cluster` on all of them"
    return ProblemDetail("acme-unshared", (), message, consequence, remedy)


def describe_other_names(members: Sequence[str]) -> ProblemDetail:
    """Return the problem of a node whose `names` differ from those of other members."""
    message = f"on {list_some(members)}, the agent has other `names` or does not run"
    consequence = "while a member that lacks a name is the holder, clients get no valid certificate for it"
    remedy = "give all members the same configuration, with `kubevip apply` if the cluster uses that command"
    return ProblemDetail("acme-differs", tuple(members), message, consequence, remedy)


def format_time(seconds: float) -> str:
    """Return a time since 1970 as a date in UTC."""
    return f"{datetime.fromtimestamp(seconds, UTC):%Y-%m-%d %H:%M} UTC"
