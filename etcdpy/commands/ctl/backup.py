"""The command `backup now`, which adds a base snapshot to the continuous backup."""

from collections.abc import Collection, Sequence
from typing import Final

from etcdpy.client import rpcs
from etcdpy.client.errors import TEXT_USER_EMPTY, EtcdError, PermissionDenied, Unimplemented
from etcdpy.commands.ctl.client import CommandClient, go_error_text, open_quiet_client
from etcdpy.commands.ctl.printer import Output, write
from etcdpy.foundation.escaping import printable
from etcdpy.operations.invocation.errors import CommandError, check_argument_count
from etcdpy.operations.invocation.progress import Progress
from etcdpy.proto import rpc_pb2 as pb
from etcdpy.proto.backup_pb2 import MakeBaseRequest, MakeBaseResponse
from etcdpy.proto.sizes import human_bytes
lazy from etcdpy.operations.invocation.options import Options

# Defined here because the gRPC proxy forwards every RPC in `rpcs`, and it must not forward this one.
MAKE_BASE: Final = rpcs.UnaryRpc("/etcdpy.Backup/MakeBase", MakeBaseRequest, MakeBaseResponse)


def now(arguments: Sequence[str], options: Options) -> None:
    """Take a base snapshot on the first endpoint with backup enabled. Print its revision when done."""
    check_argument_count(arguments, 0, "backup now does not accept any arguments")
    client = open_quiet_client(options)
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
    errors: dict[str, EtcdError] = {}
    for endpoint in client.settings.endpoints:
        try:
            # MakeBase has no timeout by default, so use a Status RPC to skip unresponsive endpoints.
            client.try_call(rpcs.STATUS, pb.StatusRequest(), endpoint=endpoint)
            return client.try_call(
                MAKE_BASE, MakeBaseRequest(), no_timeout=client.chosen_timeout is None, endpoint=endpoint
            )
        except EtcdError as error:
            errors[endpoint] = error
    problems = [
        f"{endpoint} is etcd, a proxy, or has no --backup-url"
        if isinstance(error, Unimplemented)
        else f"{endpoint}: {go_error_text(error)}"
        for endpoint, error in errors.items()
    ]
    summary = f"no base was confirmed{_advice(errors.values())}"
    raise CommandError("\n  ".join([summary, *map(printable, problems)]))


def _advice(errors: Collection[EtcdError]) -> str:
    """Return the remedy that fits the errors of the endpoints, or "" if their own texts say it all."""
    if any(isinstance(error, PermissionDenied) or error.text == TEXT_USER_EMPTY for error in errors):
        return "; backup now needs a user with the root role (--user)"
    if all(isinstance(error, Unimplemented) for error in errors):
        return "; backup now needs the endpoint of an etcdpy member with --backup-url"
    return ""
