"""Validates the command lines of `kube`, and builds those that the output suggests."""

import posixpath
from collections.abc import Iterable, Sequence

from etcdpy.commands.ctl.changes.suggestions import cluster_command
from etcdpy.commands.ctl.from_snapshot import has_snapshot, snapshot_path
from etcdpy.commands.ctl.rollback.request import archive_problems, check_problems
from etcdpy.foundation.paths import is_file, is_present
from etcdpy.foundation.text_input import text_bytes
from etcdpy.operations.invocation.errors import EXIT_BAD_ARGUMENTS, CommandError
from etcdpy.tools.changes.revisions import Span
from etcdpy.tools.history.keys import Selection
from etcdpy.tools.kube.kinds import BUILT_IN, find_kinds
from etcdpy.tools.kube.layout import DEFAULT_PREFIX, Layout, Place
from etcdpy.tools.kube.objects import custom_kind
lazy from etcdpy.commands.ctl.client import CommandClient
lazy from etcdpy.operations.invocation.options import Options
lazy from etcdpy.tools.kube.live import Registry
lazy from etcdpy.tools.kube.objects import KubeObject


def parse_layout(options: Options) -> Layout:
    """Check the flags of both commands, and clean `--etcd-prefix` as the API server does."""
    check_problems(archive_problems(options, "since"))
    check_problems([("/" in options.text("namespace"), "--namespace cannot contain a slash")])
    has_snapshot(options)
    path = posixpath.normpath("/" + options.text("etcd-prefix").strip().lstrip("/"))
    return Layout(text_bytes(path.rstrip("/") + "/"))


def parse_object(arguments: Sequence[str], options: Options) -> tuple[str, str]:
    """Check the command line of `undelete`, and return the kind and the name. Raises CommandError."""
    words = "/".join(arguments).split("/")
    problems = (
        (
            len(words) != 2 or not all(words),
            "kube undelete needs one KIND/NAME, such as namespace/shop, or --revisions",
        ),
        (
            "deleted-at" in options.given and options.number("deleted-at") < 2,
            "--deleted-at must be 2 or higher",
        ),
    )
    check_problems(problems)
    return words[0], words[1]


def parse_revisions(arguments: Sequence[str], options: Options) -> Span:
    """Check the command line of `undelete --revisions`. Raises CommandError."""
    span = Span.parse(options.text("revisions").strip())
    is_piped = has_snapshot(options) and is_present(path := snapshot_path(options)) and not is_file(path)
    problems = (
        (bool(arguments), "--revisions takes no KIND/NAME; -n selects a namespace"),
        ("deleted-at" in options.given, "--revisions and --deleted-at cannot be set at the same time"),
        (is_piped, "--revisions reads the snapshot twice, so it needs a regular file"),
        (not (span.first and span.last), "--revisions must be FIRST-LAST, such as 17-20; see `kube deleted`"),
        (span.first > span.last, f"the span is reversed; write --revisions={span.last}-{span.first}"),
    )
    check_problems(problems)
    return span


def find_place(word: str, name: str, namespace: str, crds: Iterable[KubeObject]) -> Place:
    """Resolve a kind as kubectl does, which prefers built-in ones. Raises CommandError."""
    custom = (custom_kind(crd, namespace) for crd in crds)
    found = find_kinds(word, BUILT_IN.values()) or find_kinds(word, custom)
    if not found:
        raise CommandError(
            f'unknown kind "{word}": it is not built in, and no CRD defines it. '
            "If its CRD is gone, undelete crd/PLURAL.GROUP, which `kube deleted` lists",
            EXIT_BAD_ARGUMENTS,
        )
    kind = found[0]
    choices = " or ".join(f"{match.words[0]}.{match.group}" for match in found)
    problems = (
        (len(found) > 1, f'the kind "{word}" is ambiguous; write {choices}'),
        (kind.is_namespaced and not namespace, f"each {kind.name} is in a namespace; name it with -n"),
    )
    check_problems(problems)
    return Place(kind.resource, namespace if kind.is_namespaced else "", name)


def kube_command(registry: Registry[CommandClient], command: str, *words: str) -> str:
    """Return a shell command for the same cluster and prefix."""
    if (prefix := registry.layout.prefix) != DEFAULT_PREFIX:
        words = (*words, f"--etcd-prefix={prefix.decode(errors='surrogateescape')}")
    return cluster_command(registry.client.options, "kube", Selection(command.encode(), False), *words)
