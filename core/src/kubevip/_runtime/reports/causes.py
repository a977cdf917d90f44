"""Says why a group has moved, or why it has no holder. Adds what the election cannot know. No I/O."""

from __future__ import annotations

from typing import TYPE_CHECKING

from attrs import evolve

from kubevip._contract.tenure import Cause

if TYPE_CHECKING:
    from collections.abc import Iterable

    from kubevip._runtime.reports.moves import Elected

_FIRST = Cause(why="first", kind="first")


def describe_move(elected: Elected, previous: str | None, own: Cause | None, skipped: Cause | None) -> Cause | None:
    """Return why a group moves from `previous` to the elected node; None if that is not known.

    :param own: why this node has given the group to another, if it has.
    :param skipped: the cause of an earlier move since `previous`, to a node that was never confirmed as the holder.
    """
    if elected.cause is None:
        return _FIRST if previous is None else own
    # Without its times, the cause is the same for all groups that move together.
    cause = Cause(why=elected.cause.why, kind=elected.cause.kind, may_be_fault=elected.cause.may_be_fault)
    if previous is None:
        return cause
    # With `whenUnfit: withdraw`, a holder leaves the election when its check fails. To the others that is a stop.
    if elected.withdraws_when_unfit and cause.kind in ("stopped", "first"):
        return Cause(why=f"{previous} failed its health check or stopped", kind="stopped", may_be_fault=True)
    if cause.kind == "first":  # the election has forgotten `previous`
        return evolve(cause, why="the group had lost its holder", may_be_fault=True)
    if skipped is not None and cause.is_planned and not skipped.is_planned:  # a planned move must not hide that fault
        return skipped
    return cause


def describe_vacancy(elected: Elected | None, holder: str | None, down_reasons: Iterable[str]) -> str:
    """Return why a group has had no holder; "" if that is not known. `down_reasons` are those of its addresses."""
    if elected is None:
        return ""
    if elected.holder == holder:
        return elected.explain()
    reason = next(iter(down_reasons), "")
    return f"{elected.holder} was elected, but has not assigned an address" + (f": {reason}" if reason else "")
