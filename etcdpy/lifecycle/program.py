"""Runs a member as a program: process settings, signals, the last log lines and the exit status."""

import asyncio
import gc
import os
import signal
import sys
from collections.abc import Callable
from typing import Any

from etcdpy.config import process
from etcdpy.config.logs.logger import Logger, error_text
from etcdpy.config.value_types import ConfigError
from etcdpy.foundation.advice import REPLACE
from etcdpy.foundation.memory import free_large_buffers_at_once, save_address_space
from etcdpy.foundation.systems.limits import raise_descriptor_limit
from etcdpy.foundation.systems.signals import on_hangup
from etcdpy.lifecycle.preparation import StartError
from etcdpy.lifecycle.steps import Server, start
from etcdpy.raft.errors import MalformedMessage
from etcdpy.server.interfaces.errors import PermanentlyRemoved
from etcdpy.server.interfaces.extension import CorruptExtension
from etcdpy.server.process import heap
from etcdpy.server.process.descriptors import RESERVED_DESCRIPTORS, descriptors_max
from etcdpy.server.process.exception_handler import ExceptionHandler
from etcdpy.server.process.late_modules import keep_late_modules
from etcdpy.server.startup import bootstrap
from etcdpy.server.startup.crash_note import CrashNote, may_be_damage
from etcdpy.state.auth.errors import CorruptAuth
from etcdpy.state.cluster.membership import CorruptMembership
from etcdpy.storage.backend import BackendCorrupt, BackendError
from etcdpy.storage.wal import WalError
lazy from etcdpy.config.settings import Config
lazy from etcdpy.foundation.deployment import Deployment, before_host_steps, own_deployment, split_sentences
lazy from etcdpy.server.startup.advice import with_archive, with_database_reminder, with_way_out

type _OnReady = Callable[[Server], None] | None

SWITCH_INTERVAL_S = 0.000_5
# Requests create no reference cycles, so the default thresholds only waste time. But a collection stops the
# event loop for 0.6 ms for each 1,000 objects that it visits. So the two young generations stay small, and a
# full collection follows only after millions of new objects. With a first threshold of 6,000, the objects
# of the requests in flight were enough to start collections, which made a put 3 % slower.
GC_THRESHOLDS = (20_000, 0, 120)
# Exit status after a disk failure or an internal error.
EXIT_FAILURE = 1
EXIT_REMOVED = 0
# The startup errors that are caused by damaged data, so that every later start fails too.
_DAMAGED_DATA = (BackendCorrupt, MalformedMessage, CorruptMembership, CorruptExtension, CorruptAuth)


def run(
    config: Config,
    log: Logger,
    root_password: str = "",
    on_ready: _OnReady = None,
    on_failure: Callable[[str], None] = lambda _cause: None,
) -> int:
    """Run a member until a signal stops it, and return the exit status of the command.

    Args:
        on_ready: called when the member has first begun to serve clients.
        on_failure: called with the cause after the last log line, if the member cannot start or go on.
    """
    raise_descriptor_limit()
    save_address_space()
    free_large_buffers_at_once()
    if descriptors_max() <= RESERVED_DESCRIPTORS:
        limits = {"limit": descriptors_max(), "recommended-limit": RESERVED_DESCRIPTORS}
        cause = "file descriptor limit of etcd process is too low; please set higher"
        try:
            log.fatal(cause, **limits)
        finally:
            on_failure(cause)
    # Limits how long a thread that finishes disk I/O waits for the event loop to release the GIL.
    sys.setswitchinterval(SWITCH_INTERVAL_S)
    keep_late_modules()
    gc.collect()  # `dataclass(slots=True)` discards the original class, which `freeze` would keep
    gc.freeze()
    gc.set_threshold(*GC_THRESHOLDS)
    gc.enable()
    result = process.run(_run(config, log, root_password, on_ready, on_failure))
    return process.end_by(result) if isinstance(result, signal.Signals) else result


