"""The command `salvage`: turns its flags into a request."""

from collections.abc import Sequence

from etcdpy.commands.utl.flag_values import read_bump, read_member_flags
from etcdpy.commands.utl.output import check_text_or_json
from etcdpy.operations.invocation.errors import EXIT_BAD_ARGUMENTS, CommandError
from etcdpy.operations.offline.data_directory import resolve_layout
from etcdpy.operations.salvage.request import Salvage, run
lazy from etcdpy.operations.invocation.options import Options


def salvage(arguments: Sequence[str], options: Options) -> None:
    """Create a new single-member cluster from a damaged data directory, and print what is lost."""
    check_text_or_json("salvage", options.text("write-out"))
    if len(arguments) != 1 or not arguments[0]:
        raise CommandError("salvage requires exactly one argument, the data directory", EXIT_BAD_ARGUMENTS)
    cluster, target = read_member_flags(options)
    if not options.text("data-dir"):
        raise CommandError("--data-dir must name the new directory", EXIT_BAD_ARGUMENTS)
    if len(cluster.members) != 1:
        raise CommandError(
            "--initial-cluster must have one member: salvage it, and then let the others join",
            EXIT_BAD_ARGUMENTS,
        )
    request = Salvage(
        source=resolve_layout(arguments[0], options.text("from-wal-dir")),
        has_separate_log=bool(options.text("from-wal-dir")),
        allows_missing_log=options.is_set("allow-missing-log"),
        lock_timeout_s=options.seconds("timeout"),
        target=target,
        cluster=cluster,
        bump=read_bump(options),
        root_password_file=options.text("root-password-file"),
        is_json=options.text("write-out") == "json",
    )
    run(request)
