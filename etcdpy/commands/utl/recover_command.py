"""The command `recover`: turns its flags into the request for one of its forms."""

import hashlib
import json
from collections.abc import Sequence
from pathlib import Path
from typing import NamedTuple

from etcdpy.commands.commandline.archive_flags import read_access, read_moment, read_timeline_id
from etcdpy.commands.utl.flag_values import read_bump
from etcdpy.commands.utl.output import check_text_or_json
from etcdpy.operations.recover import requests
from etcdpy.operations.recover.arguments import bad_argument, is_url
from etcdpy.operations.recover.forms import run
from etcdpy.operations.recover.recovery import errors_of
from etcdpy.state.cluster.urls import parse_initial_cluster
lazy from etcdpy.operations.invocation.options import Options


class Selection(NamedTuple):
    """The values that `recover` reads from its command line, and that `recover-cluster` works out itself."""

    sources: tuple[str, ...]
    chosen: str
    other_members: tuple[str, ...]
    is_in_place: bool
    requires_auth: bool
    sets_aside: bool = False


def recover(words: Sequence[str], options: Options) -> None:
    selection = Selection(
        sources=tuple(dict.fromkeys(words)),
        chosen=options.text("choose"),
        other_members=options.texts("other-member"),
        is_in_place=options.is_set("in-place"),
        requires_auth=options.is_set("require-auth"),
        sets_aside=options.is_set("set-aside"),
    )
    run_form(selection, options)


def run_form(selection: Selection, options: Options) -> None:
    """Check the flags, and run the form that they select. Raises CommandError."""
    check_text_or_json("recover", options.text("write-out"))
    _check_form(selection, options)
    _check_values(selection, options)
    caller = read_caller(options)
    member = requests.TargetMember(
        data_dir=options.text("data-dir"),
        wal_dir=options.text("wal-dir"),
        source_wal_dirs=options.texts("from-wal-dir"),
        lock_timeout_s=options.seconds("timeout"),
        allows_missing_log=options.is_set("allow-missing-log"),
        is_new_disk=options.is_set("new-disk"),
    )
    others = selection.other_members
    is_dry = options.is_set("dry-run")
    checks_peers = not options.is_set("skip-peer-check")
    if selection.sources:
        build = (member, caller, _read_sources(selection, options), _read_cluster(selection, options), is_dry)
        if selection.is_in_place:
            run(requests.Replace(*build, others, checks_peers, options.is_set("without-login")))
        else:
            run(requests.Build(*build))
    elif "go-back" in options.given:
        run(requests.GoBack(member, caller, options.text("go-back"), others, checks_peers, is_dry))
    elif is_dry:
        run(requests.Describe(member, caller))
    elif selection.sets_aside:
        run(requests.SetAside(member, caller))
    else:
        run(requests.Finish(member, caller))


def read_caller(options: Options) -> requests.Caller:
    words = [word for word in options.argv if word.partition("=")[0] != "--dry-run"]
    end = words.index("--") if "--" in words else len(words)
    target = [] if options.text("data-dir") else ["--data-dir=recovered.etcd"]
    return requests.Caller(
        is_json=options.text("write-out") == "json",
        digest=hashlib.sha256(json.dumps(options.argv).encode()).hexdigest(),
        rerun=(("etcdpyutl", *words[:end], *target), tuple(words[end:])),
        script=options.text("script"),
        resume_command=options.text("resume-command"),
    )


def _read_sources(selection: Selection, options: Options) -> requests.Sources:
    with errors_of("the archive"):
        moment = read_moment(options)
    return requests.Sources(
        names=selection.sources,
        chosen=selection.chosen,
        snapshot_path=options.text("snapshot") if "snapshot" in options.given else None,
        needs_digest=not options.is_set("skip-hash-check"),
        access=read_access(options),
        timeline_id=read_timeline_id(options),
        moment=moment,
    )


def _read_cluster(selection: Selection, options: Options) -> requests.NewCluster:
    return requests.NewCluster(
        name=options.text("name"),
        peer_urls=options.text("initial-advertise-peer-urls"),
        initial_cluster=options.text("initial-cluster"),
        token_prefix=options.text("initial-cluster-token"),
        bump=read_bump(options),
        min_revision=options.number("min-revision"),
        root_password_file=options.text("root-password-file"),
        requires_auth=selection.requires_auth,
    )


def _check_values(selection: Selection, options: Options) -> None:
    """Raise CommandError for a wrong value that can be detected without reading a source."""
    read_bump(options)
    names = selection.sources
    chosen = selection.chosen
    if (chosen or "choose" in options.given) and chosen not in names:
        raise bad_argument(f"--choose must be one of the sources: {', '.join(names)}")
    certain = chosen or (names[0] if len(names) == 1 else "")
    for flag in ("revision", "time", "index"):
        if flag in options.given and not is_url(certain):
            raise bad_argument(
                f"--{flag} gives up later writes. It needs an archive as the only source, or as --choose"
            )
    if options.text("initial-cluster") and len(parse_initial_cluster(options.text("initial-cluster"))) != 1:
        raise bad_argument("--initial-cluster must have one member: recover it, and then let the others join")


def _check_form(selection: Selection, options: Options) -> None:
    """Raise CommandError unless the sources and flags give one form of the command."""
    names = selection.sources
    sets_aside = selection.sets_aside
    is_in_place = selection.is_in_place
    is_dry = options.is_set("dry-run")
    has_others = bool(selection.other_members)
    has_data_dir = bool(options.text("data-dir"))
    if sets_aside and (names or is_dry or has_others or "go-back" in options.given):
        raise bad_argument("--set-aside takes no source, no --dry-run, no --other-member and no --go-back")
    if "go-back" in options.given:
        has_members = has_others if is_dry else is_in_place
        # A copy is found by the last part of its path, which `.` and `/` do not have.
        target = options.text("go-back") if is_dry else Path(options.text("go-back")).name
        if names or not has_members or not target:
            raise bad_argument(
                "--go-back needs a cluster id or a copy, and --in-place, but no source and no --dry-run"
            )
    elif has_others and not (is_in_place and names):
        raise bad_argument("--other-member needs --in-place, with sources or --go-back")
    if (is_in_place or sets_aside) and not has_data_dir:
        raise bad_argument(f"--{'in-place' if is_in_place else 'set-aside'} needs the member's --data-dir")
    needs_no_source = sets_aside or has_others or (is_in_place != is_dry and has_data_dir)
    if not (names or needs_no_source) or not all(names):
        raise bad_argument("recover requires sources: data directories, snapshots, or the URL of an archive")
    if not has_data_dir and not is_dry:
        raise bad_argument(
            "--data-dir must name the new directory. To only compare the sources, pass --dry-run"
        )
