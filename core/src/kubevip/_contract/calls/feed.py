"""The `Feed` object, through which a source passes its configuration to the core.

A source is a plugin that reads configuration, for example from a file or from the Kubernetes API. Each time its input
changes, it publishes a snapshot (`Desired`) of all the virtual IPs and load balancers that it wants.
"""

from __future__ import annotations

from typing import TYPE_CHECKING

from attrs import frozen

from kubevip._contract.places import Problem

if TYPE_CHECKING:
    from collections.abc import Callable, Sequence

    from kubevip._contract.desired import Desired
    from kubevip._contract.snapshot import Snapshot
    from kubevip._contract.toolbox.latest import Latest


@frozen(kw_only=True, eq=False)
class Feed:
    """A source's link to the core.

    - `publish(desired)` passes the source's whole configuration (a snapshot), which replaces the previous one.
    - `reject(problems)` reports that the input could not be read; the last good snapshot stays.
    - `status` has the holder of each address, for sources that write it back.
    - `reload` grows when the user asks to read again (SIGHUP).
    - `known` is the `text_digest` of the source's snapshot in effect, from `SupportsLoad` or from before a restart of
      the source; "" if there is none, and after a reload. A source that begins with the same text need not publish it.
    - `judge(desired)` validates a snapshot, and returns the errors for which `kubevip check` would refuse it; call it
      in any thread. Use it for input that is accepted or refused as a whole, such as a file that a person edits, so
      that one mistake does not remove running items.
    """

    publish: Callable[[Desired], None]
    reject: Callable[[Sequence[Problem]], None]
    status: Latest[Snapshot]
    reload: Latest[int]
    known: str = ""
    judge: Callable[[Desired], tuple[Problem, ...]] = lambda desired: ()
