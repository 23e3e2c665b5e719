"""The commands `snapshot status` and `snapshot restore`."""

from collections.abc import Sequence
from contextlib import closing
from pathlib import Path

from etcdpy.commands.commandline.version import etcd_program_name
from etcdpy.commands.utl.flag_values import read_member_flags
from etcdpy.commands.utl.output import ResultValue, check_format, print_result
from etcdpy.operations.invocation.errors import EXIT_BAD_ARGUMENTS, CommandError, check_argument_count
from etcdpy.operations.offline.backup_file import open_backup
from etcdpy.operations.offline.data_directory import create_data_directory
from etcdpy.operations.offline.database import require_exists
from etcdpy.operations.offline.file_kind import damaged
from etcdpy.operations.offline.live_keys import LiveKeys
from etcdpy.operations.offline.lock import lock_database
from etcdpy.operations.offline.log_lines import log_info, log_warning
from etcdpy.operations.offline.new_cluster import write_member
from etcdpy.operations.offline.revision_bump import REVISION_MARGIN, default_bump
from etcdpy.proto.sizes import human_bytes
from etcdpy.state.mvcc import CorruptStore
from etcdpy.storage import bolt
lazy from etcdpy.operations.invocation.options import Options
lazy from etcdpy.state.cluster.bootstrap import Cluster


def status(arguments: Sequence[str], options: Options) -> None:
    """Verify a snapshot or a stopped member's database, and print its hash, revision and size."""
    check_argument_count(arguments, 1, "snapshot status requires exactly one argument")
    path = Path(arguments[0])
    require_exists(path)
    check_format(options.text("write-out"))
    with lock_database(path, options.seconds("timeout")):
        result = _read_status(path)
    print_result(
        (
            ResultValue("hash", f"{result.hash:x}", "Hash", "hash", result.hash),
            ResultValue("revision", str(result.revision), "Revision", "revision", result.revision),
            ResultValue("total keys", str(result.total_keys), "Keys", "totalKey", result.total_keys),
            ResultValue("total size", human_bytes(result.total_size), "Size", "totalSize", result.total_size),
            ResultValue("version", result.version, "Version", "version", result.version),
        ),
        options.text("write-out"),
    )


def _read_status(path: Path) -> bolt.Status:
    """Return a file's status. An etcdpy database has the same status as its snapshot, except for the size."""
    try:
        with open_backup(path, checks_digest=True) as contents, closing(LiveKeys()) as keys:
            return bolt.summarize(contents.buckets, contents.size_bytes, keys)
    except bolt.CorruptFile as error:
        raise CommandError(f"snapshot file integrity check failed. 1 errors found.\n{error}") from error


def restore(arguments: Sequence[str], options: Options) -> None:
    """Create the data directory of a new member from a snapshot or a copy of a member's database."""
    check_argument_count(arguments, 1, "snapshot restore requires exactly one argument")
    file = Path(arguments[0])
    if options.is_set("mark-compacted") != (options.number("bump-revision") > 0):
        raise CommandError("--mark-compacted required if --revision-bump > 0", EXIT_BAD_ARGUMENTS)
    cluster, layout = read_member_flags(options)
    bump = _choose_bump(options, cluster)
    needs_digest = not options.is_set("skip-hash-check")
    paths = {
        "path": file,
        "wal_dir": layout.wal_dir,
        "data_dir": layout.data_dir,
        "snap_dir": layout.snap_dir,
        "initial_memory_map_size": options.number("initial-memory-map-size"),
    }
    with create_data_directory(layout) as staging:
        log_info("restoring snapshot", **paths)
        try:
            with open_backup(
                file, needs_digest=needs_digest, needs_all_writes=True, directory=staging.data_dir
            ) as contents:
                write_member(contents, staging, cluster, bump)
        except (bolt.CorruptFile, CorruptStore) as error:
            raise damaged(str(file), str(error)) from error
        for member in cluster.members:
            log_info(
                "added member",
                cluster_id=f"{cluster.id:x}",
                local_member_id="0",
                added_peer_id=f"{member.id:x}",
                added_peer_peer_urls=list(member.peer_urls),
                added_peer_is_learner=member.is_learner,
            )
    log_info("restored snapshot", **paths)


def _choose_bump(options: Options, cluster: Cluster) -> int:
    """Return the bump of `--bump-revision`, or the default for a cluster of this size.

    Members that begin at different revisions serve different data. Each is restored by its own command,
    perhaps by etcdutl, which does not bump. So only the flag can bump a cluster of several members.
    """
    if "bump-revision" in options.given:
        return options.number("bump-revision")
    if len(cluster.members) == 1:
        return default_bump()
    danger = "running watchers would miss writes, because the revision goes back"
    remedy = (
        f"give every member the same --bump-revision=N --mark-compacted. N={REVISION_MARGIN} is enough, "
        "unless a restore since this snapshot has raised the revision: then add the highest one that a "
        "client has seen"
    )
    if not etcd_program_name():
        raise CommandError(
            f"a cluster of several members needs --bump-revision. Without it, {danger}. To prevent that, "
            f"{remedy}. --bump-revision=0 keeps the revision and the history, as etcdutl does",
            EXIT_BAD_ARGUMENTS,
        )
    log_warning(danger, remedy=remedy)
    return 0
