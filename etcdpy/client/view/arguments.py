"""Validates the arguments of views and service discovery, so that errors are raised at the call site."""

import inspect
from annotationlib import Format

from etcdpy.client.keys import KeyRange, Keys, as_bytes, bounds


def check_keys(keys: Keys) -> None:
    """Raise TypeError or ValueError unless `keys` is a key or a non-empty range."""
    given: object = keys
    if not isinstance(given, str | bytes | KeyRange):
        raise TypeError(f'a view needs a key or a range, such as prefix("app/"), not {type(keys).__name__}')
    key, range_end = bounds(keys)
    if not key:
        raise ValueError('the key is empty; prefix("") is the range of all keys')
    if range_end not in (b"", b"\0") and range_end <= key:
        raise ValueError(f"the range is empty, because its end {range_end!r} is not after its start {key!r}")


def check_function(name: str, function: object, argument: str) -> None:
    """Raise TypeError unless `function` accepts one argument. The error message calls that `argument`."""
    if not callable(function):
        raise TypeError(f"`{name}` is a function, not {type(function).__name__}")
    try:
        # Evaluating the annotations would fail for names that only type checkers import.
        inspect.signature(function, annotation_format=Format.FORWARDREF).bind(None)
    except ValueError:
        pass  # many built-in functions have no signature
    except TypeError as error:
        raise TypeError(f"`{name}` is called with one argument, {argument}: {error}") from None


def checked_name(name: str, given: object) -> bytes:
    """Return a non-empty key component as bytes. Raises TypeError or ValueError."""
    if not isinstance(given, str | bytes):
        raise TypeError(f"`{name}` is str or bytes, not {type(given).__name__}")
    if not given:
        raise ValueError(f"`{name}` is empty")
    return as_bytes(given)
