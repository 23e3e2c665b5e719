"""Types of flag values: parsing from a command line and from a config file, and formatting for `--help`.

On the command line, values use the syntax of Go's `flag` package: numbers with a base prefix, durations like
`1m30s`, and several spellings of true and false. In a config file, values are typed: durations are integer
nanoseconds, and a list of URLs is a single string. Durations are converted to `float` seconds; millisecond
values remain integers. The attribute name of such a setting ends with the unit (`_s`, `_ms`), but the flag
name does not.
"""

import re
from collections.abc import Callable
from dataclasses import dataclass
from pathlib import Path

from etcdpy.foundation import durations, text_input
from etcdpy.foundation.durations import DURATION_MAX_NS, NANOSECONDS, duration_text
from etcdpy.state.cluster.urls import BadUrl, Url, parse_urls

PARSE_ERROR = "parse error"
DAY_S = 24 * 3600
URLS_HINT = "write URLs such as http://127.0.0.1:2379 or https://[::1]:2379, with commas only between them"


class ConfigError(ValueError):
    """The settings are invalid. The message matches etcd's if etcd has the same error.

    Attributes:
        hint: how to fix the error, if that is not obvious from the message.
        path, line: the location in a config file, if known.
    """

    def __init__(self, *args: object, hint: str = "", line: int = 0) -> None:
        super().__init__(*args)
        self.hint = hint
        self.path = ""
        self.line = line

    @property
    def fields(self) -> dict[str, object]:
        """The message and its details, for a log line."""
        details = {"path": self.path, "line": self.line, "hint": self.hint}
        return {"error": str(self), **{name: value for name, value in details.items() if value}}


class BadValue(ValueError):
    """A flag value is invalid. The message matches Go's `flag` package."""


class WrongType(ValueError):
    """A config file value has the wrong type. `index` is set if it is an item of a list of strings."""

    def __init__(self, found: str, index: int | None = None) -> None:
        super().__init__(found)
        self.index = index


@dataclass(frozen=True, slots=True)
class ValueType[T]:
    """The type of a flag's value: how to parse, load and format it.

    Attributes:
        go_type: etcd's Go type, used in config file errors.
        parse: converts the text of a flag or an environment variable; raises BadValue.
        load: converts a value from a config file; raises WrongType or BadValue.
        format: converts a value to the text in `--help`.
        unit: the suffix of the setting's attribute name, such as `_s`.
        is_bool: whether the flag can be given without a value.
        hint: how to fix an invalid value.
    """

    go_type: str
    parse: Callable[[str], T]
    load: Callable[[object], T]
    format: Callable[[T], str]
    unit: str = ""
    is_bool: bool = False
    hint: str = ""


def parse_bool(text: str) -> bool:
    try:
        return text_input.parse_bool(text)
    except ValueError:
        raise BadValue(PARSE_ERROR) from None


_DIGITS = re.compile(r"[+-]?(0[xX][0-9a-fA-F_]+|0[bB][01_]+|0[oO][0-7_]+|0[0-7_]*|[1-9][0-9_]*)")


def parse_integer(low: int, high: int) -> Callable[[str], int]:
    """Return a parser for Go-style integer literals in the range `low` to `high`."""

    def parse(text: str) -> int:
        signed = text[:1] in ("+", "-")
        if not _DIGITS.fullmatch(text) or "__" in text or text.endswith("_") or (signed and low == 0):
            raise BadValue(PARSE_ERROR)
        digits = text.lstrip("+-").replace("_", "").lower()
        octal = digits.startswith("0") and digits[1:].isdigit()
        value = int(digits, 8 if octal else 0)
        value = -value if text.startswith("-") else value
        if not low <= value <= high:
            raise BadValue("value out of range")
        return value

    return parse


def load_integer(low: int, high: int) -> Callable[[object], int]:
    def load(value: object) -> int:
        if isinstance(value, float):
            if not value.is_integer():
                raise WrongType(f"number {value}")
            value = int(value)
        if isinstance(value, bool) or not isinstance(value, int):
            raise WrongType(json_type(value))
        if not low <= value <= high:
            raise WrongType(f"number {value}")
        return value

    return load


def parse_duration(text: str) -> float:
    """Parse a Go duration and return it in seconds. Raises BadValue."""
    try:
        return durations.parse_duration(text)
    except ValueError:
        raise BadValue(PARSE_ERROR) from None


def load_duration(value: object) -> float:
    return load_integer(-(2**63), DURATION_MAX_NS)(value) / NANOSECONDS


def parse_long_duration(text: str) -> float:
    """Parse a duration that may start with days, such as `7d` or `1d12h`. Return it in seconds."""
    days = re.match(r"([0-9]{1,5})d", text)
    if days is None:
        return parse_duration(text)
    return int(days[1]) * DAY_S + parse_duration(f"+{text[days.end() :] or 0}")


def load_bool(value: object) -> bool:
    if not isinstance(value, bool):
        raise WrongType(json_type(value))
    return value


