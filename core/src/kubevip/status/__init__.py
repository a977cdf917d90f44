"""The status of a daemon as typed rows, and the problems that follow from it.

`read_status` makes a `Status` of the JSON that `Host.status` or the control socket returns. `kubevip status`, `doctor`,
the status page and the probes all show `problems_of`; none of them decides by itself. Only the standard library is
imported, so that a readiness probe starts quickly.
"""

from kubevip.status._history import HistoryRow
from kubevip.status._json import read_row, read_status, row_to_json
from kubevip.status._problems import ProblemKind, problems_of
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
    "RequestsRow", "RouteRow", "ServiceDetail", "ServiceRow", "Status", "VipRow", "aligned", "date", "items",
    "list_some", "number", "part", "printable", "problems_of", "read_row", "read_status", "redact", "row_to_json",
    "rows", "text",
]  # fmt: skip
