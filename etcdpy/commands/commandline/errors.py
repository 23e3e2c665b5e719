"""Exit codes of `etcdpyctl` and `etcdpyutl`, and the exception that ends a command with one of them."""

from __future__ import annotations

from typing import Final

from etcdpy.foundation.redaction import hide_in_message

__all__ = [
    "EXIT_BAD_ARGUMENTS",
    "EXIT_BAD_CONNECTION",
    "EXIT_BAD_FEATURE",
    "EXIT_ERROR",
    "EXIT_INTERRUPTED",
    "EXIT_INVALID_INPUT",
    "CommandError",
]

EXIT_ERROR: Final = 1
EXIT_BAD_CONNECTION: Final = 2
EXIT_INVALID_INPUT: Final = 3
EXIT_BAD_FEATURE: Final = 4
EXIT_INTERRUPTED: Final = 5
EXIT_BAD_ARGUMENTS: Final = 128


class CommandError(Exception):
    """A command failed. The program prints the message, if there is one, and exits with `code`."""

    def __init__(self, text: str, code: int = EXIT_ERROR) -> None:
        super().__init__(hide_in_message(text))
        self.code = code
