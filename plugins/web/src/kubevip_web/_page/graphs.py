"""Draws the small graphs of the status page as inline SVG. Their colours are in the style sheet."""

from __future__ import annotations

from typing import TYPE_CHECKING

from kubevip_web._page.markup import Markup, element, join

if TYPE_CHECKING:
    from collections.abc import Sequence

HEIGHT = 40.0
#: The phases of the outage during a failover, in order.
PHASES = ("detecting", "electing", "adding the address", "announcing it")


def bars(heights: Sequence[int], titles: Sequence[str], label: str) -> Markup:
    """Return a bar chart. A value of 0 is drawn as a thin line, and `titles` are the tooltips."""
    highest = max(1, *heights)
    drawn = list[Markup]()
    for index, (height, title) in enumerate(zip(heights, titles, strict=True)):
        scaled = max(1.0, HEIGHT * height / highest)
        bar = element(
            "rect",
            element("title", title),
            x=f"{index + 0.12:.2f}",
            y=f"{HEIGHT - scaled:.1f}",
            width="0.76",
            height=f"{scaled:.1f}",
            class_="bar" if height else "none",
        )
        drawn.append(bar)
    return _graph(len(heights), label, *drawn)


def line(samples: Sequence[int], label: str, *, is_filled: bool = False) -> Markup:
    """Return a line through the samples, the newest at the right; the area below it may be filled."""
    if len(samples) < 2:
        return _graph(1, label)
    highest = max(1, *samples)
    points = [f"{index},{HEIGHT - 1 - (HEIGHT - 3) * sample / highest:.1f}" for index, sample in enumerate(samples)]
    baseline = f"{len(samples) - 1},{HEIGHT:.0f} 0,{HEIGHT:.0f}"
    return _graph(
        len(samples) - 1,
        label,
        element("polygon", points=f"{' '.join(points)} {baseline}", class_="area") if is_filled else Markup(),
        element("polyline", points=" ".join(points), class_="line"),
    )


def phases(milliseconds: Sequence[float], longest: float) -> Markup:
    """Return a stacked bar of an outage's phases, scaled relative to the `longest` outage."""
    parts = list[Markup]()
    left = 0.0
    for number, (part, phase) in enumerate(zip(milliseconds, PHASES, strict=False)):
        width = 100 * part / max(longest, 1.0)
        title = element("title", f"{phase}: {part:.0f} ms")
        parts.append(
            element("rect", title, x=f"{left:.2f}", y=0, width=f"{width:.2f}", height="100%", class_=f"phase{number}")
        )
        left += width
    label = ", ".join(f"{phase} {part:.0f} ms" for part, phase in zip(milliseconds, PHASES, strict=False))
    return _graph(100, label, *parts)


def legend() -> Markup:
    """Return the legend of the colours of an outage's phases."""
    return join(
        "outage: ", *(element("span", phase, class_=f"key phase{number}") for number, phase in enumerate(PHASES))
    )


def _graph(width: float, label: str, *drawn: Markup) -> Markup:
    return element(
        "svg",
        *drawn,
        viewBox=f"0 0 {width:g} {HEIGHT:g}",
        preserveAspectRatio="none",
        role="img",
        aria_label=label,
    )
