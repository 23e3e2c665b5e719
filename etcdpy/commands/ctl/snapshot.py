"""The command `snapshot save`: writes the backend of one member to a file."""

import contextlib
import os
from collections.abc import Sequence
from pathlib import Path
from typing import BinaryIO

from etcdpy.client import rpcs
from etcdpy.client.catching_up import catch_up
from etcdpy.client.errors import EtcdError, InvalidArgument, NotSent, PermissionDenied
from etcdpy.client.sync_async import run_sync
from etcdpy.commands.commandline.go_text import quote
from etcdpy.commands.commandline.version import etcd_program_name
from etcdpy.commands.ctl.client import CommandClient, go_error_text, open_client
from etcdpy.commands.ctl.printer import write
from etcdpy.foundation.escaping import printable
from etcdpy.foundation.fsync import BackgroundSync, sync_file, sync_name
from etcdpy.foundation.private_files import open_private
from etcdpy.operations.invocation.errors import (
    EXIT_BAD_FEATURE,
    EXIT_INTERRUPTED,
    CommandError,
    check_argument_count,
)
from etcdpy.operations.invocation.progress import Progress
from etcdpy.proto import rpc_pb2 as pb
lazy from etcdpy.operations.invocation.options import Options


def save(arguments: Sequence[str], options: Options) -> None:
    """Save a snapshot of one member. The file is renamed into place only once it is complete."""
    check_argument_count(arguments, 1, "snapshot save expects one argument <filename>")
    path = arguments[0]
    consistency = options.text("consistency")
    if consistency not in ("l", "s"):
        raise CommandError(f"unknown consistency flag {quote(consistency)}", EXIT_BAD_FEATURE)
    if etcd_program_name() and "consistency" not in options.given:
        consistency = "s"  # recovery scripts for etcd save the last member of a cluster without a quorum
    client = open_client(options)
    endpoints = client.settings.endpoints
    if len(endpoints) != 1:
        text = f"snapshot must be requested to one selected node, not multiple [{' '.join(endpoints)}]"
        raise CommandError(text, EXIT_INTERRUPTED)
    temporary_path = f"{path}.part"
    try:
        with _open_temporary_file(temporary_path) as file:
            if consistency == "l":
                _check_is_current(client)
            version = _receive_snapshot(client, file, client.chosen_timeout)
        os.replace(temporary_path, path)
        sync_name(Path(path))
    except (CommandError, OSError) as error:
        with contextlib.suppress(OSError):
            os.unlink(temporary_path)
        if isinstance(error, CommandError):
            raise
        text = f"could not rename {temporary_path} to {path} ({(error.strerror or '').lower()})"
        raise CommandError(text, EXIT_INTERRUPTED) from error
    write(f"Snapshot saved at {path}\n")
    if version:
        write(f"Server version {printable(version)}\n")


def _open_temporary_file(temporary_path: str) -> BinaryIO:
    try:
        return open(temporary_path, "wb", opener=open_private)
    except OSError as error:
        text = f"could not open {temporary_path} (open {temporary_path}: {(error.strerror or '').lower()})"
        raise CommandError(text, EXIT_INTERRUPTED) from error


def _check_is_current(client: CommandClient) -> None:
    try:
        run_sync(catch_up(client.caller, None, client.command_timeout))
    except (NotSent, PermissionDenied, InvalidArgument) as error:
        raise CommandError(go_error_text(error), EXIT_INTERRUPTED) from error
    except EtcdError as error:
        raise CommandError(
            f"{go_error_text(error)}: no quorum has confirmed that this member has all writes. Ask another "
            "member, or pass --consistency=s to save what this one has",
            EXIT_INTERRUPTED,
        ) from error


def _receive_snapshot(client: CommandClient, file: BinaryIO, timeout: float | None) -> str:
    """Write the snapshot to a file. Return the server's version, or "" for servers older than etcd 3.6."""
    size = 0
    version = ""
    try:
        with Progress("Saving") as progress, BackgroundSync(Path(file.name)):
            for response in client.receive(rpcs.SNAPSHOT, pb.SnapshotRequest(), timeout):
                size += file.write(response.blob)
                version = version or response.version
                progress.total = size + response.remaining_bytes
                progress.advance(len(response.blob))
            file.flush()
        sync_file(file.fileno())
    except EtcdError as error:
        raise CommandError(go_error_text(error), EXIT_INTERRUPTED) from error
    except OSError as error:
        raise CommandError(f"could not write {file.name} ({error.strerror})", EXIT_INTERRUPTED) from error
    # The database size is a multiple of 512 bytes, and the stream ends with a 32-byte SHA-256 checksum.
    if size % 512 != 32:
        raise CommandError(f"sha256 checksum not found [bytes: {size}]", EXIT_INTERRUPTED)
    return version
