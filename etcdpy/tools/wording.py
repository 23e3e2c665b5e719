"""Words that the messages of several tools share."""


def count_text(count: int, noun: str) -> str:
    """Return a number with a noun in the singular or the plural."""
    return f"{count:,} {noun}{'' if count == 1 else 's'}"
