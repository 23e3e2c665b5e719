"""The tokens that the YAML and JSON parsers produce, and the error for a file that cannot be used."""

from __future__ import annotations

from enum import Enum, auto
from typing import Final, NamedTuple

LIST_PROBLEM: Final = "lists are not supported; put the value in quotes to store it as text"


class Kind(Enum):
    """The kind of a token. Between `MAP` and `END`, names and values alternate."""

    MAP = auto()
    END = auto()
    TEXT = auto()
    NOTHING = auto()
    """A YAML name or value that was left out, as in `color:`."""


class Token(NamedTuple):
    """A scalar, or the start or end of a map."""

    kind: Kind
    line: int
    text: str = ""


class FileError(Exception):
    """A file is invalid. The message never quotes a value, because it may be a secret."""

    def __init__(self, line: int, problem: str) -> None:
        super().__init__(f"line {line}: {problem}")


def line_at(text: str, position: int) -> int:
    """Return the number of the line that contains a position."""
    return text.count("\n", 0, position) + 1
