"""The command `recover`: turns its flags into the request for one of its forms."""

import hashlib
import json
from collections.abc import Sequence
from pathlib import Path

from etcdpy.commands.commandline.archive_flags import read_access, read_moment, read_timeline_id
from etcdpy.commands.utl.flag_values import read_bump
from etcdpy.commands.utl.output import check_text_or_json
from etcdpy.operations.recover import requests
from etcdpy.operations.recover.arguments import bad_argument, is_url
from etcdpy.operations.recover.forms import run
from etcdpy.operations.recover.recovery import errors_of
from etcdpy.state.cluster.urls import parse_initial_cluster
lazy from etcdpy.operations.invocation.options import Options

BAD_GO_BACK = "--go-back needs a cluster id or a copy, and --in-place, but no source and no --dry-run"
NO_SOURCES = "recover requires sources: data directories, snapshots, or the URL of an archive"
NO_DATA_DIR = "--data-dir must name the new directory. To only compare the sources, pass --dry-run"


def recover(words: Sequence[str], options: Options) -> None:
    """Run the form that the sources and flags select. Raises CommandError."""
    names = tuple(dict.fromkeys(words))
    chosen = options.text("choose")
    others = options.texts("other-member")
    caller = read_caller(options)
    check_text_or_json("recover", options.text("write-out"))
    _check_form(names, options)
    check_values(names, chosen, options)
    if names:
        replaced = others if options.is_set("in-place") else None
        sources = read_sources(names, chosen, options)
        run(read_build(caller, sources, replaced, options, requires_auth=options.is_set("require-auth")))
    elif "go-back" in options.given:
        run(read_go_back(caller, others, options))
    elif options.is_set("dry-run"):
        run(requests.Describe(_read_target_member(options), caller))
    elif options.is_set("set-aside"):
        run(requests.SetAside(_read_target_member(options), caller))
    else:
        run(requests.Finish(_read_target_member(options), caller))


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


def read_sources(names: tuple[str, ...], chosen: str, options: Options) -> requests.Sources:
    with errors_of("the archive"):
        moment = read_moment(options)
    return requests.Sources(
        names,
        chosen,
        snapshot_path=options.text("snapshot") if "snapshot" in options.given else None,
        needs_digest=not options.is_set("skip-hash-check"),
        access=read_access(options),
        timeline_id=read_timeline_id(options),
        moment=moment,
    )


def read_build(
    caller: requests.Caller,
    sources: requests.Sources,
    other_members: tuple[str, ...] | None,
    options: Options,
    *,
    requires_auth: bool,
) -> requests.Build:
    """Return the request to build in place, or in a new directory if `other_members` is None."""
    cluster = requests.NewCluster(
        name=options.text("name"),
        peer_urls=options.text("initial-advertise-peer-urls"),
        initial_cluster=options.text("initial-cluster"),
        token_prefix=options.text("initial-cluster-token"),
        bump=read_bump(options),
        min_revision=options.number("min-revision"),
        root_password_file=options.text("root-password-file"),
        requires_auth=requires_auth,
    )
    shared = (_read_target_member(options), caller, sources, cluster, options.is_set("dry-run"))
    if other_members is None:
        return requests.Build(*shared)
    checks_peers = not options.is_set("skip-peer-check")
    return requests.Replace(*shared, other_members, checks_peers, options.is_set("without-login"))


def read_go_back(
    caller: requests.Caller, other_members: tuple[str, ...], options: Options
) -> requests.GoBack:
    if not options.is_set("dry-run"):
        if not Path(options.text("go-back")).name:  # a copy is found by the last part of its path
            raise bad_argument(BAD_GO_BACK)
    return requests.GoBack(
        _read_target_member(options),
        caller,
        target=options.text("go-back"),
        other_members=other_members,
        checks_peers=not options.is_set("skip-peer-check"),
        is_dry_run=options.is_set("dry-run"),
    )


def _read_target_member(options: Options) -> requests.TargetMember:
    return requests.TargetMember(
        data_dir=options.text("data-dir"),
        wal_dir=options.text("wal-dir"),
        source_wal_dirs=options.texts("from-wal-dir"),
        lock_timeout_s=options.seconds("timeout"),
        allows_missing_log=options.is_set("allow-missing-log"),
        is_new_disk=options.is_set("new-disk"),
    )


def check_values(names: Sequence[str], chosen: str, options: Options) -> None:
    """Raise CommandError for a wrong value that shows without reading a source, in any form."""
    read_bump(options)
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


def _check_form(names: Sequence[str], options: Options) -> None:
    """Raise CommandError unless the sources and flags give one form of the command."""
    sets_aside = options.is_set("set-aside")
    is_dry = options.is_set("dry-run")
    has_others = bool(options.texts("other-member"))
    if sets_aside and (names or is_dry or has_others or "go-back" in options.given):
        raise bad_argument("--set-aside takes no source, no --dry-run, no --other-member and no --go-back")
    if "go-back" in options.given:
        has_target = has_others if is_dry else options.is_set("in-place")
        if names or not has_target or not options.text("go-back"):
            raise bad_argument(BAD_GO_BACK)
    elif has_others and not (options.is_set("in-place") and names):
        raise bad_argument("--other-member needs --in-place, with sources or --go-back")
    for flag in ("in-place", "set-aside"):
        if options.is_set(flag) and not options.text("data-dir"):
            raise bad_argument(f"--{flag} needs the member's --data-dir")
    needs_no_source = (
        sets_aside or has_others or (options.is_set("in-place") != is_dry and options.text("data-dir"))
    )
    if not (names or needs_no_source) or not all(names):
        raise bad_argument(NO_SOURCES)
    if not options.text("data-dir") and not is_dry:
        raise bad_argument(NO_DATA_DIR)
