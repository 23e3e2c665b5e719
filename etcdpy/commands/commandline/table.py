"""Formats tables as plain columns, or with borders as etcdctl and etcdutl do for `--write-out=table`."""

from collections.abc import Sequence
lazy import unicodedata

from etcdpy.commands.commandline.go_text import trim_space


def table_text(headings: Sequence[str], rows: Sequence[Sequence[str]]) -> str:
    """Return a table with centred upper-case headings and right-aligned cells."""
    headings = [heading.upper().replace("_", " ") for heading in headings]
    rows = [[trim_space(cell) for cell in row] for row in rows]
    widths = [max(map(_display_width, column)) for column in zip(headings, *rows, strict=True)]
    centred = [f"{heading:^{width}}" for heading, width in zip(headings, widths, strict=True)]
    lines = [_border("┌┬┐", widths), _line(centred)]
    if rows:
        lines.append(_border("├┼┤", widths))
    for row in rows:
        cells = zip(row, widths, strict=True)
        lines.append(_line([" " * (width - _display_width(cell)) + cell for cell, width in cells]))
    return "".join([*lines, _border("└┴┘", widths)])


def columns_text(headings: Sequence[str], rows: Sequence[Sequence[str]], *, number_width: int = 0) -> str:
    """Return a table without borders. With a `number_width`, right-align every column except the last."""
    rows = [[heading.upper() for heading in headings], *rows]
    widths = [max(number_width, *map(len, column)) for column in zip(*rows, strict=True)][:-1]
    align = str.rjust if number_width else str.ljust
    gap = " " if number_width else "  "
    return "".join(f"{gap.join(map(align, row, widths, strict=False))}  {row[-1]}\n" for row in rows)


def _border(corners: str, widths: Sequence[int]) -> str:
    return corners[0] + corners[1].join("─" * (width + 2) for width in widths) + corners[2] + "\n"


def _line(cells: Sequence[str]) -> str:
    return "│" + "│".join(f" {cell} " for cell in cells) + "│\n"


def _display_width(text: str) -> int:
    """Return the number of terminal columns that the text occupies: wide characters take two."""
    if text.isascii():
        return len(text)
    return sum(2 if unicodedata.east_asian_width(letter) in "WF" else 1 for letter in text)
