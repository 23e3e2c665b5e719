"""Reads the file of `--from-snapshot` in place of a cluster."""

from collections.abc import Iterator
from contextlib import contextmanager
from typing import Any, Final
lazy from pathlib import Path

from etcdpy.client import rpcs
from etcdpy.client.errors import TEXT_COMPACTED, Code, error_from_status
from etcdpy.client.keys import prefix_end
from etcdpy.commands.ctl.client import CommandClient, apply_environment, open_quiet_client
from etcdpy.commands.ctl.printer import Printer
from etcdpy.operations.invocation.errors import EXIT_BAD_ARGUMENTS, CommandError
from etcdpy.proto import rpc_pb2 as pb
lazy from etcdpy.foundation.systems.features import HAS_UNIX_FEATURES, needs_unix
lazy from etcdpy.operations.invocation.options import Options
lazy from etcdpy.operations.invocation.progress import Progress
lazy from etcdpy.operations.offline.snapshot_keys import Snapshot, open_snapshot
lazy from etcdpy.state.mvcc import Compacted, FutureRevision

# A snapshot has no cluster id. These are the ids and the first term of a member restored with default flags.
RESTORED_HEADER: Final = pb.ResponseHeader(
    cluster_id=0xCDF818194E3A8C32, member_id=0x8E9E05C52164694D, raft_term=2
)


def has_snapshot(options: Options) -> bool:
    """Return whether `--from-snapshot` is given. Raises CommandError if the flags around it do not fit."""
    given = options.given
    if "from-snapshot" not in given:
        for name in sorted(given & {"skip-hash-check", "allow-other-cluster"}):
            raise CommandError(f"--{name} needs --from-snapshot", EXIT_BAD_ARGUMENTS)
        return False
    for name in sorted(given & {"from-backup", "revert", "stream"}):
        raise CommandError(f"--{name} and --from-snapshot cannot be set at the same time", EXIT_BAD_ARGUMENTS)
    if not options.text("from-snapshot"):
        raise CommandError("--from-snapshot is empty", EXIT_BAD_ARGUMENTS)
    return True


def snapshot_path(options: Options) -> Path:
    """Return the file of `--from-snapshot`, where `-` means standard input."""
    name = options.text("from-snapshot")
    return Path("/dev/stdin" if name == "-" else name)


@contextmanager
def reading_snapshot(options: Options, *, needs_all_writes: bool = False) -> Iterator[Snapshot]:
    """Check the snapshot, and keep it open. Raises CommandError.

    With `needs_all_writes`, refuse a member's database if that member's log may have later writes.
    """
    if not HAS_UNIX_FEATURES:
        raise CommandError(needs_unix("--from-snapshot"))
    path = snapshot_path(options)
    needs_digest = not options.is_set("skip-hash-check")
    with (
        open_snapshot(path, needs_digest=needs_digest, needs_all_writes=needs_all_writes) as snapshot,
        Progress("Reading the snapshot", in_bytes=False),
    ):
        yield snapshot


class SnapshotClient(CommandClient):
    """Answers Range requests within one range of keys as a member restored from the snapshot would.

    It has no connection, and so no `settings` or `caller`.
    """

    def __init__(self, options: Options, key: bytes, range_end: bytes) -> None:
        self.options = apply_environment(options)
        self.printer = Printer(self.options.text("write-out"), self.options.is_set("hex"))
        self.printer.check_format()
        with reading_snapshot(options, needs_all_writes=True) as snapshot:
            self._reader = snapshot.load_range(key, range_end)

    def try_call(self, rpc: Any, request: Any, **_connection: Any) -> Any:
        assert rpc is rpcs.RANGE, rpc
        if not request.key:
            raise error_from_status(Code.INVALID_ARGUMENT, "etcdserver: key is not provided")
        try:
            response = self._reader.read(request)
        except Compacted:
            raise error_from_status(Code.OUT_OF_RANGE, TEXT_COMPACTED) from None
        except FutureRevision:
            text = "etcdserver: mvcc: required revision is a future revision"
            raise error_from_status(Code.OUT_OF_RANGE, text) from None
        response.header.MergeFrom(RESTORED_HEADER)
        return response

    def close(self) -> None:
        self._reader.store.backend.abandon()


def open_prefix_reader(options: Options, prefix: bytes) -> CommandClient:
    """Return a client that reads the keys with a prefix from the snapshot, or else from the cluster."""
    if has_snapshot(options):
        return SnapshotClient(options, prefix, prefix_end(prefix))
    return open_quiet_client(options)
