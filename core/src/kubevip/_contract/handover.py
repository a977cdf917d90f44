"""The state that a service hands over when the control process becomes the next version of kubevip."""

from __future__ import annotations

from typing import TYPE_CHECKING

from attrs import field, frozen

if TYPE_CHECKING:
    from collections.abc import Mapping


@frozen(kw_only=True)
class Handover:
    """The state that the next version of a service needs to go on where this version stopped.

    `state` is JSON-compatible. It may name open files by their numbers: those in `descriptors` stay open. The next
    version closes them, or uses them.
    """

    state: Mapping[str, object] = field(factory=dict[str, object])
    descriptors: tuple[int, ...] = ()
