"""Warns about a prefix that ends in the middle of a name."""

from __future__ import annotations

import sys

from etcdpy.state.usage.labels import key_label


def warn_about_open_end(prefix: bytes) -> None:
    """Write a warning unless the prefix is empty or ends with a separator, such as `/` or `:`."""
    if prefix.decode("utf-8", "replace")[-1:].isalnum():
        label = key_label(prefix)
        sys.stderr.write(
            f"Warning: the prefix {label} does not end with /, so it also covers keys such as {label}2/name\n"
        )
