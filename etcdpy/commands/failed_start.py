"""The plain lines that end a failed start on a terminal: the cause, and the next step."""

import os
import re
import sys
from typing import Final

from etcdpy.config.logs.line_queue import flush_all
from etcdpy.config.sources import ShadowedVariable
from etcdpy.config.validation import UnsetAdvertiseClientUrls
from etcdpy.foundation.escaping import printable
from etcdpy.foundation.redaction import hide_in_message
lazy from etcdpy.config.settings import Config
lazy from etcdpy.config.value_types import ConfigError

# The next step after an error of the system, by a part of its text. The first match counts.
_SYSTEM_REMEDIES: Final = {
    "address already in use": (
        "Another program listens there, perhaps etcd or etcdpy. Stop it, or choose another port with {flags}."
    ),
    "in use by another process": "Stop the member that runs there, or choose another --data-dir.",
    "initial cluster configuration": "Make --name one of the names in --initial-cluster.",
    "bind: permission denied": "This user may not listen there. Choose a port above 1023 with {flags}.",
    "permission denied": "Give this user access to that path, or choose another one.",
    "read-only file system": "Mount that volume for writing, or choose another path.",
    "no space left on device": "Free some space on that volume. Delete no file of the data directory.",
    "disk quota exceeded": "Raise this user's quota on that volume. Delete no file of the data directory.",
    "no such file or directory": "Correct that path. A relative one begins at the working directory.",
    "not a directory": "Correct that path: a part of it is a file.",
    "is a directory": "Correct that path: it must name a file.",
    "too many open files": "Raise the limit with `ulimit -n`.",
    "file descriptor limit": "Raise the limit with `ulimit -n`.",
    "bind: ": "Choose an address of this machine with {flags}.",
}
_CORRECT_IT: Final = "Remove that cause, and start it again. `etcdpy --help` describes the settings."
_SEE_HELP: Final = "`etcdpy --help` describes the settings, and --check-config tests them without a start."


def explain_settings(error: ConfigError) -> None:
    """Say which setting is wrong, if standard error is a terminal."""
    cause = str(error)
    if error.path and error.path not in cause:
        cause = f"{error.path}: {cause}"
    if error.line and f"line {error.line}" not in cause:
        cause += f" (line {error.line})"
    if isinstance(error, ShadowedVariable):
        cause = f"{error.variable} and its flag are both set"
        step = "Unset the variable, or remove the flag."
    elif isinstance(error, UnsetAdvertiseClientUrls):
        step = "Add --advertise-client-urls with the URL at which clients reach this member."
    elif error.hint:
        step = _sentence(error.hint[0].upper() + error.hint[1:])
    else:
        step = system_remedy(cause, "its flag") or _SEE_HELP
    _write(cause, step)


def explain_failure(config: Config, cause: str) -> None:
    """Say why the member has failed, if standard error is a terminal."""
    # A longer error ends with its own next step, which a general one could contradict.
    if ". " in cause:
        _write(cause, "")
    else:
        _write(
            cause,
            system_remedy(cause, _listen_flags(config, cause)) or ("" if "; " in cause else _CORRECT_IT),
        )


def system_remedy(cause: str, listen_flags: str) -> str:
    """Return the next step after an error of the operating system, or ""."""
    remedies = (remedy for text, remedy in _SYSTEM_REMEDIES.items() if text in cause.lower())
    return next(remedies, "").format(flags=listen_flags)


def _listen_flags(config: Config, cause: str) -> str:
    """Return the flags that set the address which an error names."""
    clients = "--listen-client-urls and --advertise-client-urls"
    listeners = {
        "--listen-peer-urls": config.listen_peer_urls,
        "--listen-metrics-urls": config.listen_metrics_urls,
        "--listen-client-http-urls": config.listen_client_http_urls,
    }
    for flag, urls in listeners.items():
        if any(f"{url.address if url.is_unix else f':{url.port}'}: " in cause for url in urls):
            return flag
    return clients


def _write(cause: str, step: str) -> None:
    if not os.isatty(2):
        return
    flush_all()  # the log has its own thread, and must come first
    cause = re.sub(r"^\[Errno \d+\] ", "", cause)
    text = hide_in_message(f"\nError: {_sentence(cause)}\n{step}".rstrip())
    sys.stderr.write(printable(text, keep="\n") + "\n")


def _sentence(text: str) -> str:
    return text if text.endswith((".", "?")) else f"{text}."