async def _run(
    config: Config, log: Logger, root_password: str, on_ready: _OnReady, on_failure: Callable[[str], None]
) -> signal.Signals | int:
    loop = asyncio.get_running_loop()
    faults = ExceptionHandler(log)
    loop.set_exception_handler(faults)
    signalled = process.stop_signal()
    on_hangup(loop, lambda: None)  # logrotate may send SIGHUP during the start, which must not end it
    where = bootstrap.layout(config)
    crash_note = CrashNote(where.snap_dir)
    # `arm` creates the file in which a crash is recorded for the next start. Without our lock file, the
    # directory is new or belongs to etcd, so that is left until the start has succeeded.
    if os.access(where.lock, os.W_OK):
        crash_note.arm()
    while True:  # each member that ends to join again is followed by a new one
        # The first member of a new cluster waits here for its peers, so a signal must be able to end that.
        starting = loop.create_task(start(config, log, root_password=root_password, is_program=True))
        await _first(signalled, starting)
        if not starting.done():
            starting.cancel()
            await asyncio.wait([starting])
            return signalled.result()
        try:
            server = starting.result()
        except StartError as error:
            text = start_error_text(error, config)
            log.error("failed to start etcd", error=text)
            on_failure(text)
            return EXIT_FAILURE
        except Exception as error:
            crash_note.write(error)
            raise
        crash_note.arm()
        faults.member = server.member
        if server._audit is not None:
            on_hangup(loop, server._audit.reopen)
        server._listeners.every(heap.CHECK_INTERVAL_S, heap.HeapTrimmer().check)
        if not server.failed.done():
            process.notify_init(log)
            if on_ready is not None:
                on_ready(server)
                on_ready = None
        await _first(signalled, server.failed)
        if server.failed.done() and not server.will_rejoin:
            faults.exit_if_out_of_memory()
            log.warn("server error", error=server.failed.result())
            if may_be_damage(server.failed.result()):
                crash_note.write(server.failed.result())
        if (result := await _end(server, signalled, on_failure)) is not None:
            return result
        faults.member = None
        del server, starting
        gc.collect()  # the old member's index would otherwise stay in memory beside the new one


async def _end(
    server: Server, signalled: asyncio.Future[signal.Signals], on_failure: Callable[[str], None]
) -> signal.Signals | int | None:
    """Stop the member. Return the signal or the exit status of the program, or None if it joins again."""
    if signalled.done():
        server.log.info("received signal; shutting down", signal=process.SIGNAL_NAMES[signalled.result()])
    is_closed = await _close(server)
    if signalled.done():
        return signalled.result() if is_closed else EXIT_FAILURE
    if server.will_rejoin:
        return None if is_closed else EXIT_FAILURE
    on_failure(error_text(server.failed.result()))
    return EXIT_REMOVED if isinstance(server.failed.result(), PermanentlyRemoved) else EXIT_FAILURE


async def _first(*futures: asyncio.Future[Any]) -> None:
    """Wait until any of the futures is done."""
    await asyncio.wait(futures, return_when=asyncio.FIRST_COMPLETED)


async def _close(server: Server) -> bool:
    """Stop the member, and return whether its files were closed without an error."""
    config = server.config
    log = server.log
    identity = {
        "name": config.name,
        "data-dir": str(config.data_dir),
        "advertise-peer-urls": config.initial_advertise_peer_urls,
        "advertise-client-urls": config.advertise_client_urls,
    }
    log.info("closing etcd server", **identity)
    try:
        await server.stop()
    except (WalError, BackendError, OSError) as error:
        log.error("failed to close etcd server", error=error_text(error))
        return False
    log.info("closed etcd server", **identity)
    return True


def start_error_text(error: Exception, config: Config) -> str:
    """Complete the error of a failed start with the advice that fits this member."""
    text = error_text(error)
    if isinstance(error, ConfigError) and error.hint:
        text += f"; {error.hint}"
    if isinstance(error, _DAMAGED_DATA):
        text = with_way_out(text, config.data_dir, config.wal_dir)
    text = with_database_reminder(with_archive(text, config.backup_url), bootstrap.layout(config).backend)
    deployment = own_deployment()
    return text if deployment is None else _with_steps_of(deployment, text, config.name)


def _with_steps_of(deployment: Deployment, text: str, member: str) -> str:
    """Replace the advice to run `etcdpyutl recover` or to move the data, which works only on a host."""
    if "etcdpyutl recover" not in text and REPLACE not in text:
        return text
    cause, *others = split_sentences(text)
    steps = (
        "If the other members have a quorum, replace this one, which deletes its data: "
        f"`{deployment.replace}`. Otherwise recover the cluster: `{deployment.recover}`"
    )
    if "--go-back" in text:
        steps += f". To undo a recovery, run `{deployment.go_back}`"
    return " ".join([cause, *before_host_steps(others), deployment.named(steps, member)])
