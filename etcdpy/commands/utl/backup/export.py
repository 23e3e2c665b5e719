"""The command `backup export`, which writes a point-in-time snapshot that `etcdutl` can restore."""

import errno
import os
from collections.abc import Sequence
from pathlib import Path

from etcdpy.api.v2.extension import store_of
from etcdpy.commands.commandline.archive_flags import read_access, read_moment, read_timeline_id
from etcdpy.commands.utl.backup.result import write_result
from etcdpy.foundation.fsync import sync_file, sync_name
from etcdpy.foundation.paths import is_taken
from etcdpy.foundation.private_files import open_private
from etcdpy.foundation.systems.files import UNSUPPORTED
from etcdpy.foundation.systems.shells import SHELL
from etcdpy.operations.backup.moments import choose_files
from etcdpy.operations.backup.replay import Replay, replayed
from etcdpy.operations.invocation.errors import CommandError
from etcdpy.operations.invocation.progress import Progress, file_progress
from etcdpy.operations.offline.archives import certain_revision, open_catalog
from etcdpy.operations.offline.replay_outcome import bump_to, contents_of, describe_replay, safe_revision
from etcdpy.storage import bolt
lazy from etcdpy.operations.invocation.options import Options


def export(arguments: Sequence[str], options: Options) -> None:
    """Write the snapshot file atomically. Never overwrite an existing file."""
    target = Path(arguments[1])
    moment = read_moment(options)
    _require_absent(target)
    catalog = open_catalog(arguments[0], read_access(options))
    timeline = catalog.choose_timeline(read_timeline_id(options))
    if moment.time_ns is not None:
        certain_revision(choose_files(timeline, moment), "revision")
    with replayed(timeline, moment, parent=target.parent, progress=Progress) as replay:
        has_v2 = any(directory.children for directory in store_of(replay.state).directories)
        left_out = ["a snapshot cannot hold the keys of the v2 API; `backup restore` keeps them"]
        outcome = describe_replay(catalog, replay, left_out if has_v2 else [])
        revision = safe_revision(catalog)
        bump = bump_to(replay, revision)
        # Use a new cluster token. With the old token, the restored cluster would get the old cluster's id.
        token = f"{timeline.id}-{replay.index}-{revision}"
        _publish(_write_snapshot(replay, target), target)
    path = os.path.join(".", target) if str(target)[0] == "-" else str(target)
    flags = (f"--bump-revision={bump}", "--mark-compacted", f"--initial-cluster-token={token}")
    command = SHELL.command(["etcdutl", "snapshot", "restore", path, *flags])
    fields = outcome.fields | {"file": str(target), "bump_revision": bump, "command": command}
    advice = "Restore it on each member with this command, adding the member's --data-dir and cluster flags:"
    write_result(
        options, fields, [f"Exported {outcome.moment} to {target}", *outcome.remarks, advice, f"  {command}"]
    )


def _require_absent(target: Path) -> None:
    if is_taken(target):
        raise CommandError(f"{target} exists; nothing is exported over it")


def _write_snapshot(replay: Replay, target: Path) -> Path:
    path = replay.directory / "snapshot.db"
    try:
        with (
            contents_of(replay) as contents,
            file_progress("Writing the snapshot", path),
            open(path, "xb", opener=open_private) as file,
        ):
            bolt.write_snapshot(file, contents.buckets)
            file.flush()
            sync_file(file.fileno())
    except OSError as error:
        raise CommandError(f"write {target}: {(error.strerror or str(error)).lower()}") from error
    return path


def _publish(written: Path, target: Path) -> None:
    """Publish the file as `target`. Use a hard link, because a rename would overwrite an existing file."""
    try:
        os.link(written, target)
    except OSError as error:
        _require_absent(target)
        # These errors mean that hard links are unsupported.
        if error.errno not in (errno.EPERM, *UNSUPPORTED):
            raise
        written.rename(target)
    sync_name(target)
