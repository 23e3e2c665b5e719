"""Checks the paths in a request against the disk, and completes the new member's settings from old data."""

import os
from collections.abc import Mapping, Sequence
from dataclasses import replace
from pathlib import Path

from etcdpy.foundation.paths import is_directory, is_file, is_present, list_directory
from etcdpy.foundation.systems.shells import SHELL
from etcdpy.operations.backup.location import parse_url
from etcdpy.operations.fencing.files import is_set_aside
from etcdpy.operations.invocation.errors import EXIT_BAD_ARGUMENTS, CommandError
from etcdpy.operations.offline.damage_check import is_bbolt
from etcdpy.operations.offline.data_directory import (
    MEMBER_DIRECTORY,
    VOLUME_NAMES,
    MemberLayout,
    has_member_data,
    resolve_layout,
)
from etcdpy.operations.offline.database import require_exists
from etcdpy.operations.offline.new_cluster import parse_cluster
from etcdpy.operations.recover.exchange import earlier_copies, find_own_data, is_empty_joiner
from etcdpy.operations.recover.replaced import Replaced, is_same_place
from etcdpy.operations.recover.requests import Replace
from etcdpy.operations.salvage.source import check_apart, check_source
from etcdpy.server.startup.unfinished_recovery import RESUME_NAME, unfinished_exchange
from etcdpy.state.cluster.urls import parse_initial_cluster
from etcdpy.storage import wal
lazy from etcdpy.operations.recover.directory import DirectorySource
lazy from etcdpy.operations.recover.requests import Build, TargetMember
lazy from etcdpy.server.startup.bootstrap import Layout
lazy from etcdpy.state.cluster.bootstrap import Cluster


def is_url(name: str) -> bool:
    return "://" in name


def find_directories(names: Sequence[str], request: Build) -> dict[str, Layout]:
    """Return the sources that are data directories, by name. Raises CommandError."""
    paths = [name for name in names if not is_url(name)]
    for name in paths:
        require_exists(request.sources.path_of(name))
    directories = [name for name in paths if is_directory(name)]
    wal_dirs = match_wal_dirs(directories, request.member.source_wal_dirs)
    return {name: _find_layout(name, wal_dirs.get(name, ""), request) for name in directories}


def find_other_members(names: Sequence[str], member: TargetMember) -> list[Layout]:
    """Return the members that are given as directories, except the one that the request is about."""
    paths = [name for name in names if not is_file(name)]
    for name in paths:
        require_exists(Path(name).absolute().parent)
    layouts = {Path(name).resolve(): resolve_layout(name, "") for name in paths}
    others = [layout for layout in layouts.values() if not is_same_place(layout, member.layout)]
    for layout in others:
        check_is_data_directory(layout, member.is_new_disk)
    return others


def check_is_data_directory(layout: Layout, is_new_disk: bool) -> None:
    """Raise CommandError for a probably mistyped path, which would leave the member's real data in use."""
    path = layout.data_dir
    if is_new_disk or is_set_aside(layout) or earlier_copies(layout):
        return
    names = {entry.name for entry in path.iterdir()} - set(VOLUME_NAMES) if is_directory(path) else None
    # An interrupted script may have left an empty volume with only `RESUME_NAME`, the file with the command
    # that resumes it. That still counts as a data directory.
    if names is None or (names and names.isdisjoint((MEMBER_DIRECTORY, RESUME_NAME))):
        problem = "does not exist" if names is None else "is not a member's data directory"
        raise bad_argument(
            f"{path} {problem}. Check the path. If the member has lost its data, add --new-disk"
        )


def without_empty(names: Sequence[str]) -> list[str]:
    """Return the names without the empty members that were set aside, for example by an interrupted run."""

    def is_empty(name: str) -> bool:
        layout = _member_at(Path(name))
        return not is_url(name) and is_set_aside(layout) and find_own_data(layout) is None

    kept = [name for name in names if not is_empty(name)]
    if names and not kept:
        raise CommandError(f"{' and '.join(names)}: there is no data to recover from")
    return kept


def check_target(target: Layout, names: Sequence[str], directories: Mapping[str, Layout]) -> None:
    """Raise CommandError if the new member would be written into a source."""
    for layout in directories.values():
        try:
            check_apart(target, (layout.data_dir, layout.snap_dir, layout.wal_dir), "recover")
        except CommandError as error:
            member = layout.snap_dir.parent
            example = f"{member} --data-dir={member.parent / 'recovered'}"
            raise CommandError(
                f"{error}. To replace its data, pass --data-dir={member.parent} --in-place. To build beside "
                f"it, write {example}"
            ) from error
    places = [parse_url(name) for name in names if is_url(name)]
    check_apart(target, [Path(place.path) for place in places if not place.is_remote], "recover")


