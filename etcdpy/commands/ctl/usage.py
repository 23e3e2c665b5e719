"""The command `usage`, which shows what takes up space in a member's database and how to free it."""

from __future__ import annotations

import os
from typing import TYPE_CHECKING, Final

from etcdpy.client import rpcs
from etcdpy.client.errors import Unimplemented
from etcdpy.client.etcdctl_settings import variable_name
from etcdpy.client.sync_async import iterate_sync
from etcdpy.commands.commandline.errors import EXIT_BAD_ARGUMENTS, CommandError, value_errors
from etcdpy.commands.commandline.parser import value_text
from etcdpy.commands.commandline.progress import Progress
from etcdpy.commands.ctl.client import command_errors, open_quiet_client
from etcdpy.commands.ctl.help_texts import NAME
from etcdpy.commands.ctl.printer import Output, write
from etcdpy.commands.ctl.usage_ranges import report_from_ranges
from etcdpy.commands.ctl.usage_text import report_text
from etcdpy.foundation.redaction import hide_in_setting
from etcdpy.foundation.text_input import text_bytes
from etcdpy.proto import rpc_pb2 as pb
from etcdpy.proto.usage_pb2 import UsageReport, UsageRequest, UsageResponse
from etcdpy.state.usage.json_report import report_json
from etcdpy.state.usage.sums import check_request

if TYPE_CHECKING:
    from collections.abc import Callable, Iterator, Sequence

    from etcdpy.commands.commandline.parser import Options
    from etcdpy.commands.ctl.client import CommandClient

# Defined here because the gRPC proxy forwards every RPC in `rpcs`. A forwarded scan would reveal keys outside
# the proxy's namespace.
SCAN: Final = rpcs.ServerStreamRpc("/etcdpy.Usage/Scan", UsageRequest, UsageResponse)
CLUSTER_FLAGS: Final = ("endpoints", "discovery-srv", "discovery-srv-name")
# Flags that are copied into suggested commands. Passwords and tokens are excluded.
CONNECTION_FLAGS: Final = (
    *CLUSTER_FLAGS,
    *("cacert", "cert", "key", "user", "dial-timeout"),
    *("insecure-transport", "insecure-discovery", "insecure-skip-tls-verify", "proxy-from-env"),
)


class ScanProgress(Progress):
    """Shows how many keys have been scanned so far. The total is not known in advance."""

    def _text(self) -> str:
        return f"{self._done:,} {self._label}" if self._done else ""


def usage(arguments: Sequence[str], options: Options) -> None:
    """Print the usage report for the first endpoint that responds."""
    request = _parse_request(arguments, options)
    client = open_quiet_client(options)
    client.printer.require_format("simple", "table", "json")
    # The scan has no timeout by default, so use a Status RPC to find a responsive endpoint first.
    client.call(rpcs.STATUS, pb.StatusRequest())
    endpoint = client.caller.current_endpoint.text
    with command_errors():
        report = _scan(client, endpoint, request)
    program = [NAME, *connection_flags(options)]
    if client.printer.format == "json":
        client.printer.show(Output(json=lambda: {"endpoint": endpoint, **report_json(report, program)}))
    else:
        is_table = client.printer.format == "table"
        if variables := cluster_variables(client.options):
            program = ["env", *(f"{name}={text}" for name, text in variables.items()), *program]
        write(report_text(report, endpoint, program, has_borders=is_table, is_hex=client.printer.hex))


def _parse_request(arguments: Sequence[str], options: Options) -> UsageRequest:
    if len(arguments) > 1:
        raise CommandError("usage command accepts one prefix at most", EXIT_BAD_ARGUMENTS)
    request = UsageRequest(
        prefix=text_bytes(arguments[0]) if arguments else b"",
        separator=text_bytes(options.text("separator")),
        depth=options.number("depth"),
        prefixes_max=options.number("prefixes"),
        keys_max=options.number("keys"),
    )
    with value_errors():
        check_request(request)
    return request


def _scan(client: CommandClient, endpoint: str, request: UsageRequest) -> UsageReport:
    """Return the report from the Usage service, falling back to range requests. Raises EtcdError."""
    with ScanProgress("keys scanned") as progress:
        try:
            return _receive_report(client, endpoint, request, progress.advance_to)
        except Unimplemented:
            return report_from_ranges(client, endpoint, request, progress.advance_to)


def _receive_report(
    client: CommandClient, endpoint: str, request: UsageRequest, show_progress: Callable[[int], None]
) -> UsageReport:
    timeout = client.chosen_timeout
    report = None
    for response in iterate_sync(client.caller.receive(SCAN, request, timeout=timeout, endpoint=endpoint)):
        if response.HasField("report"):
            report = response.report
        else:
            show_progress(response.scanned_keys)
    if report is None:
        raise CommandError("the scan ended without a report")
    return report


def connection_flags(options: Options) -> Iterator[str]:
    """Yield the connection flags of this command line, for use in a suggested command."""
    for name in CONNECTION_FLAGS:
        if name in options.given:
            text = flag_text(options, name)
            yield f"--{name}={text.partition(':')[0] if name == 'user' else text}"


def cluster_variables(options: Options) -> dict[str, str]:
    """Return the environment variables that have chosen the cluster. `options` must be those of a client.

    A suggested command repeats them as variables, because a flag conflicts with its variable.
    """
    names = (name for name in CLUSTER_FLAGS if variable_name(name) in os.environ)
    return {variable_name(name): flag_text(options, name) for name in names}


def flag_text(options: Options, name: str) -> str:
    """Return the value of a flag as it is typed, without the passwords in a list of URLs."""
    value = options.values[name]
    return value_text(tuple(map(hide_in_setting, value)) if isinstance(value, tuple) else value)
