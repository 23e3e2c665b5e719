"""Redacts passwords and other secrets in settings, command lines and messages before they are displayed."""

import re
from collections.abc import Callable, Sequence
from typing import Final

HIDDEN: Final = "***"
SECRET_WORDS: Final = ("PASS", "SECRET", "TOKEN", "KEY", "CREDENTIAL")
# Matches from `://` to the last `@` of a URL, because a password may contain unescaped `/`, `,` and `@`.
_IN_MESSAGE: Final = re.compile(r'(?<=://)(?!/)(?:(?!://)[^\s"])+(?=@)')
# In a setting, the password may also contain spaces and quotes, and an endpoint may have no scheme.
_IN_URL: Final = re.compile(r"(?<=://)(?!/)(?:(?!://).)+(?=@)", re.DOTALL)
_ENDPOINT_USER: Final = re.compile(r"(?<![^=])[^=:/@]+:(?!//)")
# Query parameters may hold keys or signatures. Only `endpoint` and `region` (of `--backup-url`) are shown.
_IN_QUERY: Final = re.compile(r"(?<=[?&])(?!endpoint=|region=)([^?&=]*=)[^&]+")
_AGE_KEY: Final = re.compile(r"AGE-SECRET-KEY-\w*", re.IGNORECASE)
# Matches a flag up to its value. A space also counts as a separator, because a quoted item in a YAML list
# often joins a flag and its value into one argument.
_FLAG: Final = re.compile(r"-+([^=\s]*)([=\s]?)")


def looks_secret(name: str) -> bool:
    """Return whether an unknown (for example, misspelt) flag or variable may have a secret value."""
    return any(word in name.upper() for word in SECRET_WORDS)


def hide_in_message(text: str) -> str:
    """Redact the credentials of every URL in a string, which may be JSON."""
    return _IN_MESSAGE.sub(HIDDEN, text) if "@" in text else text


def hide_in_user(name: str) -> str:
    """Redact what follows a colon in a user name that may be `name:password` by mistake."""
    user, colon, _ = name.partition(":")
    return f"{user}:{HIDDEN}" if colon else name


def hide_in_setting(value: str, *, is_secret: bool = False) -> str:
    """Redact the whole value if `is_secret`; otherwise redact only private keys and URL credentials."""
    if is_secret and value:
        return HIDDEN
    shown = ",".join(map(_hide_in_endpoint, _IN_URL.sub(HIDDEN, value).split(",")))
    if "://" in shown:
        shown = _IN_QUERY.sub(rf"\1{HIDDEN}", shown)
    return _AGE_KEY.sub(HIDDEN, shown)


def _hide_in_endpoint(endpoint: str) -> str:
    """Redact `user:password` before the last `@`. Must take linear time, since clients send URLs too."""
    head, _, host = endpoint.rpartition("@")
    user = _ENDPOINT_USER.search(head)
    return endpoint if user is None else f"{head[: user.start()]}{HIDDEN}@{host}"


def hide_in_arguments(arguments: Sequence[str], is_secret: Callable[[str], bool] = looks_secret) -> list[str]:
    """Redact the secrets in a command line. `is_secret` receives flag names without the leading dashes."""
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
