"""Keeps a member fenced across restarts. `operations.fencing` decides about that.

Without a marker, the old members would form a quorum if they restart while the new cluster is unreachable.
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

# Files in the WAL directory. The first is the marker, which holds a `FenceCause` as JSON or is empty.
# `operations.fencing.files` reads and writes the other two.
FENCED_NAME = "fenced"
RECORD_NAME = "recovery"
EXEMPTIONS_NAME = "exemptions"


class FenceCause(NamedTuple):
    """Why a member is fenced.

    Attributes:
        gave_way_to: the cluster to which a recovered member has yielded. Empty for an old member.
        left_out: at most how many of its writes the recovery has not read. None if that is unknown.
        evidence: what the member has seen of the other cluster. Empty if an earlier release has fenced it.
        by: the ids of the clusters that have fenced an old member. Empty before 0.11.0.
    """

    gave_way_to: str = ""
    left_out: int | None = 0
    evidence: str = ""
    by: tuple[int, ...] = ()


def read_cause(files: wal.Files, wal_dir: Path) -> FenceCause:
    """Return the cause in a marker. It is empty if the disk was full, or if 0.7.0 has written it."""
    with suppress(FileNotFoundError, NotADirectoryError, ValueError, TypeError, KeyError):
        fields = json.loads(files.read(wal_dir / FENCED_NAME))
        by = tuple(map(int, fields.get("by", ())))
        left_out = None if fields["left_out"] is None else int(fields["left_out"])
        return FenceCause(str(fields["gave_way_to"]), left_out, str(fields.get("evidence", "")), by)
    return FenceCause()


class Fence:
    """The marker of one member."""

    def __init__(self, config: Config, files: wal.Files, wal_dir: Path) -> None:
        self._config = config
        self._files = files
        self._path = wal_dir / FENCED_NAME

    def read(self) -> FenceCause | None:
        """Return why the member is fenced, or None if it is not."""
        is_fenced = FENCED_NAME in self._files.list_directory(self._path.parent)
        return read_cause(self._files, self._path.parent) if is_fenced else None

    def check(self) -> None:
        """Raise BootstrapError if a fenced member must not even run.

        A recovered member has no peer that could end its fence. `--force-new-cluster` may be left from an
        attempt before the recovery, and it would remove the peers of an old member.
        """
        cause = self.read()
        if cause is not None and (cause.gave_way_to or self._config.force_new_cluster):
            raise self.explain(cause)

    def remove(self) -> None:
        wal.remove_file(self._files, self._path)

    def mark(self, log: Logger, cause: FenceCause) -> BootstrapError:
        """Create the marker durably, and return the error that explains the fence."""
        try:
            # The disk may be full. An empty file needs no data block, so create the marker empty first.
            wal.replace_file(self._files, self._path, b"")
        except OSError as error:
            log.warn("failed to mark this member as fenced; do not restart it", error=error)
        with suppress(OSError):
            wal.replace_file(self._files, self._path, json.dumps(cause._asdict()).encode())
        return self.explain(cause)

    def explain(self, cause: FenceCause) -> BootstrapError:
        data_dir = self._config.data_dir
        wal_dir = self._path.parent
        if cause.gave_way_to:
            return BootstrapError(gave_way(data_dir, wal_dir, self._path, cause))
        cluster = "CLUSTER-ID"
        with suppress(OSError, wal.WalError, DecodeError):
            cluster = f"{Metadata.FromString(read_metadata(self._files, wal_dir)).ClusterID:x}"
        return BootstrapError(replaced_by_recovery(data_dir, wal_dir, self._path, cluster, cause))
