"""The request of `etcdpyutl salvage`, and its steps. It writes the salvaged state as a restore would."""

import shutil
import sys
from dataclasses import dataclass

from etcdpy.operations.offline.data_directory import create_data_directory
from etcdpy.operations.offline.lock import lock_for_reading
from etcdpy.operations.offline.new_member import write_new_member
from etcdpy.operations.offline.revision_bump import default_bump
from etcdpy.operations.salvage.source import (
    check_apart,
    check_source,
    salvaged_data,
    spooled_report,
    write_report,
)
lazy from etcdpy.server.startup.bootstrap import Layout
lazy from etcdpy.state.cluster.bootstrap import Cluster


@dataclass(frozen=True, slots=True)
class Salvage:
    """Build a member of a new cluster from what is intact in a damaged data directory.

    Attributes:
        has_separate_log: whether the operator has named the source's log directory.
        bump: what to add to the highest known revision, or None for the default.
        root_password_file: a file with a new password for root, or empty.
    """

    source: Layout
    has_separate_log: bool
    allows_missing_log: bool
    lock_timeout_s: float
    target: Layout
    cluster: Cluster
    bump: int | None
    root_password_file: str
    is_json: bool


def run(request: Salvage) -> None:
    """Build the member, and print what is lost. Raises CommandError."""
    source = request.source
    target = request.target
    check_source(source, request.allows_missing_log, has_separate_log=request.has_separate_log)
    check_apart(target, (source.data_dir, source.snap_dir, source.wal_dir), "salvage")
    # The report is printed only when the directory is complete, and the scratch database is gone by then.
    with spooled_report(target.data_dir) as output, lock_for_reading(source, request.lock_timeout_s):
        with (
            create_data_directory(target, [source]) as staging,
            salvaged_data(source, staging.data_dir, request.root_password_file, request.bump) as result,
        ):
            salvaged, data = result
            revision = salvaged.highest_revision + (request.bump or default_bump())
            # A salvage writes its corrections as new revisions. There can be more of them than a small bump
            # adds, and the new revision must be above them too.
            revision = max(revision, salvaged.state.store.revision + 1)
            write_new_member(data.with_source_note({}), staging, request.cluster, revision)
            write_report(salvaged, target.data_dir, output, revision, is_json=request.is_json)
            output.seek(0)
        shutil.copyfileobj(output, sys.stdout)
