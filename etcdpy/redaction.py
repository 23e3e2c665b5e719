"""Hides passwords and other secrets in settings, command lines and messages before they are shown."""

from __future__ import annotations

import re
from typing import TYPE_CHECKING, Final

if TYPE_CHECKING:
    from collections.abc import Callable, Sequence

HIDDEN: Final = "***"
SECRET_WORDS: Final = ("PASS", "SECRET", "TOKEN", "KEY", "CREDENTIAL")
# From `://` to the last `@` of a URL, because a password may contain `/`, `,` and `@` without escapes.
_IN_MESSAGE: Final = re.compile(r'(?<=://)(?!/)(?:(?!://)[^\s"])+(?=@)')
# In a setting it may also contain spaces and quotes, and an endpoint needs no scheme.
_IN_URL: Final = re.compile(r"(?<=://)(?!/)(?:(?!://).)+(?=@)", re.DOTALL)
_ENDPOINT_USER: Final = re.compile(r"(?<![^=])[^=:/@]+:(?!//)")
# Options of a URL may be keys or signatures, except for those of `--backup-url`.
_IN_QUERY: Final = re.compile(r"(?<=[?&])(?!endpoint=|region=)([^?&=]*=)[^&]+")
_AGE_KEY: Final = re.compile(r"AGE-SECRET-KEY-\w*", re.IGNORECASE)
# Up to the value. Quotes in a YAML list easily make one argument of a flag, a space and its value.
_FLAG: Final = re.compile(r"-+([^=\s]*)([=\s]?)")


def looks_secret(name: str) -> bool:
    """Return whether an unknown flag or variable, for example a misspelt one, may have a secret value."""
    return any(word in name.upper() for word in SECRET_WORDS)


def hide_in_message(text: str) -> str:
    """Hide the credentials of each URL in a text, which may be JSON."""
    return _IN_MESSAGE.sub(HIDDEN, text) if "@" in text else text


def hide_in_setting(value: str, *, is_secret: bool = False) -> str:
    """Hide the value of a secret setting, and otherwise private keys and the credentials in URLs."""
    if is_secret and value:
        return HIDDEN
    shown = ",".join(map(_hide_in_endpoint, _IN_URL.sub(HIDDEN, value).split(",")))
    if "://" in shown:
        shown = _IN_QUERY.sub(rf"\1{HIDDEN}", shown)
    return _AGE_KEY.sub(HIDDEN, shown)


def _hide_in_endpoint(endpoint: str) -> str:
    """Hide `user:password` before the last `@`. The time must be linear, because clients send URLs too."""
    head, _, host = endpoint.rpartition("@")
    user = _ENDPOINT_USER.search(head)
    return endpoint if user is None else f"{head[: user.start()]}{HIDDEN}@{host}"


def hide_in_arguments(arguments: Sequence[str], is_secret: Callable[[str], bool] = looks_secret) -> list[str]:
    """Hide the secrets in a command line. `is_secret` receives the names of flags without dashes."""
    shown: list[str] = []
    is_next_secret = False
    for argument in arguments:
        flag = _FLAG.match(argument)
        if flag is None:
            shown.append(hide_in_setting(argument, is_secret=is_next_secret))
        elif is_next_secret:
            shown.append(HIDDEN)
        else:
            shown.append(flag[0] + hide_in_setting(argument[flag.end() :], is_secret=is_secret(flag[1])))
        is_next_secret = flag is not None and not flag[2] and is_secret(flag[1])
    return shown
