"""Draws a timeline as SVG: panels of rows of bars, with a shared time axis. Does no I/O.

`kubevip lab chaos` uses the picture to show which node held each virtual IP when, beside the injected faults.
"""

from __future__ import annotations

from typing import TYPE_CHECKING
from xml.sax.saxutils import escape

from attrs import frozen

if TYPE_CHECKING:
    from collections.abc import Iterator

# Sizes in pixels.
_LABEL_WIDTH = 90
_MARGIN = 12
_ROW_HEIGHT = 16
_TITLE_HEIGHT = 26
_AXIS_HEIGHT = 24
_LEGEND_WIDTH = 80
_MIN_WIDTH = 900
_PIXELS_PER_SECOND = 12
_MIN_BAR_WIDTH = 0.6  # so that a bar of zero length is still visible
_TICK_SECONDS = (0.1, 0.5, 1, 5, 10, 30, 60, 300, 600)


@frozen(kw_only=True)
class Bar:
    """A bar from `start` to `end`, in seconds. `text` is its tooltip."""

    start: float
    end: float
    colour: str
    text: str = ""


@frozen(kw_only=True)
class Row:
    """A line of bars; later ones lie above earlier ones."""

    label: str
    bars: tuple[Bar, ...]


@frozen(kw_only=True)
class Panel:
    """Rows under a title, with a `legend` of (colour, meaning) pairs."""

    title: str
    rows: tuple[Row, ...]
    legend: tuple[tuple[str, str], ...] = ()


def picture(title: str, panels: tuple[Panel, ...], seconds: float) -> str:
    """Return an SVG document of the panels over 0..`seconds`."""
    width = max(_MIN_WIDTH, round(seconds * _PIXELS_PER_SECOND))
    height = _TITLE_HEIGHT + sum(_TITLE_HEIGHT + _ROW_HEIGHT * len(panel.rows) for panel in panels) + _AXIS_HEIGHT
    lines = [
        f'<svg xmlns="http://www.w3.org/2000/svg" width="{width + _LABEL_WIDTH + 2 * _MARGIN}"'
        f' height="{height + _MARGIN}" font-family="sans-serif" font-size="11">',
        '<rect width="100%" height="100%" fill="white"/>',
        f'<text x="{_MARGIN}" y="18" font-size="14">{escape(title)}</text>',
        *_panels(panels, width / max(seconds, 1e-9)),
        *_axis(seconds, width, height - _AXIS_HEIGHT),
        "</svg>",
    ]
    return "\n".join(lines) + "\n"


def _panels(panels: tuple[Panel, ...], scale: float) -> Iterator[str]:
    top = _TITLE_HEIGHT
    for panel in panels:
        yield f'<text x="{_MARGIN}" y="{top + 19}" font-weight="bold">{escape(panel.title)}</text>'
        for number, (colour, meaning) in enumerate(panel.legend):
            at = _MARGIN + _LABEL_WIDTH + number * _LEGEND_WIDTH
            yield f'<path d="M{at} {top + 10}h10v10h-10z" fill="{colour}"/>'
            yield f'<text x="{at + 14}" y="{top + 19}">{escape(meaning)}</text>'
        top += _TITLE_HEIGHT
        for row in panel.rows:
            yield f'<text x="{_MARGIN}" y="{top + 12}">{escape(row.label)}</text>'
            for bar in row.bars:
                left = _MARGIN + _LABEL_WIDTH + bar.start * scale
                size = max((bar.end - bar.start) * scale, _MIN_BAR_WIDTH)
                shape = (
                    f'x="{left:.1f}" y="{top + 2}" width="{size:.1f}" height="{_ROW_HEIGHT - 4}" fill="{bar.colour}"'
                )
                yield f"<rect {shape}><title>{escape(bar.text)}</title></rect>"
            top += _ROW_HEIGHT


def _axis(seconds: float, width: int, bottom: int) -> Iterator[str]:
    step = next((step for step in _TICK_SECONDS if seconds / step <= width / 60), _TICK_SECONDS[-1])
    left = _MARGIN + _LABEL_WIDTH
    yield f'<line x1="{left}" y1="{bottom}" x2="{left + width}" y2="{bottom}" stroke="black"/>'
    for number in range(int(seconds / step) + 1):
        x = left + number * step * width / max(seconds, 1e-9)
        ends = f'x1="{x:.1f}" y1="{_TITLE_HEIGHT}" x2="{x:.1f}" y2="{bottom + 4}"'
        yield f'<line {ends} stroke="#ccc" stroke-width="0.5"/>'
        yield f'<text x="{x:.1f}" y="{bottom + 17}" text-anchor="middle">{number * step:g} s</text>'
