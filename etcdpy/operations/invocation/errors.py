"""Exit codes of `etcdpyctl` and `etcdpyutl`, and the exception that ends a command with one of them."""

from collections.abc import Iterator, Sequence
from contextlib import contextmanager
from typing import Final

from etcdpy.foundation.redaction import hide_in_message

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


class NothingFound(Exception):
    """A search has ended without a match. The program exits with 1 and prints no error, like grep."""


def check_argument_count(arguments: Sequence[str], count: int, text: str) -> None:
    """Raise CommandError with `text` unless there are exactly `count` arguments."""
    if len(arguments) != count:
        raise CommandError(text, EXIT_BAD_ARGUMENTS)


@contextmanager
def value_errors(template: str = "{}", code: int = EXIT_BAD_ARGUMENTS) -> Iterator[None]:
    """Convert a parser's ValueError to a CommandError. The error's text is substituted into `template`."""
    try:
        yield
    except ValueError as error:
        raise CommandError(template.format(error), code) from error
