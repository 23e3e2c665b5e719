"""Keeps a member stopped once it is fenced. `operations.fencing` decides about that.

Exiting is not enough: a service manager restarts the old members, and they would form a quorum whenever the
new cluster is unreachable. So a member also leaves a marker, which only an operator removes.
"""

import json
from contextlib import suppress
from typing import NamedTuple
lazy from pathlib import Path

from google.protobuf.message import DecodeError

from etcdpy.proto.etcdserver_pb2 import Metadata
from etcdpy.server.startup.advice import gave_way, replaced_by_recovery
from etcdpy.state.cluster.bootstrap import BootstrapError
from etcdpy.storage import wal
from etcdpy.storage.wal.recovery import read_metadata
lazy from etcdpy.config.logs.logger import Logger
lazy from etcdpy.config.settings import Config

# Files in the WAL directory. The marker holds a `Cause` as JSON, or nothing.
FENCED_NAME = "fenced"
RECORD_NAME = "recovery"


class Cause(NamedTuple):
    """Why a member is fenced.

    Attributes:
        gave_way_to: the cluster to which a recovered member has yielded. Empty for an old member.
        left_out: the number of its writes that the other cluster may lack. Only 0.8.0 has fenced with any.
        evidence: what the member has seen of the other cluster. Empty if an earlier release has fenced it.
    """

    gave_way_to: str = ""
    left_out: int = 0
    evidence: str = ""


def read_cause(files: wal.Files, wal_dir: Path) -> Cause:
    """Return the cause in a marker. It is empty if the disk was full, or if 0.7.0 has written it."""
    with suppress(FileNotFoundError, NotADirectoryError, ValueError, TypeError, KeyError):
        fields = json.loads(files.read(wal_dir / FENCED_NAME))
        return Cause(str(fields["gave_way_to"]), int(fields["left_out"]), str(fields.get("evidence", "")))
    return Cause()


class Fence:
    """The marker of one member."""

    def __init__(self, config: Config, files: wal.Files, wal_dir: Path) -> None:
        self._config = config
        self._files = files
        self._path = wal_dir / FENCED_NAME

    def check(self) -> None:
        """Raise BootstrapError if the member is fenced.

        `--force-new-cluster` is no exception. The flag may be left from an attempt before the recovery, and
        it would make this member a second cluster that dials no peer.
        """
        if FENCED_NAME in self._files.list_directory(self._path.parent):
            raise self._error(read_cause(self._files, self._path.parent))

    def mark(self, log: Logger, cause: Cause) -> BootstrapError:
        """Create the marker durably, and return the error with which the member must stop in any case."""
        try:
            wal.replace_file(self._files, self._path, b"")  # this needs no block of a full disk
        except OSError as error:
            log.warn("failed to mark this member as fenced; do not restart it", error=error)
        with suppress(OSError):
            wal.replace_file(self._files, self._path, json.dumps(cause._asdict()).encode())
        return self._error(cause)

    def _error(self, cause: Cause) -> BootstrapError:
        data_dir = self._config.data_dir
        wal_dir = self._path.parent
        if cause.gave_way_to:
            return BootstrapError(gave_way(data_dir, wal_dir, self._path, cause))
        cluster = "CLUSTER-ID"
        with suppress(OSError, wal.WalError, DecodeError):
            cluster = f"{Metadata.FromString(read_metadata(self._files, wal_dir)).ClusterID:x}"
        return BootstrapError(replaced_by_recovery(data_dir, wal_dir, self._path, cluster, cause))
