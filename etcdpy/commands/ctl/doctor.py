"""The command `doctor`, which diagnoses problems in a cluster and suggests remedies."""

from collections.abc import Sequence
from contextlib import closing
from functools import partial
from typing import Final

from etcdpy.commands.ctl.client import open_quiet_client
from etcdpy.commands.ctl.doctor_text import report_text
from etcdpy.commands.ctl.ineffective import warn_of_unused_proxy
from etcdpy.commands.ctl.printed_commands import ctl_command
from etcdpy.commands.ctl.printer import Output, write
from etcdpy.operations.doctor.gathering import gather
from etcdpy.operations.doctor.report import Severity, report_json
from etcdpy.operations.doctor.rules import judge
from etcdpy.operations.doctor.sources import Access
from etcdpy.operations.invocation.errors import EXIT_BAD_ARGUMENTS, CommandError, check_argument_count
lazy from etcdpy.operations.invocation.options import Options

# Minimum timeout for `--hash`, because computing a hash reads the whole database.
HASH_TIMEOUT_S_MIN: Final = 60.0


def doctor(arguments: Sequence[str], options: Options) -> None:
    """Examine the cluster and print the findings. The most severe finding determines the exit code."""
    check_argument_count(arguments, 0, "doctor command accepts no arguments; use --endpoints")
    with closing(open_quiet_client(options, authenticate=False)) as client:
        printer = client.printer
        settings = client.settings
    printer.require_format("simple", "table", "json")
    if client.command_timeout <= 0 or settings.dial_timeout <= 0:
        raise CommandError("doctor needs a positive --command-timeout and --dial-timeout", EXIT_BAD_ARGUMENTS)
    access = Access(settings, hash_timeout_s=client.command_timeout, hashes_only_if_cheap=True)
    if options.is_set("hash"):
        access = Access(settings, hash_timeout_s=max(client.command_timeout, HASH_TIMEOUT_S_MIN))
    report = judge(gather(access))
    # Suggested commands set their own `--endpoints`, to exclude stopped members and other clusters.
    program = partial(ctl_command, client.options)
    if printer.format == "json":
        printer.show(Output(json=lambda: report_json(report, program)))
    else:
        write(report_text(report, has_borders=printer.format == "table", program=program))
    if report.level is not Severity.HEALTHY:
        warn_of_unused_proxy(settings)
        raise CommandError("", int(report.level))
