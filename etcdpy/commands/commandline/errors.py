"""Moved. This module goes once nothing imports it."""

from etcdpy.operations.invocation.errors import (
    EXIT_BAD_ARGUMENTS,
    EXIT_BAD_CONNECTION,
    EXIT_BAD_FEATURE,
    EXIT_ERROR,
    EXIT_INTERRUPTED,
    EXIT_INVALID_INPUT,
    CommandError,
    NothingFound,
    check_argument_count,
    value_errors,
)

__all__ = [
    "EXIT_BAD_ARGUMENTS",
    "EXIT_BAD_CONNECTION",
    "EXIT_BAD_FEATURE",
    "EXIT_ERROR",
    "EXIT_INTERRUPTED",
    "EXIT_INVALID_INPUT",
    "CommandError",
    "NothingFound",
    "check_argument_count",
    "value_errors",
]
