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
    """The object through which a configuration source talks to the core. `ConfigSource.run` receives a `Feed`."""

    publish: Callable[[Desired], None]
    """`publish(desired)` passes the source's whole configuration to the core, and replaces what it published before."""
    reject: Callable[[Sequence[Problem]], None]
    """`reject(problems)` reports that the source could not read its input. Its last good configuration stays in use."""
    status: Latest[Snapshot]
    """The node's status, with the holder of each address, for a source that writes the status back to its input."""
    reload: Latest[int]
    """A counter that grows each time the user asks kubevip to read the configuration again (SIGHUP)."""
    known: str = ""
    """The `Desired.text_digest` of the configuration that the core already has from this source.

    The core may already have a configuration from this source when `run` starts: from `SupportsLoad.load`, or from a
    run before the source was restarted. If the digest of the first text that the source reads equals `known`, the
    source need not publish that text. `known` is "" if the core has no configuration from this source, and also after
    the user has asked for a reload.
    """
    judge: Callable[[Desired], tuple[Problem, ...]] = lambda desired: ()
    """`judge(desired)` validates a configuration, and returns the errors for which `kubevip check` would refuse it.

    Call `judge` before `publish` if the input should be accepted or refused as a whole, such as a file that a person
    edits. If `judge` returns errors, pass them to `reject` and do not publish, so that one mistake does not remove
    running virtual IPs or load balancers. Any thread may call `judge`.
    """
