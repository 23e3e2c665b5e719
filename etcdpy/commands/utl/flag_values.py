"""Reads the flags that several commands of `etcdpyutl` share."""

from etcdpy.operations.invocation.errors import EXIT_BAD_ARGUMENTS, CommandError
from etcdpy.operations.offline.data_directory import resolve_layout
from etcdpy.operations.offline.database import REVISION_MAX
from etcdpy.operations.offline.new_cluster import parse_cluster
lazy from etcdpy.operations.invocation.options import Options
lazy from etcdpy.server.startup.bootstrap import Layout
lazy from etcdpy.state.cluster.bootstrap import Cluster


def read_member_flags(options: Options) -> tuple[Cluster, Layout]:
    """Return the new cluster and the member's directories, as specified by the restore flags."""
    name = options.text("name")
    cluster = parse_cluster(
        name,
        options.text("initial-advertise-peer-urls"),
        options.text("initial-cluster"),
        options.text("initial-cluster-token"),
    )
    return cluster, resolve_layout(options.text("data-dir") or f"{name}.etcd", options.text("wal-dir"))


def read_bump(options: Options) -> int | None:
    """Return `--bump-revision` of `recover` and `salvage`, which refuse 0, or None if it is not given."""
    if "bump-revision" not in options.given:
        return None
    if not 0 < options.number("bump-revision") <= REVISION_MAX // 4:
        raise CommandError(f"--bump-revision must be between 1 and {REVISION_MAX // 4}", EXIT_BAD_ARGUMENTS)
    return options.number("bump-revision")
