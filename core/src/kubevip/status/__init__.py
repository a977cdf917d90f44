"""The status of a daemon as typed rows, and the problems that follow from that status.

`Host.status` and the control socket return the status as JSON. `read_status` converts that JSON to a `Status`.

`problems_of` derives the node's problems from a status. `kubevip status`, `kubevip doctor`, the status page and the
probes all use that function, so they agree on what is wrong. `group_by_cause` joins the problems that have one cause.

This module imports only the standard library, so that a readiness probe starts quickly.
"""

from kubevip.status._causes import group_by_cause
from kubevip.status._history import HistoryRow
from kubevip.status._json import read_row, read_status, row_to_json
from kubevip.status._problems import ProblemKind, list_unready_reasons, problems_of
from kubevip.status._reading import items, number, part, rows, text
from kubevip.status._rows import (
    BackendRow,
    CertificateRow,
    ConfigRow,
    ElectionRow,
    GroupRow,
    HealthRow,
    HistogramRow,
    ListenerRow,
    MemberRow,
    MissingRow,
    OutageRow,
    PeerRow,
    ProblemDetail,
    RefusalRow,
    RequestsRow,
    RouteRow,
    ServiceDetail,
    ServiceRow,
    Status,
    VipRow,
)  # fmt: skip
from kubevip.status._words import aligned, date, list_some, printable, redact

__all__ = [
    "BackendRow", "CertificateRow", "ConfigRow", "ElectionRow", "GroupRow", "HealthRow", "HistogramRow", "HistoryRow",
    "ListenerRow", "MemberRow", "MissingRow", "OutageRow", "PeerRow", "ProblemDetail", "ProblemKind", "RefusalRow",
    "RequestsRow", "RouteRow", "ServiceDetail", "ServiceRow", "Status", "VipRow", "aligned", "date", "group_by_cause",
    "items", "list_some", "list_unready_reasons", "number", "part", "printable", "problems_of", "read_row",
    "read_status", "redact", "row_to_json", "rows", "text",
]  # fmt: skip
