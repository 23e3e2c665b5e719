"""Draws latency against offered load as SVG, with one panel for each case."""

from __future__ import annotations

import math
from html import escape
from typing import TYPE_CHECKING

from .summary import ROLES

if TYPE_CHECKING:
    from collections.abc import Iterator

    from .summary import Comparison

WIDTH, HEIGHT = 420, 320  # of a panel
LEFT, RIGHT, TOP, BOTTOM = 70, 385, 60, 270  # of its plot
TICKS_MAX = 6
LATENCY_MS_MIN = 0.1
# The chart has its own background, because a page's theme may differ from the one that the browser reports.
STYLE = """
text { font: 13px sans-serif; fill: #1f2328 }
.title { font-weight: bold }
.paper { fill: #ffffff }
.grid { stroke: #d1d9e0 }
.reference { stroke: #bc4c00; fill: #bc4c00; stroke-dasharray: 6 4 }
.candidate { stroke: #0969da; fill: #0969da }
polyline.reference, polyline.candidate { fill: none; stroke-width: 2 }
circle.reference, circle.candidate { stroke: none }
@media (prefers-color-scheme: dark) {
  text { fill: #e6edf3 }
  .paper { fill: #0d1117 }
  .grid { stroke: #3d444d }
  .reference { stroke: #f0883e; fill: #f0883e }
  .candidate { stroke: #58a6ff; fill: #58a6ff }
}
"""


def draw(comparisons: list[Comparison], names: dict[str, str]) -> str:
    """Return the chart. `names` are those of the servers, by role."""
    width = WIDTH * max(1, len(comparisons))
    lines = [
        f'<svg xmlns="http://www.w3.org/2000/svg" width="{width}" viewBox="0 0 {width} {HEIGHT}" role="img">',
        "<title>99th percentile of the latency against the offered load</title>",
        f"<style>{STYLE}</style>",
        f'<rect class="paper" width="{width}" height="{HEIGHT}" rx="6"/>',
    ]
    for number, comparison in enumerate(comparisons):
        lines += [f'<g transform="translate({number * WIDTH})">', *_panel(comparison, names), "</g>"]
    return "\n".join([*lines, "</svg>\n"])


def _panel(comparison: Comparison, names: dict[str, str]) -> Iterator[str]:
    curves = {role: comparison.curve(role) for role in ROLES}
    rate_max = max(rate for curve in curves.values() for rate, _ in curve)
    exponents = [_exponent(p99_ms) for curve in curves.values() for _, p99_ms in curve]
    lowest, highest = math.floor(min(exponents)), math.floor(max(exponents)) + 1
    step = _tick_step(rate_max)
    ticks = math.ceil(rate_max / step)

    def x_of(rate: float) -> float:
        return round(LEFT + (RIGHT - LEFT) * rate / (ticks * step), 1)

    def y_of(p99_ms: float) -> float:
        return round(BOTTOM - (BOTTOM - TOP) * (_exponent(p99_ms) - lowest) / (highest - lowest), 1)

    yield f'<text class="title" x="{LEFT}" y="22">{escape(comparison.name)}</text>'
    yield _text(LEFT - 8, TOP - 16, "p99, ms", "end")
    yield _text((LEFT + RIGHT) / 2, BOTTOM + 38, "offered calls per second", "middle")
    for p99_ms in (10**exponent for exponent in range(lowest, highest + 1)):
        yield f'<path class="grid" d="M{LEFT} {y_of(p99_ms)}H{RIGHT}"/>'
        yield _text(LEFT - 8, y_of(p99_ms) + 4, f"{p99_ms:,g}", "end")
    for rate in range(0, ticks * step + 1, step):
        yield f'<path class="grid" d="M{x_of(rate)} {TOP}V{BOTTOM}"/>'
        yield _text(x_of(rate), BOTTOM + 18, f"{rate:,}", "middle")
    for number, (role, curve) in enumerate(curves.items()):
        points = [(x_of(rate), y_of(p99_ms)) for rate, p99_ms in curve]
        yield f'<polyline class="{role}" points="{" ".join(f"{x},{y}" for x, y in points)}"/>'
        yield from (f'<circle class="{role}" cx="{x}" cy="{y}" r="3"/>' for x, y in points)
        left = LEFT + 20 + 120 * number
        yield f'<polyline class="{role}" points="{left},{TOP - 20} {left + 26},{TOP - 20}"/>'
        yield _text(left + 32, TOP - 16, names[role], "start")


def _exponent(p99_ms: float) -> float:
    return math.log10(max(p99_ms, LATENCY_MS_MIN))


def _tick_step(rate_max: float) -> int:
    """Return the smallest of 1, 2, 5, 10, 20 and so on that needs at most `TICKS_MAX` steps."""
    steps = (digit * 10**exponent for exponent in range(10) for digit in (1, 2, 5))
    return next(step for step in steps if step * TICKS_MAX >= rate_max)


def _text(x: float, y: float, text: str, anchor: str) -> str:
    return f'<text x="{x:g}" y="{y:g}" text-anchor="{anchor}">{escape(text)}</text>'
