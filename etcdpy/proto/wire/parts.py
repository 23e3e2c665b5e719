"""Helpers for messages that are kept as lists of byte strings, to avoid copying them."""


def total_size(parts: list[bytes]) -> int:
    """Return `sum(map(len, parts))`. When compiled, this loop takes a tenth as many instructions."""
    size = 0
    for part in parts:
        size += len(part)
    return size
