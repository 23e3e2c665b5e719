"""The command `salvage`: checks its arguments, and writes the salvaged state as a restore would."""

import shutil
import sys
import tempfile
from collections.abc import Sequence

from etcdpy.operations.invocation.errors import EXIT_BAD_ARGUMENTS, EXIT_BAD_FEATURE, CommandError
from etcdpy.operations.offline.data_directory import create_data_directory, resolve_layout
from etcdpy.operations.offline.lock import lock_for_reading
from etcdpy.operations.offline.new_cluster import read_member_flags
from etcdpy.operations.offline.new_member import write_new_member
from etcdpy.operations.offline.revision_bump import default_bump
from etcdpy.operations.salvage.source import (
    REPORT_MEMORY_BYTES,
    WRITERS,
    check_apart,
    check_bump,
    check_source,
    salvaged_data,
    write_report,
)
lazy from etcdpy.operations.invocation.options import Options
lazy from etcdpy.state.cluster.bootstrap import Cluster


def salvage(arguments: Sequence[str], options: Options) -> None:
    """Create a new single-member cluster from a damaged data directory, and print what is lost."""
    if options.text("write-out") not in WRITERS:
        raise CommandError("salvage supports the output formats simple and json", EXIT_BAD_FEATURE)
    if len(arguments) != 1 or not arguments[0]:
        raise CommandError("salvage requires exactly one argument, the data directory", EXIT_BAD_ARGUMENTS)
    source = resolve_layout(arguments[0], options.text("from-wal-dir"))
    cluster, target = read_member_flags(options)
    _check_flags(options, cluster)
    check_source(source, options, has_wal_flag=bool(options.text("from-wal-dir")))
    check_apart(target, (source.data_dir, source.snap_dir, source.wal_dir), "salvage")
    # The report is printed only when the directory is complete, and the scratch database is gone by then.
    with (
        tempfile.SpooledTemporaryFile(
            REPORT_MEMORY_BYTES, "w+", encoding="utf-8", dir=str(target.data_dir)
        ) as output,
        lock_for_reading(source, options.seconds("timeout")),
    ):
        with (
            create_data_directory(target, [source]) as staging,
            salvaged_data(source, staging.data_dir, options) as (salvaged, data),
        ):
            revision = salvaged.highest_revision + (options.number("bump-revision") or default_bump())
            # The changes of listed keys have taken revisions, which can be more than a small bump.
            revision = max(revision, salvaged.state.store.revision + 1)
            write_new_member(data.with_source_note({}), staging, cluster, revision)
            write_report(salvaged, options, output, revision)
            output.seek(0)
        shutil.copyfileobj(output, sys.stdout)


def _check_flags(options: Options, cluster: Cluster) -> None:
    if not options.text("data-dir"):
        raise CommandError("--data-dir must name the new directory", EXIT_BAD_ARGUMENTS)
    if len(cluster.members) != 1:
        raise CommandError(
            "--initial-cluster must have one member: salvage it, and then let the others join",
            EXIT_BAD_ARGUMENTS,
        )
    check_bump(options)
