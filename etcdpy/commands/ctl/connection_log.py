"""Logs the cause of a connection failure to standard error, where etcdctl logs its retries.

The diagnosis runs in the background while the command retries. The result is logged once all of a client's
endpoints have failed, or when the command fails. A command that succeeds on another endpoint logs nothing.
A terminal gets sentences, and a failed command ends with them.
"""

import signal
import sys
from typing import Final
lazy from concurrent.futures import Future

from etcdpy.commands.ctl.log_lines import log_line
lazy from etcdpy.client.settings import Endpoint, Settings
lazy from etcdpy.commands.ctl.ineffective import warn_of_unused_proxy
lazy from etcdpy.foundation import threads
lazy from etcdpy.operations.doctor.causes import Failure
lazy from etcdpy.operations.doctor.connection import diagnose
lazy from etcdpy.operations.doctor.report import safe_text
lazy from etcdpy.operations.doctor.sockets import Dialer

# An endpoint and the `id` of its TLS settings. The `id` tells the two `make-mirror` clients apart.
type Key = tuple[str, int]

DIAGNOSIS_TIMEOUT_S_MAX: Final = 2.0
# A command can fail although its connection works, so that the diagnosis has no cause to show. etcd's texts
# for these errors do not say what to do. A terminal therefore gets the advice of the first match.
_NEXT_STEPS: Final = {
    (
        "context deadline exceeded",
        "etcdserver: request timed out",
        "etcdserver: no leader",
        "code = Unavailable",
    ): (
        "The cluster has not responded in time. It may be stopped, overloaded or without a quorum, and a "
        "write may still take effect. Run `etcdpyctl doctor` with the same connection flags."
    ),
    ("unhealthy cluster",): "Run `etcdpyctl doctor` with the same connection flags to see why.",
    ("etcdserver: user name is empty",): "The cluster requires a login. Pass --user, or set ETCDCTL_USER.",
    ("etcdserver: authentication failed", "etcdserver: invalid auth token"): (
        "The cluster refuses the login. Check the name and the password of the user, or get a new token."
    ),
}

_failed: set[Key] = set()
# Diagnoses that have not been logged yet.
_diagnoses: dict[Key, tuple[Settings, Future[Failure | None]]] = {}
_writers: list[Future[None]] = []
# For a terminal: the causes that were found, by endpoint.
_causes: dict[str, Failure] = {}


def note_failure(settings: Settings, endpoint: Endpoint) -> None:
    """Record a failed connection attempt. The first time an endpoint fails, start diagnosing the cause."""
    key = (endpoint.text, id(settings.tls))
    if key in _failed:
        return
    _failed.add(key)
    _diagnoses[key] = settings, threads.start(_diagnose, settings, endpoint)
    keys = [(text, id(settings.tls)) for text in settings.endpoints]
    if _failed.issuperset(keys):
        _writers.append(threads.start(_write_while_retrying, keys))


def write_causes(error: str = "") -> str:
    """Wait for all running diagnoses and log their causes. Return the lines to print after `error`."""
    for writer in _writers:
        writer.result()
    _write(list(_diagnoses))
    if not sys.stderr.isatty():
        return ""
    lines = _cause_lines()
    if _writers and "etcdserver: " not in error:  # otherwise an endpoint has responded
        return lines or _next_step(error)
    sys.stderr.write(lines)
    return _next_step(error)


def forget_failures() -> None:
    """Reset the module's state, so that another command can run in this process."""
    _failed.clear()
    _diagnoses.clear()
    _writers.clear()
    _causes.clear()


def _write_while_retrying(keys: list[Key]) -> None:
    """Write the causes now, because a command such as `watch` retries for ever."""
    _write(keys)
    if failure := next(iter(_causes.values()), None):
        sys.stderr.write(
            f"Retrying, because {safe_text(failure.text)}. `etcdpyctl doctor` names the remedy.\n"
        )


def _cause_lines() -> str:
    """Return a sentence for each failed endpoint, and then each remedy once."""
    if not _causes:
        return ""
    lines = [
        safe_text(f"Cannot connect to {endpoint}: {failure.text}.") for endpoint, failure in _causes.items()
    ]
    lines += dict.fromkeys(failure.remedy for failure in _causes.values())
    return "".join(f"{line}\n" for line in lines)


def _next_step(error: str) -> str:
    return next(
        (f"{step}\n" for texts, step in _NEXT_STEPS.items() if any(text in error for text in texts)), ""
    )


def _write(keys: list[Key]) -> None:
    failed: Settings | None = None
    for key in keys:
        settings, diagnosis = _diagnoses.pop(key, (None, None))
        if diagnosis is not None and (failure := diagnosis.result()) is not None:
            fields = {
                "cause": failure.cause.value,
                "error": safe_text(failure.text),
                "remedy": failure.remedy,
            }
            if sys.stderr.isatty():
                _causes[key[0]] = failure
            else:
                log_line("warn", "cannot connect", endpoint=key[0], **fields)
            failed = settings
    if failed is not None:
        warn_of_unused_proxy(failed)


def _diagnose(settings: Settings, endpoint: Endpoint) -> Failure | None:
    # The program dies of SIGPIPE, so that `| head` ends it. A server that closes a probe must not cause that.
    if hasattr(signal, "pthread_sigmask"):  # not on Windows
        signal.pthread_sigmask(signal.SIG_BLOCK, [signal.SIGPIPE])
    timeout_s = settings.dial_timeout if settings.dial_timeout > 0 else DIAGNOSIS_TIMEOUT_S_MAX
    return diagnose(Dialer.like_client(settings, endpoint, min(timeout_s, DIAGNOSIS_TIMEOUT_S_MAX)))