def check_in_place_target(member: TargetMember) -> None:
    """Raise CommandError unless the data directory and the log's directory can be those of a member."""
    target = member.layout
    if reason := unfinished_exchange(target):
        raise CommandError(reason)
    if is_directory(target.data_dir / "snap") and not is_present(target.snap_dir):
        raise bad_argument(
            f"--data-dir must be the member's --data-dir, which is probably {target.data_dir.parent}"
        )
    usual_log = resolve_layout(str(target.data_dir), "").wal_dir
    if wal.exists(usual_log) and not wal.exists(target.wal_dir):
        raise bad_argument(
            f"the member's log is in {usual_log}, so leave out --wal-dir. If an earlier recovery has lacked "
            f"that flag, just move the files from there into {target.wal_dir}, and start the member"
        )
    if is_present(target.backend) and not wal.exists(target.wal_dir) and not member.allows_missing_log:
        raise CommandError(
            f"{target.wal_dir} holds no log. If the member has a --wal-dir, pass that flag here too. If the "
            "log is lost, pass --allow-missing-log"
        )


def read_cluster(
    request: Build, directories: Sequence[DirectorySource], replaced: Replaced | None
) -> Cluster:
    """Return the new cluster. Its member defaults to that of the replaced or the first directory."""
    settings = request.cluster
    name = settings.name
    urls = settings.peer_urls
    if settings.initial_cluster:
        ((listed_name, listed_urls),) = parse_initial_cluster(settings.initial_cluster).items()
        name = name or listed_name
        urls = urls or ",".join(listed_urls)
    if replaced is None:
        place = directories[0].facts.name if directories else ""
        own_ids = [directory.facts.member_id for directory in directories[:1]]
        records = [directory.own_record for directory in directories[:1] if directory.own_record]
    else:
        place = request.member.data_dir
        own_ids = [old.facts.member_id for old in replaced.all]
        records = [old.member for old in replaced.all if old.member is not None]
    known = [member for directory in directories for member in directory.members]
    records += [member for member in known if member.id in own_ids]
    named = [member for member in records + known if name and member.name == name]
    for member in named or records:
        name = name or member.name
        urls = urls or ",".join(member.peer_urls)
    if place and not (name and urls):
        raise bad_argument(f"{place} does not name its member: pass --name and --initial-advertise-peer-urls")
    name = name or "default"
    urls = urls or "http://localhost:2380"
    initial_cluster = settings.initial_cluster or ",".join(f"{name}={url}" for url in urls.split(","))
    return parse_cluster(name, urls, initial_cluster, f"{settings.token_prefix}-{os.urandom(8).hex()}")


def match_wal_dirs(directories: Sequence[str], values: Sequence[str]) -> dict[str, str]:
    """Parse SOURCE=PATH values into paths by source. The name of a source may itself contain `=`."""
    wal_dirs = {}
    for value in values:
        name = max(
            (directory_name for directory_name in directories if value.startswith(f"{directory_name}=")),
            key=len,
            default=None,
        )
        if name is None and len(directories) != 1:
            raise bad_argument(
                f"--from-wal-dir={value} must name one of the directories: --from-wal-dir=SOURCE=WAL-DIR"
            )
        wal_dirs[name or directories[0]] = value.removeprefix(f"{name}=") if name else value
    return wal_dirs


def _has_timeline(path: Path) -> bool:
    folders = (folder for folder in list_directory(path) if folder.name not in VOLUME_NAMES)
    return any(is_present(folder / "timeline.json") for folder in folders)


def _find_layout(name: str, wal_dir: str, request: Build) -> Layout:
    """Return where the files of a source are. For a member that was set aside, that is its kept copy."""
    target = request.member.layout
    path = Path(name)
    layout = resolve_layout(name, wal_dir)
    if not is_present(path / "member") and (is_directory(path / "snap") or is_directory(path / "wal")):
        layout = MemberLayout(path, Path(wal_dir) if wal_dir else path / "wal")
    if isinstance(request, Replace) and not wal_dir:
        layout = next(
            (own for own in (target, *earlier_copies(target)) if is_same_place(own, layout)), layout
        )
    member = _member_at(path)
    is_target = isinstance(request, Replace) and path.resolve() == target.data_dir.resolve()
    if (
        (is_set_aside(member) or is_target)
        and (not has_member_data(layout) or is_empty_joiner(replace(member, wal_dir=layout.wal_dir)))
        and not unfinished_exchange(member)
    ):
        layout = find_own_data(replace(member, wal_dir=layout.wal_dir)) or layout
    if not is_directory(layout.snap_dir) and _has_timeline(path):
        raise bad_argument(f"{name} is an archive, so name it by its URL: {path.absolute().as_uri()}")
    if is_bbolt(layout.backend):
        raise CommandError(
            f"{name} is a data directory of etcd. Convert it first: "
            f"etcdpyutl import --from={SHELL.quote(str(layout.snap_dir.parent.parent))} --data-dir=NEW"
        )
    is_empty = not (has_member_data(layout) or unfinished_exchange(layout))
    if is_empty and is_target:
        raise CommandError(f"{name} has no data. If its volume is mounted, leave it out of the sources")
    check_source(layout, request.member.allows_missing_log, has_separate_log=bool(wal_dir))
    return layout


def _member_at(path: Path) -> Layout:
    """Return the layout for a data directory, or for its `member`."""
    return resolve_layout(str(path.parent if path.name == MEMBER_DIRECTORY else path), "")


def bad_argument(text: str) -> CommandError:
    return CommandError(text, EXIT_BAD_ARGUMENTS)
