"""One record of `kubevip history`, such as a failover or an operator's command. Each field is a key of `--json`."""

from typing import NamedTuple


class HistoryRow(NamedTuple):
    """One record of `kubevip history`: an event that happened on a node, or that the node has observed."""

    time: float = 0.0  #: wall-clock seconds since 1970
    kind: str = ""  #: such as "failover" or "move"; `kubevip.Event` describes the kinds, apart from "health"
    message: str = ""  #: a description for people; its wording may change
    groups: tuple[str, ...] = ()
    previous: str | None = None  #: the previous holder
    holder: str | None = None  #: the new holder
    cause: str | None = None  #: one of `kubevip.Cause.KINDS`
    why: str | None = None  #: the election's own description of the cause; "frozen" in the record of a freeze
    outage_ms: tuple[float, ...] = ()  #: the outage's phases, as in `OutageRow.parts`; only the new holder has them
    member: str | None = None
    user: str | None = None  #: the user who gave a command
