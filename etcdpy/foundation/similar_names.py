"""Finds the name that a mistyped one stands for."""

from collections.abc import Callable, Iterable
from typing import Final
lazy import difflib

# More names than this are no suggestion.
SUGGESTIONS_MAX: Final = 3


def closest_name(
    typed: str, names: Iterable[str], similarity_min: float, spell: Callable[[str], str] = str
) -> str | None:
    """Return the most similar name, if its ratio by difflib is high enough.

    Args:
        spell: returns the part of a name that is compared.
    """
    by_spelling = {spell(name): name for name in names}
    found = difflib.get_close_matches(spell(typed), by_spelling, 1, similarity_min)
    return by_spelling[found[0]] if found else None
