"""The command `top`, which shows who uses the cluster now.

Each report is one Count RPC to every member. Members are reached as by doctor: at the given endpoints, and at
the URLs that they advertise if those protect the token as well.
"""

import json
import shutil
import sys
import textwrap
import threading
import time
from collections.abc import Mapping, Sequence
from concurrent.futures import as_completed
from contextlib import suppress
from functools import partial
from typing import Any, Final

from etcdpy.client import rpcs
from etcdpy.client.errors import TEXT_PERMISSION_DENIED, TEXT_USER_EMPTY, EtcdError, Unimplemented
from etcdpy.client.settings import BadEndpoint, Endpoint
from etcdpy.commands.commandline.table import columns_text, table_text
from etcdpy.commands.ctl.client import CommandClient, go_error_text, open_quiet_client
from etcdpy.commands.ctl.printer import write
from etcdpy.foundation import threads
from etcdpy.foundation.redaction import hide_in_setting
from etcdpy.foundation.systems.terminal import clear_screen_text
from etcdpy.foundation.text_input import text_bytes
from etcdpy.operations.doctor.urls import WITHHELD, full_url, is_local, may_receive_token
from etcdpy.operations.invocation.errors import (
    EXIT_BAD_ARGUMENTS,
    CommandError,
    check_argument_count,
    value_errors,
)
from etcdpy.operations.top_report import CANNOT_COUNT, MemberCount, format_report, report_json
from etcdpy.proto import rpc_pb2 as pb
from etcdpy.proto.load import REPORTED_ROWS_MAX, TOP, check_request
from etcdpy.proto.top_pb2 import TopRequest, TopResponse
lazy from etcdpy.operations.invocation.options import Options

# It is not in `rpcs`, whose RPCs the gRPC proxy forwards regardless of its namespace.
COUNT: Final = rpcs.UnaryRpc(TOP, TopRequest, TopResponse)
NEEDS_ROOT: Final = "top needs a user with the role root"


def top(arguments: Sequence[str], options: Options) -> None:
    """Print one report, or on a terminal one after the other."""
    check_argument_count(arguments, 0, "top command accepts no arguments")
    request = TopRequest(
        duration_ms=round(1000 * options.seconds("duration")),
        depth=options.number("depth"),
        separator=text_bytes(options.text("separator")),
    )
    with value_errors():
        check_request(request)
    rows_max = options.number("rows")
    if not 1 <= rows_max <= REPORTED_ROWS_MAX:
        raise CommandError(f"the number of rows must be from 1 to {REPORTED_ROWS_MAX}", EXIT_BAD_ARGUMENTS)
    client = open_quiet_client(options)
    printer = client.printer
    printer.require_format("simple", "table", "json")
    members = _list_members(client)
    report = report_json(_Round(client, request, members).run(), rows_max)
    shown = format_report(report)
    if not shown["tables"]:
        raise CommandError("\n  ".join(["no member has counted", *shown["notes"]]))
    if printer.format == "json":
        write(json.dumps(report, separators=(",", ":")) + "\n")
    elif printer.format == "table" or "duration" in options.given or not sys.stdout.isatty():
        write(report_text(shown, rows_max, has_borders=printer.format == "table"))
    else:
        while True:  # until Ctrl-C
            write(screen_text(shown, rows_max, *shutil.get_terminal_size()))
            if not shown["tables"]:  # refusals come at once, so this loop would flood the members
                time.sleep(options.seconds("duration"))
            with suppress(CommandError):  # the known members may still count
                members = _list_members(client)
            shown = format_report(report_json(_Round(client, request, members).run(), rows_max))


def report_text(shown: Mapping[str, Any], rows_max: int, *, has_borders: bool = False) -> str:
    """Return the result of `format_report` as text. The table of members is never shortened."""
    # The columns are narrow, to leave room for the names on a terminal.
    table = table_text if has_borders else partial(columns_text, number_width=6)
    parts = [f"{note}\n" for note in shown["notes"]]
    for title, rows in shown["tables"].items():
        lines = [[*row["cells"], row["name"]] for row in rows[: None if title == "Members" else rows_max]]
        parts.append(table([*shown["headings"], title], lines))
    return "\n".join(parts)


