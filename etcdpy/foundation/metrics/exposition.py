"""Formats metrics in the Prometheus text format, version 0.0.4."""

from collections.abc import Iterable

lazy from etcdpy.foundation.metrics.histogram import Histogram

CONTENT_TYPE = "text/plain; version=0.0.4; charset=utf-8; escaping=underscores"


_ESCAPES = str.maketrans({"\\": "\\\\", '"': '\\"', "\n": "\\n"})


def labels(**values: str) -> str:
    """Return the labels of a series as text, without braces, sorted by name."""
    return ",".join(f'{name}="{value.translate(_ESCAPES)}"' for name, value in sorted(values.items()))


def number(value: float) -> str:
    """Format a number as Go does, with an exponent if its magnitude is at least 1e6 or below 1e-4."""
    if value == 0 or 1e-4 <= abs(value) < 1e6:
        return str(int(value)) if value == int(value) else repr(float(value))
    if value == float("inf"):
        return "+Inf"
    text = repr(float(value))
    digits = text.lstrip("-").replace(".", "").rstrip("0")
    return text if "e" in text else f"{value:.{len(digits) - 1}e}"


class Family:
    """A metric and its series.

    Args:
        kind: `counter`, `gauge` or `histogram`.
        help_text: description in one line.
    """

    __slots__ = ("_lines", "help", "kind", "name")

    def __init__(self, name: str, kind: str, help_text: str) -> None:
        self.name = name
        self.kind = kind
        self.help = help_text
        self._lines: list[str] = []

    @classmethod
    def single(cls, name: str, kind: str, help_text: str, value: float) -> Family:
        """Return a metric with one value and no labels."""
        family = cls(name, kind, help_text)
        family.add(value)
        return family

    def add(self, value: float, labelled: str = "") -> None:
        """Add a series. `labelled` is a string returned by `labels`."""
        name = f"{self.name}{{{labelled}}}" if labelled else self.name
        self._lines.append(f"{name} {number(value)}\n")

    def add_histogram(self, histogram: Histogram, labelled: str = "") -> None:
        """Add the series of a histogram."""
        name = self.name
        lines = self._lines
        inner = labelled + "," if labelled else ""
        total = 0
        for bound, count in zip((*histogram.bounds, float("inf")), histogram.counts, strict=True):
            total += count
            lines.append(f'{name}_bucket{{{inner}le="{number(bound)}"}} {number(total)}\n')
        braces = f"{{{labelled}}}" if labelled else ""
        lines.append(f"{name}_sum{braces} {number(histogram.sum)}\n")
        lines.append(f"{name}_count{braces} {number(total)}\n")

    @property
    def text(self) -> str:
        """The metric in the text format; empty for a metric without series."""
        if not self._lines:
            return ""
        head = f"# HELP {self.name} {self.help}\n# TYPE {self.name} {self.kind}\n"
        return head + "".join(self._lines)


def exposition(families: Iterable[Family]) -> str:
    """Return the response to a scrape: all metrics, sorted by name."""
    return "".join(family.text for family in sorted(families, key=lambda family: family.name))