def load_string(value: object) -> str:
    if not isinstance(value, str):
        raise WrongType(json_type(value))
    return value


def parse_list(text: str) -> tuple[str, ...]:
    return tuple(text.split(",")) if text else ()


def load_list(value: object) -> tuple[str, ...]:
    if not isinstance(value, list):
        raise WrongType(json_type(value))
    for index, item in enumerate(value):
        if not isinstance(item, str):
            raise WrongType(json_type(item), index)
    return tuple(value)


def parse_set(text: str) -> tuple[str, ...]:
    """Parse a comma-separated list into a sorted tuple without duplicates."""
    return tuple(sorted(set(text.split(",")))) if text else ()


def parse_url_list(text: str) -> tuple[Url, ...]:
    """Parse URLs into a sorted tuple without duplicates. Raises BadValue."""
    if not text:
        return ()
    try:
        return tuple(dict.fromkeys(parse_urls(text.split(","))))
    except BadUrl as error:
        raise BadValue(str(error)) from error


def parse_origins(text: str) -> tuple[str, ...]:
    """Parse the allowed origins of `--cors`: `*` or URLs."""
    return (text,) if text in ("*", "") else parse_url_list(text)


def load_origins(value: object) -> tuple[str, ...]:
    text = load_string(value)
    return parse_origins(text) if text else ()


def choice(*allowed: str) -> ValueType[str]:
    """Create an enumeration type. As in etcd, values from a config file are not checked against `allowed`."""

    def parse(text: str) -> str:
        if text not in allowed:
            raise BadValue("invalid value")
        return text

    return ValueType("string", parse, load_string, str, hint=f"write one of: {', '.join(allowed)}")


def _integer(go_type: str, low: int, high: int, unit: str = "") -> ValueType[int]:
    return ValueType(go_type, parse_integer(low, high), load_integer(low, high), str, unit)


def _format_bool(value: bool) -> str:
    return "true" if value else "false"


STRING: ValueType[str] = ValueType("string", str, load_string, str)
BOOL: ValueType[bool] = ValueType("bool", parse_bool, load_bool, _format_bool, is_bool=True)
INT = _integer("int", -(2**63), 2**63 - 1)
UINT = _integer("uint", 0, 2**64 - 1)
UINT64 = _integer("uint64", 0, 2**64 - 1)
UINT32 = _integer("uint32", 0, 2**32 - 1)
MILLISECONDS = _integer("uint", 0, 2**64 - 1, unit="_ms")
DURATION: ValueType[float] = ValueType(
    "time.Duration", parse_duration, load_duration, duration_text, unit="_s"
)
# Only etcdpy's own flags use the next two types. Their values use command-line syntax even in a config file.
LONG_DURATION: ValueType[float] = ValueType(
    "duration",
    parse_long_duration,
    lambda value: parse_long_duration(load_string(value)),
    duration_text,
    unit="_s",
    hint="write a number with a unit, such as 5s, 36h or 7d",
)
REPEATED: ValueType[tuple[str, ...]] = ValueType(
    "[]string",
    parse_list,
    lambda value: parse_list(value) if isinstance(value, str) else load_list(value),
    ",".join,
)
STRING_LIST: ValueType[tuple[str, ...]] = ValueType("[]string", parse_list, load_list, ",".join)
STRING_SET: ValueType[tuple[str, ...]] = ValueType("[]string", parse_set, load_list, ",".join)
HOST_NAMES: ValueType[tuple[str, ...]] = ValueType(
    "string", parse_set, lambda value: parse_set(load_string(value)), ",".join
)
ORIGINS: ValueType[tuple[str, ...]] = ValueType(
    "string", parse_origins, load_origins, ",".join, hint=URLS_HINT
)
URLS: ValueType[tuple[Url, ...]] = ValueType(
    "string", parse_url_list, lambda value: parse_url_list(load_string(value)), ",".join, hint=URLS_HINT
)


def parse_join_urls(text: str) -> tuple[Url, ...]:
    """Parse `--join` URLs. Credentials are an error here, whereas other URL flags silently drop them."""
    if any("@" in url and not url.strip().startswith("unix") for url in text.split(",")):
        raise BadValue("URLs must not contain credentials; use --join-password-file or ETCD_JOIN_PASSWORD")
    return parse_url_list(text)


JOIN_URLS: ValueType[tuple[Url, ...]] = ValueType(
    "string", parse_join_urls, lambda value: parse_join_urls(load_string(value)), ",".join
)


def path[T](default: T) -> ValueType[Path | T]:
    """Create a path type in which an empty string means `default`."""

    def parse(text: str) -> Path | T:
        return Path(text) if text else default

    return ValueType("string", parse, lambda value: parse(load_string(value)), lambda value: str(value or ""))


def json_type(value: object) -> str:
    """Return the JSON name for a value's type."""
    names = {bool: "bool", int: "number", float: "number", str: "string", list: "array", dict: "object"}
    return names.get(type(value), "null" if value is None else "string")
