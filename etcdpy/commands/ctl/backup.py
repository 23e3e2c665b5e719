"""The command `backup now`, which adds a base snapshot to the continuous backup."""

from __future__ import annotations

from typing import TYPE_CHECKING, Final

from etcdpy.client import rpcs
from etcdpy.client.errors import EtcdError, Unimplemented
from etcdpy.commands.commandline.errors import CommandError, check_argument_count
from etcdpy.commands.commandline.progress import Progress
from etcdpy.commands.ctl.client import go_error_text, open_client
from etcdpy.commands.ctl.printer import Output, write
from etcdpy.foundation.escaping import printable
from etcdpy.proto import rpc_pb2 as pb
from etcdpy.proto.backup_pb2 import MakeBaseRequest, MakeBaseResponse
from etcdpy.proto.sizes import human_bytes

if TYPE_CHECKING:
    from collections.abc import Sequence

    from etcdpy.commands.commandline.parser import Options
    from etcdpy.commands.ctl.client import CommandClient

# Defined here because the gRPC proxy forwards every RPC in `rpcs`, and it must not forward this one.
MAKE_BASE: Final = rpcs.UnaryRpc("/etcdpy.Backup/MakeBase", MakeBaseRequest, MakeBaseResponse)


def now(arguments: Sequence[str], options: Options) -> None:
    """Take a base snapshot on the first endpoint with backup enabled. Print its revision when done."""
    check_argument_count(arguments, 0, "backup now does not accept any arguments")
    client = open_client(options)
    client.printer.require_format("simple", "json")
    with Progress("Taking a base snapshot", in_bytes=False):
        base = _make_base(client)
    if client.printer.format == "json":
        fields = {field.name: getattr(base, field.name) for field in base.DESCRIPTOR.fields}
        client.printer.show(Output(json=lambda: fields))
    else:
        details = f"{human_bytes(base.size_bytes)}, {'encrypted' if base.is_encrypted else 'not encrypted'}"
        write(f"Made a base of revision {base.revision} in timeline {printable(base.timeline)} ({details})\n")


def _make_base(client: CommandClient) -> MakeBaseResponse:
    has_timeout, problems = "command-timeout" in client.options.given, []
    for endpoint in client.settings.endpoints:
        try:
            # MakeBase has no timeout by default, so use a Status RPC to skip unresponsive endpoints.
            client.try_call(rpcs.STATUS, pb.StatusRequest(), endpoint=endpoint)
        except EtcdError as error:
            problems.append(f"{endpoint}: {go_error_text(error)}")
            continue
        try:
            return client.try_call(
                MAKE_BASE, MakeBaseRequest(), no_timeout=not has_timeout, endpoint=endpoint
            )
        except Unimplemented:
            problems.append(f"{endpoint} is etcd, a proxy, an earlier release, or has no --backup-url")
        except EtcdError as error:
            problems.append(f"{endpoint}: {go_error_text(error)}")
    advice = "no base was confirmed; backup now needs the endpoint of an etcdpy member with --backup-url"
    raise CommandError("\n  ".join([advice, *map(printable, problems)]))
