"""Logs the cause of a connection failure to standard error, where etcdctl logs its retries.

The diagnosis runs in the background while the command retries. The result is logged once all of a client's
endpoints have failed, or when the command fails. A command that succeeds on another endpoint logs nothing.
"""

from __future__ import annotations

from typing import TYPE_CHECKING, Final

from etcdpy.commands.ctl.log_lines import log_line

if TYPE_CHECKING:
    from concurrent.futures import Future

    from etcdpy.client.settings import Endpoint, Settings
    from etcdpy.operations.doctor.causes import Failure

    # An endpoint and the `id` of its TLS settings. The `id` tells the two `make-mirror` clients apart.
    Key = tuple[str, int]

DIAGNOSIS_TIMEOUT_S_MAX: Final = 2.0

_failed: set[Key] = set()
# Diagnoses that have not been logged yet.
_diagnoses: dict[Key, tuple[Settings, Future[Failure | None]]] = {}
_writers: list[Future[None]] = []


def note_failure(settings: Settings, endpoint: Endpoint) -> None:
    """Record a failed connection attempt. The first time an endpoint fails, start diagnosing the cause."""
    from etcdpy.operations.doctor import threads

    key = (endpoint.text, id(settings.tls))
    if key in _failed:
        return
    _failed.add(key)
    _diagnoses[key] = settings, threads.start(_diagnose, settings, endpoint)
    keys = [(text, id(settings.tls)) for text in settings.endpoints]
    if _failed.issuperset(keys):
        _writers.append(threads.start(_write, keys))


def write_causes() -> None:
    """Wait for all running diagnoses and log the causes that they found."""
    for writer in _writers:
        writer.result()
    _write(list(_diagnoses))


def forget_failures() -> None:
    """Reset the module's state, so that another command can run in this process."""
    _failed.clear()
    _diagnoses.clear()
    _writers.clear()


def _write(keys: list[Key]) -> None:
    failed: Settings | None = None
    for key in keys:
        settings, diagnosis = _diagnoses.pop(key, (None, None))
        if diagnosis is not None and (failure := diagnosis.result()) is not None:
            from etcdpy.operations.doctor.report import safe_text

            fields = {
                "cause": failure.cause.value,
                "error": safe_text(failure.text),
                "remedy": failure.remedy,
            }
            log_line("warn", "cannot connect", endpoint=key[0], **fields)
            failed = settings
    if failed is not None:
        from etcdpy.commands.ctl.ineffective import warn_of_unused_proxy

        warn_of_unused_proxy(failed)


def _diagnose(settings: Settings, endpoint: Endpoint) -> Failure | None:
    from etcdpy.operations.doctor.connection import diagnose
    from etcdpy.operations.doctor.sockets import Dialer

    timeout_s = settings.dial_timeout if settings.dial_timeout > 0 else DIAGNOSIS_TIMEOUT_S_MAX
    return diagnose(Dialer.like_client(settings, endpoint, min(timeout_s, DIAGNOSIS_TIMEOUT_S_MAX)))
