"""The command `backup restore`, which creates a new member's data directory by point-in-time recovery.

All restored members start at the same Raft index, so Raft would not notice if their data differed. There are
two safeguards. First, every member's command must state the recovery target explicitly; otherwise the target
would depend on when the command reads the archive. Second, the ids are derived from the target, so members
that were restored to different states reject each other.
"""

import os
import re
from collections.abc import Iterable, Sequence
from pathlib import Path
from typing import Final

from etcdpy.commands.commandline.archive_flags import read_access, read_moment, read_timeline_id
from etcdpy.commands.utl.backup.result import write_result
from etcdpy.commands.utl.flag_values import read_member_flags
from etcdpy.foundation.systems.shells import SHELL
from etcdpy.operations.backup.catalog import Catalog, TimelineCatalog, time_text
from etcdpy.operations.backup.moments import Moment, choose_files
from etcdpy.operations.backup.replay import Replay, replayed
from etcdpy.operations.invocation.errors import EXIT_BAD_ARGUMENTS, CommandError
from etcdpy.operations.invocation.progress import Progress
from etcdpy.operations.offline.archives import certain_revision, open_catalog
from etcdpy.operations.offline.data_directory import create_data_directory
from etcdpy.operations.offline.database import REVISION_MAX
from etcdpy.operations.offline.new_member import data_of, write_new_member
from etcdpy.operations.offline.replay_outcome import backup_notes, describe_replay, safe_revision
from etcdpy.operations.offline.revision_bump import REVISION_MARGIN
from etcdpy.state.cluster.bootstrap import Cluster, new_cluster
from etcdpy.state.cluster.urls import parse_initial_cluster
lazy from etcdpy.operations.invocation.options import Options

EXPLICIT_FLAGS: Final = frozenset(("timeline", "revision", "bump-revision"))


def restore(arguments: Sequence[str], options: Options) -> None:
    """Restore one member's data directory.

    A multi-member cluster needs all `EXPLICIT_FLAGS`. If any is missing, just print each member's command.
    """
    url = arguments[0]
    moment = read_moment(options)
    is_alone = len(parse_initial_cluster(options.text("initial-cluster"))) <= 1
    if not is_alone and not EXPLICIT_FLAGS.issubset(options.given):
        _demand_explicit_flags(url, moment, options)
    _, layout = read_member_flags(options)
    with create_data_directory(layout) as staging:
        catalog = open_catalog(url, read_access(options))
        timeline = catalog.choose_timeline(read_timeline_id(options))
        if moment.index is None or moment.revision is not None:  # fail before a long replay
            chosen = certain_revision(choose_files(timeline, moment), "revision")
            _new_revision(catalog, options, chosen, [timeline])
        with replayed(timeline, moment, parent=staging.data_dir, progress=Progress) as replay:
            revision = _new_revision(catalog, options, replay.revision, [timeline])
            cluster = _new_cluster(options, replay, revision, is_alone=is_alone)
            # Other members of the restored cluster may already be running and writing a new timeline.
            own = [
                timeline_catalog
                for timeline_catalog in catalog.timelines
                if timeline_catalog.timeline.cluster_id == cluster.id
            ]
            _check_above(catalog, replay.revision, revision, set(catalog.timelines).difference(own))
            outcome = describe_replay(
                catalog, replay, [_repetition_warning(timeline_catalog) for timeline_catalog in own]
            )
            with data_of(replay.state.backend, backup_notes(replay)) as data:
                noted = data.with_source_note({timeline.id: timeline.highest_revision()})
                write_new_member(noted, staging, cluster, revision)
            bump = revision - replay.revision
            commands = (
                {} if is_alone else _commands(url, options, timeline, replay.revision, replay.index, bump)
            )
    fields = outcome.fields | {
        "data_dir": str(layout.data_dir),
        "cluster_id": f"{cluster.id:x}",
        "bump_revision": bump,
        "new_revision": revision,
        "commands": commands,
    }
    lines = [
        f"Restored {outcome.moment} to {layout.data_dir}",
        f"The new cluster has the id {cluster.id:x} and begins at revision {revision}, without history.",
        *outcome.remarks,
    ]
    if others := [f"  {command}" for name, command in commands.items() if name != cluster.local.name]:
        lines += ["The commands for the other members:", *others]
    write_result(options, fields, lines)