def screen_text(shown: Mapping[str, Any], rows_max: int, width: int, height: int) -> str:
    """Return what replaces the content of a terminal. The tables have as many rows as fit."""
    # A long line is broken, because its end has the name. The rest is indented, so that it is no row itself.
    wrapper = textwrap.TextWrapper(max(width, 4), subsequent_indent=width // 4 * " ", break_on_hyphens=False)
    text = ""
    for count in range(min(rows_max, height), 0, -1):
        text = "".join(f"{wrapper.fill(line)}\n" for line in report_text(shown, count).splitlines())
        if text.count("\n") < height:
            break
    return clear_screen_text() + text


def _list_members(client: CommandClient) -> Sequence[pb.Member]:
    """Return the members, which needs no quorum. Raises CommandError."""
    members = client.call(rpcs.MEMBER_LIST, pb.MemberListRequest()).members
    return sorted(members, key=lambda member: (len(member.name), member.name))


class _Round:
    """The counts for one report. All URLs are tried at once, and the first of a member that works is used."""

    def __init__(self, client: CommandClient, request: TopRequest, members: Sequence[pb.Member]) -> None:
        self._client = client
        self._request = request
        self._members = members
        self._given = {self._full_url(endpoint): endpoint for endpoint in client.settings.endpoints}
        self._turns = {member.ID: threading.Lock() for member in members}
        self._results: dict[int, TopResponse | str] = {}  # by member; a text is why it has refused
        self._problems: dict[str, str] = {}  # by full URL

    def run(self) -> list[MemberCount]:
        advertised = {self._full_url(url): url for member in self._members for url in member.clientURLs}
        endpoints = {url: text for url, text in advertised.items() if self._is_safe(url)} | self._given
        futures = [threads.start(self._count_at, url, endpoint) for url, endpoint in endpoints.items()]
        for future in as_completed(futures):
            future.result()
            if all(isinstance(self._results.get(member.ID), TopResponse) for member in self._members):
                break  # the remaining URLs may be unreachable from here, and take until their timeout
        return [MemberCount(member.ID, member.name, self._result_of(member)) for member in self._members]

    def _full_url(self, endpoint: str) -> str:
        """Return an endpoint with its scheme and port, or "" if it is invalid."""
        try:
            return full_url(Endpoint.parse(endpoint), self._client.settings.tls)
        except BadEndpoint:
            return ""

    def _is_safe(self, url: str) -> bool:
        """Return whether to call an advertised URL. If not, note the reason."""
        settings = self._client.settings
        if not url:
            self._problems[url] = "it is not valid"
        elif is_local(url) and not any(map(is_local, self._given)):
            self._problems[url] = "it is local to the member's machine"
        elif (settings.password or settings.token) and not may_receive_token(url, list(self._given)):
            self._problems[url] = WITHHELD
        return url not in self._problems

    def _count_at(self, url: str, endpoint: str) -> None:
        client = self._client
        try:
            member_id = client.try_call(rpcs.STATUS, pb.StatusRequest(), endpoint=endpoint).header.member_id
        except EtcdError as error:
            self._problems[url] = _reason(error)
            return
        self._problems[url] = f"member {member_id:x} responds there"
        if member_id not in self._turns:
            return
        with self._turns[member_id]:
            if isinstance(self._results.get(member_id), TopResponse):
                return
            timeout_s = self._request.duration_ms / 1000 + client.command_timeout
            try:
                response = client.try_call(COUNT, self._request, timeout=timeout_s, endpoint=endpoint)
            except EtcdError as error:
                self._results[member_id] = _reason(error)
            else:
                self._results[response.member_id] = response  # a load balancer may have chosen another

    def _result_of(self, member: pb.Member) -> TopResponse | str:
        if member.ID in self._results:
            return self._results[member.ID]
        problems = [
            f"{hide_in_setting(url)}: {self._problems[self._full_url(url)]}" for url in member.clientURLs
        ]
        if not problems:
            return "it has not published its client URLs"
        return "; ".join([*problems, "if it has another address from here, add that to --endpoints"])


def _reason(error: EtcdError) -> str:
    if isinstance(error, Unimplemented):
        return CANNOT_COUNT
    return NEEDS_ROOT if error.text in (TEXT_PERMISSION_DENIED, TEXT_USER_EMPTY) else go_error_text(error)
