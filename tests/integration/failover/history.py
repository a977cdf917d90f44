"""Reads failovers from the history of a node."""

from kubevip._runtime.reports import pauses
from kubevip_commands._history.file import FILE_NAME, read_records

#: A node states no length for an outage that begins soon after a pause of its event loop. On a busy machine, the start
#: of a node is such a pause. `POLL_SECONDS` is a margin, because the outage is dated from the last heartbeat.
CATCH_UP_SECONDS = pauses._CATCH_UP_SECONDS + pauses.POLL_SECONDS


def find_failover(lab, previous, since):
    """Return the new holder's record."""
    records = ((node, it) for node in lab.nodes for it in read_records(lab.subject.state[node] / FILE_NAME))
    return next((it for node, it in records if it.holder == node and it.previous == previous and it.time > since), None)
