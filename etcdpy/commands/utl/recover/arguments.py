"""Reads the sources and the new member of a recovery from the command line."""

from __future__ import annotations

import os
import shlex
from dataclasses import replace
from pathlib import Path
from typing import TYPE_CHECKING

from etcdpy.commands.commandline.errors import EXIT_BAD_ARGUMENTS, EXIT_BAD_FEATURE, CommandError
from etcdpy.commands.utl.data_directory import resolve_layout
from etcdpy.commands.utl.database import require_exists
from etcdpy.commands.utl.salvage.command import check_apart, check_bump, check_source
from etcdpy.commands.utl.snapshot import read_member_flags
from etcdpy.commands.utl.verify import is_bbolt
from etcdpy.operations.backup.location import parse_url
from etcdpy.server.startup.bootstrap import Layout
from etcdpy.state.cluster.urls import parse_initial_cluster

if TYPE_CHECKING:
    from collections.abc import Mapping, Sequence

    from etcdpy.commands.commandline.parser import Options
    from etcdpy.commands.utl.recover.directory import DirectorySource
    from etcdpy.state.cluster.bootstrap import Cluster


class _MemberLayout(Layout):
    """The paths if `data_dir` is the directory `member` itself, which may have been renamed."""

    @property
    def snap_dir(self) -> Path:
        return self.data_dir / "snap"

    @property
    def lock(self) -> Path:
        return self.data_dir / "lock"


def is_url(name: str) -> bool:
    return "://" in name


def check_flags(names: Sequence[str], options: Options) -> None:
    """Raise CommandError for a mistake that shows without reading a source."""
    if options.text("write-out") not in ("simple", "json"):
        raise CommandError("recover supports the output formats simple and json", EXIT_BAD_FEATURE)
    if not names or not all(names):
        raise _bad("recover requires sources: data directories, snapshots, or the URL of an archive")
    if not options.text("data-dir") and not options.is_set("dry-run"):
        raise _bad("--data-dir must name the new directory. To only compare the sources, pass --dry-run")
    check_bump(options)
    if "choose" in options.given and options.text("choose") not in names:
        raise _bad(f"--choose must be one of the sources: {', '.join(names)}")
    certain = options.text("choose") or (names[0] if len(names) == 1 else "")
    for flag in ("revision", "time", "index"):
        if flag in options.given and not is_url(certain):
            raise _bad(
                f"--{flag} gives up later writes. It needs an archive as the only source, or as --choose"
            )
    if options.text("initial-cluster") and len(parse_initial_cluster(options.text("initial-cluster"))) != 1:
        raise _bad("--initial-cluster must have one member: recover it, and then let the others join")


def find_directories(names: Sequence[str], options: Options) -> dict[str, Layout]:
    """Return the sources that are data directories, by name. Raises CommandError."""
    paths = [name for name in names if not is_url(name)]
    for name in paths:
        require_exists(Path(name))
    directories = [name for name in paths if Path(name).is_dir()]
    wal_dirs = _read_wal_dirs(directories, options)
    return {name: _find_layout(name, wal_dirs.get(name, ""), options) for name in directories}


def check_target(target: Layout, names: Sequence[str], directories: Mapping[str, Layout]) -> None:
    """Raise CommandError if the new member would be written into a source."""
    for name, layout in directories.items():
        try:
            check_apart(target, (layout.data_dir, layout.snap_dir, layout.wal_dir), "recover")
        except CommandError as error:
            member = layout.snap_dir.parent
            example = f"{member} --data-dir={member.parent / 'recovered'}"
            raise CommandError(f"{error}. To build on the volume of {name}, write {example}") from error
    places = [parse_url(name) for name in names if is_url(name)]
    check_apart(target, [Path(place.path) for place in places if not place.is_remote], "recover")


def read_cluster(options: Options, directories: Sequence[DirectorySource]) -> Cluster:
    """Return the new cluster. Its member defaults to that of the first directory, and its token is new."""
    name, urls = options.text("name"), options.text("initial-advertise-peer-urls")
    if options.text("initial-cluster"):
        ((listed_name, listed_urls),) = parse_initial_cluster(options.text("initial-cluster")).items()
        name, urls = name or listed_name, urls or ",".join(listed_urls)
    if directories:
        first = directories[0].facts
        known = [member for one in directories for member in one.members if member.name]
        named = [member for member in known if member.name == name]
        for member in named or [member for member in known if member.id == first.member_id]:
            name, urls = name or member.name, urls or ",".join(member.peer_urls)
        if not (name and urls):
            raise _bad(
                f"{first.name} does not name its member: pass --name and --initial-advertise-peer-urls"
            )
    name, urls = name or "default", urls or "http://localhost:2380"
    values = {
        "name": name,
        "initial-advertise-peer-urls": urls,
        "initial-cluster": options.text("initial-cluster")
        or ",".join(f"{name}={url}" for url in urls.split(",")),
        "initial-cluster-token": f"{options.text('initial-cluster-token')}-{os.urandom(8).hex()}",
    }
    return read_member_flags(replace(options, values={**options.values, **values}))[0]


def choice_commands(names: Sequence[str], options: Options) -> dict[str, str]:
    """Return the command that chooses each source. It keeps the others, so its revision exceeds theirs."""
    words = [word for word in options.argv if word.partition("=")[0] != "--dry-run"]
    end = words.index("--") if "--" in words else len(words)
    target = [] if options.text("data-dir") else ["--data-dir=recovered.etcd"]
    return {
        name: shlex.join(["etcdpyutl", *words[:end], *target, f"--choose={name}", *words[end:]])
        for name in names
    }


def _read_wal_dirs(directories: Sequence[str], options: Options) -> dict[str, str]:
    wal_dirs = {}
    for value in options.texts("from-wal-dir"):
        name = max((one for one in directories if value.startswith(f"{one}=")), key=len, default=None)
        if name is None and len(directories) != 1:
            raise _bad(
                f"--from-wal-dir={value} must name one of the directories: --from-wal-dir=SOURCE=WAL-DIR"
            )
        wal_dirs[name or directories[0]] = value.removeprefix(f"{name}=") if name else value
    return wal_dirs


def _find_layout(name: str, wal_dir: str, options: Options) -> Layout:
    path, layout = Path(name), resolve_layout(name, wal_dir)
    if not (path / "member").exists() and ((path / "snap").is_dir() or (path / "wal").is_dir()):
        layout = _MemberLayout(path, Path(wal_dir) if wal_dir else path / "wal")
    if not layout.snap_dir.is_dir() and any(path.glob("*/timeline.json")):
        raise _bad(f"{name} is an archive, so name it by its URL: {path.absolute().as_uri()}")
    if is_bbolt(layout.backend):
        raise CommandError(
            f"{name} is a data directory of etcd. Convert it first: "
            f"etcdpyutl import --from={shlex.quote(str(layout.snap_dir.parent.parent))} --data-dir=NEW"
        )
    check_source(layout, options, has_wal_flag=bool(wal_dir))
    return layout


def _bad(text: str) -> CommandError:
    return CommandError(text, EXIT_BAD_ARGUMENTS)
