"""One record of `kubevip history`, such as a failover or an operator's command. Each field is a key of `--json`.

The holder of a group is the node that answers for the group's virtual IPs.
"""

from typing import NamedTuple


class HistoryRow(NamedTuple):
    """Something that happened on a node, or that the node has seen."""

    time: float = 0.0  #: wall-clock seconds since 1970
    kind: str = ""  #: "failover", "move", "unheld", "health", "member", "configuration", "command" or "daemon"
    message: str = ""  #: for people; it may change
    groups: tuple[str, ...] = ()
    previous: str | None = None  #: the previous holder
    holder: str | None = None  #: the new holder
    cause: str | None = None  #: one of `kubevip.Cause.KINDS`
    why: str | None = None  #: the election's words for the cause
    outage_ms: tuple[float, ...] = ()  #: detecting, electing, adding and announcing; only the new holder knows them
    member: str | None = None
    user: str | None = None  #: the user who gave a command
