"""Sorts the causes of takeovers, which elections tell in words and with names, into a few that can be counted."""

from __future__ import annotations

#: How the words of elections end (`kubevip.Cause.why`), and as what that counts.
_ENDINGS = {
    "first": "first",
    "moved": "moved",
    "upgraded": "upgraded",
    "preferred": "preferred",
    "held less than others": "balanced",
    "stopped": "stopped",
    "let go": "stopped",
    "was restarted": "restarted",
    "restarted": "restarted",
    "was removed": "lost",
    "died": "lost",
    "is silent": "lost",
    "is gone": "lost",
    "is unfit": "unfit",
    "cannot hold all of it": "unfit",
    "nobody else took it": "returned",
    "its lease had run out": "returned",
}

KINDS = (*dict.fromkeys(_ENDINGS.values()), "other")


def kind_of(why: str) -> str:
    """Return the kind of a cause: "n3 is silent" is "lost"; "other" for words that no election of ours says."""
    return next((kind for ending, kind in _ENDINGS.items() if f" {why}".endswith(f" {ending}")), "other")
