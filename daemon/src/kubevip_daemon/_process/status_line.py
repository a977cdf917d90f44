"""The one line that `systemctl status` shows: what this node holds, and what is wrong.

The daemon updates the line in the background, and the keeper passes the line to systemd.
"""

from __future__ import annotations

from typing import TYPE_CHECKING

from anyio import current_time, move_on_after, sleep

from kubevip._contract.toolbox.background import in_background
from kubevip.status import list_some, printable, problems_of, read_status

if TYPE_CHECKING:
    from collections.abc import Awaitable, Callable, Mapping

    from kubevip._contract.snapshot import Snapshot
    from kubevip._contract.toolbox.latest import Latest

#: The line follows a change of the snapshot at once. An unreachable member changes no snapshot, and
#: shows within POLL_SECONDS.
POLL_SECONDS = 5.0
MIN_PAUSE_SECONDS = 0.5
#: The status of thousands of addresses takes long. The pause after it is this many times longer.
PAUSE_FACTOR = 50
MAX_CHARACTERS = 240


def summarize(document: Mapping[str, object]) -> str:
    """Return the line for a status: "holds api (192.168.0.75); problem: election raft: member n3 is not heard"."""
    status = read_status(document)
    held = [f"{it.name} ({it.address})" for it in status.vips if it.is_held]
    holders = sorted({it.holder for it in status.vips if it.holder})
    if held:
        line = f"holds {list_some(held)}"
    elif holders:
        line = f"standby for {list_some(holders)}"
    else:
        line = "holds no address"
    problems = problems_of(status)
    if problems:
        worst = min(problems, key=lambda it: not it.is_urgent)
        label = "problem" if len(problems) == 1 else f"{len(problems)} problems, first"
        line += f"; {label}: {worst.message}"
    return printable(line if len(line) <= MAX_CHARACTERS else f"{line[: MAX_CHARACTERS - 3]}...")


async def update_status_line(
    published: Latest[Snapshot], take_status: Callable[[], Awaitable[Mapping[str, object]]], show: Callable[[str], None]
) -> None:
    """Pass the current line to `show` again and again, until cancelled."""
    while True:
        seen = published.value
        began = current_time()
        document = await take_status()
        show(await in_background(lambda: summarize(document)))  # noqa: B023 -- awaited before the next round
        await sleep(max(MIN_PAUSE_SECONDS, PAUSE_FACTOR * min(current_time() - began, 0.5)))
        with move_on_after(POLL_SECONDS):
            await published.wait_until(lambda snapshot: snapshot is not seen)  # noqa: B023 -- as above