def _demand_explicit_flags(url: str, moment: Moment, options: Options) -> None:
    """Print an explicit restore command for each member, then raise CommandError."""
    catalog = open_catalog(url, read_access(options))
    timeline = catalog.choose_timeline(read_timeline_id(options))
    choice = choose_files(timeline, moment)
    if not choice.revision:
        raise CommandError("--index needs --revision in a cluster of several members", EXIT_BAD_ARGUMENTS)
    bump = _new_revision(catalog, options, choice.revision, catalog.timelines) - choice.revision
    index = moment.index if choice.mark is None else choice.mark.index
    commands = _commands(url, options, timeline, choice.revision, index, bump)
    fields = {"timeline": timeline.id, "revision": choice.revision, "index": index, "bump_revision": bump}
    time = "" if choice.mark is None else f", of {time_text(choice.mark.time_ns)}"
    # The printed commands name an exact revision, so they may never open the archive's unreadable files. Warn
    # about those here.
    warnings = [*map(str, timeline.problems.values()), *choice.time_warnings()]
    lines = [f"# revision {choice.revision} of timeline {timeline.id}{time}"]
    lines += [*(f"# Warning: {warning}" for warning in warnings), *commands.values()]
    write_result(options, fields | {"warnings": warnings, "commands": commands}, lines)
    raise CommandError(
        "nothing was restored: a cluster of several members needs --timeline, --revision and "
        "--bump-revision, because members could otherwise restore different states. "
        "Run each of the printed commands on the machine of its member, and mix none from another run",
        EXIT_BAD_ARGUMENTS,
    )


def _new_revision(catalog: Catalog, options: Options, restored: int, below: Iterable[TimelineCatalog]) -> int:
    """Return the new cluster's first revision, which must be higher than any revision in `below`."""
    is_given = "bump-revision" in options.given
    revision = restored + options.number("bump-revision") if is_given else safe_revision(catalog)
    if revision > REVISION_MAX // 2:
        raise CommandError(f"revision {revision} would leave too few revisions", EXIT_BAD_ARGUMENTS)
    _check_above(catalog, restored, revision, below)
    return revision


def _check_above(catalog: Catalog, restored: int, revision: int, below: Iterable[TimelineCatalog]) -> None:
    for timeline in below:
        if 0 < revision - timeline.highest_revision() < REVISION_MARGIN // 2:
            # Segments can overlap, so an earlier one may have a higher revision than the last. The default
            # bump exceeds that difference. A small one may not, so scan all segments.
            timeline.log.scan()
        if (highest := timeline.highest_revision()) >= revision:
            raise CommandError(
                f"--bump-revision={revision - restored} gives revision {revision}, but timeline "
                f"{timeline.id} has reached {highest}, so its clients would miss changes. "
                f"Use --bump-revision={safe_revision(catalog) - restored} for all members",
                EXIT_BAD_ARGUMENTS,
            )


def _new_cluster(options: Options, replay: Replay, revision: int, *, is_alone: bool) -> Cluster:
    """Build the new cluster from the flags. Clusters restored with different data get different ids."""
    own_part = os.urandom(8).hex() if is_alone else f"{replay.timeline.id}-{replay.index}-{revision}"
    token = f"{options.text('initial-cluster-token')}-{own_part}"
    return new_cluster(parse_initial_cluster(options.text("initial-cluster")), token, options.text("name"))


def _repetition_warning(timeline: TimelineCatalog) -> str:
    return (
        f"the cluster of this restore has already written timeline {timeline.id}. Start this member only if "
        "it has never run in that cluster; if that cluster is lost too, restore its timeline instead"
    )


def _commands(
    url: str, options: Options, timeline: TimelineCatalog, revision: int, index: int | None, bump: int
) -> dict[str, str]:
    """Return each member's restore command, keyed by member name."""
    shared = ["etcdpyutl", "backup", "restore", url, f"--timeline={timeline.id}", f"--revision={revision}"]
    shared += [f"--index={index}"] if index else []
    shared += [f"--bump-revision={bump}", *(f"--identity={file}" for file in options.texts("identity"))]
    cluster_flags = [name for name in ("initial-cluster", "initial-cluster-token") if name in options.given]
    shared += [f"--{name}={options.text(name)}" for name in cluster_flags]
    commands = {}
    for name, urls in parse_initial_cluster(options.text("initial-cluster")).items():
        own = [f"--name={name}", f"--initial-advertise-peer-urls={','.join(urls)}"]
        own.append(f"--data-dir={_path_for(name, options, 'data-dir') or f'{name}.etcd'}")
        if wal_dir := _path_for(name, options, "wal-dir"):
            own.append(f"--wal-dir={wal_dir}")
        commands[name] = SHELL.command(shared + own)
    return commands


def _path_for(member: str, options: Options, flag: str) -> str:
    """Adapt the path in `flag` for `member` by replacing the local member's name in the last component."""
    path = Path(options.text(flag))
    if not path.name or "name" not in options.given:
        return options.text(flag)
    local_name = rf"(?<![^\W_]){re.escape(options.text('name'))}(?![^\W_])"
    return str(path.parent / re.sub(local_name, lambda _: member, path.name, count=1))
