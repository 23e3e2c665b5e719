"""The command `recover`: checks its flags, and runs the form that they select."""

from collections.abc import Sequence

from etcdpy.operations.invocation.errors import EXIT_BAD_FEATURE, CommandError
from etcdpy.operations.offline.data_directory import resolve_layout
from etcdpy.operations.recover.arguments import bad_argument, is_url, without_empty
from etcdpy.operations.recover.forms import build_elsewhere, change_in_place, preview
from etcdpy.operations.recover.report import RecoveryReport
from etcdpy.operations.salvage.source import check_bump
from etcdpy.state.cluster.urls import parse_initial_cluster
lazy from etcdpy.operations.invocation.options import Options


def recover(words: Sequence[str], options: Options) -> None:
    """Build a single member from the source that has the writes of all others. Raises CommandError."""
    names = list(dict.fromkeys(words))
    _check_flags(names, options)
    layout = resolve_layout(options.text("data-dir"), options.text("wal-dir"))
    report = RecoveryReport(
        is_json=options.text("write-out") == "json",
        has_script=bool(options.text("resume-command")),
        script=options.text("script"),
    )
    if options.is_set("dry-run"):
        preview(names, layout, options, report, options.is_set("without-login"))
    elif options.is_set("set-aside") or options.is_set("in-place"):
        change_in_place(names, layout, options, report, options.is_set("without-login"))
    else:
        build_elsewhere(without_empty(names), layout, options, report)


def _check_flags(names: Sequence[str], options: Options) -> None:
    """Raise CommandError for a mistake that shows without reading a source."""
    if options.text("write-out") not in ("simple", "json"):
        raise CommandError("recover supports the output formats simple and json", EXIT_BAD_FEATURE)
    _check_form(names, options)
    check_bump(options)
    if "choose" in options.given and options.text("choose") not in names:
        raise bad_argument(f"--choose must be one of the sources: {', '.join(names)}")
    certain = options.text("choose") or (names[0] if len(names) == 1 else "")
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
            raise bad_argument(
                "--go-back needs a cluster id or a copy, and --in-place, but no source and no --dry-run"
            )
    elif has_others and not (options.is_set("in-place") and names):
        raise bad_argument("--other-member needs --in-place, with sources or --go-back")
    for flag in ("in-place", "set-aside"):
        if options.is_set(flag) and not options.text("data-dir"):
            raise bad_argument(f"--{flag} needs the member's --data-dir")
    needs_no_source = (
        sets_aside or has_others or (options.is_set("in-place") != is_dry and options.text("data-dir"))
    )
    if not (names or needs_no_source) or not all(names):
        raise bad_argument("recover requires sources: data directories, snapshots, or the URL of an archive")
    if not options.text("data-dir") and not is_dry:
        raise bad_argument(
            "--data-dir must name the new directory. To only compare the sources, pass --dry-run"
        )
