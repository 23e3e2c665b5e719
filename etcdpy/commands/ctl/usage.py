"""The command `usage`, which shows what takes up space in a member's database and how to free it."""

from collections.abc import Callable, Sequence
from contextlib import closing, suppress
from dataclasses import replace
from functools import partial
from typing import Final

from etcdpy.client import rpcs
from etcdpy.client.errors import PermissionDenied, Unimplemented
from etcdpy.client.sync_async import iterate_sync
from etcdpy.commands.ctl.client import CommandClient, command_errors, open_quiet_client
from etcdpy.commands.ctl.endpoint import find_silence
from etcdpy.commands.ctl.printed_commands import ctl_command
from etcdpy.commands.ctl.printer import Output, write
from etcdpy.commands.ctl.usage_ranges import report_from_ranges
from etcdpy.commands.ctl.usage_text import report_text
from etcdpy.foundation.escaping import printable
from etcdpy.foundation.text_input import text_bytes
from etcdpy.operations.invocation.errors import EXIT_BAD_ARGUMENTS, CommandError, value_errors
from etcdpy.operations.invocation.progress import Progress
from etcdpy.proto import rpc_pb2 as pb
from etcdpy.proto.usage_pb2 import UsageReport, UsageRequest, UsageResponse
from etcdpy.state.usage.json_report import report_json
from etcdpy.state.usage.sums import check_request
lazy from etcdpy.operations.invocation.options import Options

# Defined here because the gRPC proxy forwards every RPC in `rpcs`. A forwarded scan would reveal keys outside
# the proxy's namespace.
SCAN: Final = rpcs.ServerStreamRpc("/etcdpy.Usage/Scan", UsageRequest, UsageResponse)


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
    with command_errors():
        with suppress(PermissionDenied):  # some releases of etcd restrict Status to root
            client.try_call(rpcs.STATUS, pb.StatusRequest())
        endpoint = client.caller.current_endpoint.text
        try:
            report = _scan(client, endpoint, request)
        except PermissionDenied:
            raise CommandError("permission denied: name a prefix that this user may read") from None
    program = partial(_advised_command, client, report.database.member_id)
    if client.printer.format == "json":
        client.printer.show(Output(json=lambda: {"endpoint": endpoint, **report_json(report, program)}))
    else:
        is_table = client.printer.format == "table"
        write(report_text(report, endpoint, program, has_borders=is_table, is_hex=client.printer.hex))


def _advised_command(client: CommandClient, member_id: int, *words: str) -> str:
    """Return a command line. It keeps to the given endpoints if the advertised URLs do not work from here."""
    if "--cluster" in words and not _is_at_advertised_url(client, member_id):
        words = tuple(word for word in words if word != "--cluster")
    return ctl_command(client.options, *words)


def _is_at_advertised_url(client: CommandClient, member_id: int) -> bool:
    """Behind Docker's published ports or a port forwarding, a member advertises an internal name."""
    members = client.call(rpcs.MEMBER_LIST, pb.MemberListRequest()).members
    urls = [url for member in members if member_id == member.ID for url in member.clientURLs]
    # An advertised URL may be less protected than the given endpoints, so it gets no login.
    settings = replace(client.settings, user=None, password=None, token=None)
    with closing(CommandClient(client.options, settings, client.printer)) as anonymous:
        return not any(find_silence(anonymous, printable(url)) for url in urls)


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
