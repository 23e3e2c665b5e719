"""The commands `get`, `put`, `del` and `compaction`.

The functions `range_request`, `put_request` and `delete_request` also parse the operations of `txn`.
"""

import math
import sys
import time
from collections.abc import Sequence
from contextlib import suppress
from typing import Final

from etcdpy.client import rpcs
from etcdpy.client.errors import EtcdError
from etcdpy.client.keys import UNBOUNDED, prefix_end
from etcdpy.commands.commandline.go_text import parse_int, quote
from etcdpy.commands.ctl import responses
from etcdpy.commands.ctl.client import CommandClient, command_errors, open_client
from etcdpy.commands.ctl.from_snapshot import SnapshotClient, has_snapshot
from etcdpy.commands.ctl.printer import Printer, write
from etcdpy.commands.ctl.standard_input import read_value
from etcdpy.foundation.durations import parse_duration
from etcdpy.foundation.text_input import text_bytes
from etcdpy.operations.invocation.errors import (
    EXIT_BAD_ARGUMENTS,
    EXIT_BAD_FEATURE,
    EXIT_ERROR,
    CommandError,
    check_argument_count,
    value_errors,
)
from etcdpy.proto import rpc_pb2 as pb
lazy from etcdpy.operations.invocation.options import Options

SORT_TARGETS: Final = {
    "": pb.RangeRequest.KEY,
    "CREATE": pb.RangeRequest.CREATE,
    "KEY": pb.RangeRequest.KEY,
    "MODIFY": pb.RangeRequest.MOD,
    "VALUE": pb.RangeRequest.VALUE,
    "VERSION": pb.RangeRequest.VERSION,
}
SORT_ORDERS: Final = {
    "": pb.RangeRequest.NONE,
    "ASCEND": pb.RangeRequest.ASCEND,
    "DESCEND": pb.RangeRequest.DESCEND,
}
# Delay before a range is deleted, so that the user can interrupt the command.
DELETE_DELAY_SECONDS: Final = 2.0
MISSING_PUT_ARGUMENTS: Final = "put command needs 1 argument and input from stdin or 2 arguments"


def get(arguments: Sequence[str], options: Options) -> None:
    """Print the key-value pairs for a single key or a key range."""
    request = range_request(arguments, options)
    if has_snapshot(options):
        client: CommandClient = SnapshotClient(options, request.key, request.range_end)
    else:
        client = open_client(options)
    response = (
        _range_stream(client, request) if options.is_set("stream") else client.call(rpcs.RANGE, request)
    )
    printer = client.printer
    if options.is_set("count-only") and printer.format != "fields":
        raise CommandError("--count-only is only for `--write-out=fields`", EXIT_BAD_ARGUMENTS)
    if options.is_set("print-value-only"):
        if printer.format != "simple":
            raise CommandError("print-value-only is only for `--write-out=simple`", EXIT_BAD_ARGUMENTS)
        printer = Printer(printer.format, printer.hex, values_only=True)
    printer.show(responses.get(response, printer))


def _range_stream(client: CommandClient, request: pb.RangeRequest) -> pb.RangeResponse:
    """Read a range with the RangeStream RPC and merge its responses into one. Raises CommandError."""
    merged = pb.RangeResponse()
    with command_errors():
        for response in client.receive(rpcs.RANGE_STREAM, request, client.command_timeout):
            merged.MergeFrom(response.range_response)
    return merged


def range_request(arguments: Sequence[str], options: Options) -> pb.RangeRequest:
    """Build the request of `get` from its arguments and flags. Raises CommandError."""
    if not arguments:
        text = "get command needs one argument as key and an optional argument as range_end"
        raise CommandError(text, EXIT_BAD_ARGUMENTS)
    _check_exclusive(options, "prefix", "from-key")
    _check_exclusive(options, "keys-only", "count-only")
    consistency = options.text("consistency")
    if consistency not in ("l", "s"):
        raise CommandError(f"unknown consistency flag {quote(consistency)}", EXIT_BAD_FEATURE)
    key, range_end = key_range(arguments, options)
    order = options.text("order")
    target = options.text("sort-by")
    if order.upper() not in SORT_ORDERS:
        raise CommandError(f"bad sort order {order}", EXIT_BAD_FEATURE)
    if target.upper() not in SORT_TARGETS:
        raise CommandError(f"bad sort target {target}", EXIT_BAD_FEATURE)
    sort_order = SORT_ORDERS[order.upper()]
    sort_target = SORT_TARGETS[target.upper()]
    created = _revision_bounds(options, "create")
    modified = _revision_bounds(options, "mod")
    if sort_target == pb.RangeRequest.KEY and sort_order == pb.RangeRequest.ASCEND:
        sort_order = pb.RangeRequest.NONE  # the server returns keys in this order anyway
    return pb.RangeRequest(
        key=key,
        range_end=range_end,
        limit=options.number("limit"),
        revision=max(options.number("rev"), 0),
        sort_order=sort_order,
        sort_target=sort_target,
        serializable=consistency == "s",
        keys_only=options.is_set("keys-only"),
        count_only=options.is_set("count-only"),
        min_mod_revision=modified[0],
        max_mod_revision=modified[1],
        min_create_revision=created[0],
        max_create_revision=created[1],
    )


def _revision_bounds(options: Options, kind: str) -> tuple[int, int]:
    """Return the values of `--min-KIND-rev` and `--max-KIND-rev`. Raises CommandError."""
    least = options.number(f"min-{kind}-rev")
    most = options.number(f"max-{kind}-rev")
    if 0 < most < least:
        name = f"{kind.capitalize()}Rev"
        raise CommandError(f"getMin{name}(={least}) > getMax{name}(={most})", EXIT_BAD_FEATURE)
    return max(least, 0), max(most, 0)


def _check_exclusive(options: Options, first: str, second: str) -> None:
    if options.is_set(first) and options.is_set(second):
        text = f"`--{first}` and `--{second}` cannot be set at the same time, choose one"
        raise CommandError(text, EXIT_BAD_ARGUMENTS)


def key_range(arguments: Sequence[str], options: Options) -> tuple[bytes, bytes]:
    """Return the first key and the end of the range that the arguments and flags select.

    Raises CommandError.
    """
    key = text_bytes(arguments[0])
    prefix = options.is_set("prefix")
    from_key = options.is_set("from-key")
    if len(arguments) > 1:
        if prefix or from_key:
            text = "too many arguments, only accept one argument when `--prefix` or `--from-key` is set"
            raise CommandError(text, EXIT_BAD_ARGUMENTS)
        return key, text_bytes(arguments[1])
    if prefix:
        return key or b"\0", prefix_end(key)
    return (key or b"\0", UNBOUNDED) if from_key else (key, b"")


def put(arguments: Sequence[str], options: Options) -> None:
    """Store a value under a key."""
    ttl_s = _parse_ttl(options)
    request = put_request(arguments, options)
    client = open_client(options)
    response = _put_with_ttl(client, request, ttl_s) if ttl_s else client.call(rpcs.PUT, request)
    client.printer.show(responses.put(response, client.printer))


def _parse_ttl(options: Options) -> int:
    """Return `--ttl` rounded up to whole seconds, or 0 if it is not given. Raises CommandError."""
    if "ttl" not in options.given:
        return 0
    if "lease" in options.given or options.is_set("ignore-lease"):
        text = "--ttl grants a new lease, so it cannot be set with --lease or --ignore-lease"
        raise CommandError(text, EXIT_BAD_ARGUMENTS)
    text = options.text("ttl").strip()
    # A bare number means seconds, as in `lease grant` and `lock --ttl`.
    with value_errors("bad --ttl ({}), expecting a duration such as 30s, 5m or 24h"):
        seconds = parse_duration(f"{text}s" if text.isdigit() else text)
    if seconds <= 0:
        raise CommandError("--ttl must be positive; leave it out for a key that stays", EXIT_BAD_ARGUMENTS)
    return math.ceil(seconds)


def _put_with_ttl(client: CommandClient, request: pb.PutRequest, ttl_s: int) -> pb.PutResponse:
    """Grant a lease, and put the key with it. Raises CommandError."""
    with command_errors(template="failed to grant lease ({})"):
        lease = client.try_call(rpcs.LEASE_GRANT, pb.LeaseGrantRequest(TTL=ttl_s))
    if ttl_s < lease.TTL:
        sys.stderr.write(f"Warning: the cluster has raised --ttl to its minimum of {lease.TTL}s\n")
    request.lease = lease.ID
    with command_errors():
        try:
            return client.try_call(rpcs.PUT, request)
        except EtcdError as error:
            # If the put has taken effect after all, revoking the lease would delete the key.
            if not error.maybe_applied:
                with suppress(EtcdError):
                    client.try_call(rpcs.LEASE_REVOKE, pb.LeaseRevokeRequest(ID=lease.ID))
            raise


def put_request(arguments: Sequence[str], options: Options) -> pb.PutRequest:
    """Build the request of `put`. Read the value from standard input if it is not an argument.

    Raises CommandError.
    """
    if not arguments:
        raise CommandError(MISSING_PUT_ARGUMENTS, EXIT_BAD_ARGUMENTS)
    ignore_value = options.is_set("ignore-value")
    ignore_lease = options.is_set("ignore-lease")
    if ignore_value and len(arguments) > 1:
        text = "put command needs only 1 argument when 'ignore-value' is set"
        raise CommandError(text, EXIT_BAD_ARGUMENTS)
    value = b""
    if not ignore_value:
        value = text_bytes(arguments[1]) if len(arguments) > 1 else read_value()
        if len(arguments) == 1 and not value:
            raise CommandError(MISSING_PUT_ARGUMENTS, EXIT_BAD_ARGUMENTS)
    with value_errors("bad lease ID ({}), expecting ID in Hex"):
        lease = parse_int(options.text("lease"), 16)
    return pb.PutRequest(
        key=text_bytes(arguments[0]),
        value=value,
        lease=lease,
        prev_kv=options.is_set("prev-kv"),
        ignore_value=ignore_value,
        ignore_lease=ignore_lease,
    )


def delete(arguments: Sequence[str], options: Options) -> None:
    """Delete a key or a range of keys."""
    request = delete_request(arguments, options)
    client = open_client(options)
    client.printer.show(responses.delete(client.call(rpcs.DELETE_RANGE, request), client.printer))


def delete_request(arguments: Sequence[str], options: Options) -> pb.DeleteRangeRequest:
    """Build the request of `del`. Raises CommandError.

    Before a range is deleted without `--range`, print a warning and wait, so that the user can interrupt.
    """
    if not 1 <= len(arguments) <= 2:
        text = "del command needs one argument as key and an optional argument as range_end"
        raise CommandError(text, EXIT_BAD_ARGUMENTS)
    _check_exclusive(options, "prefix", "from-key")
    key, range_end = key_range(arguments, options)
    if len(arguments) > 1 and not options.is_set("range"):
        sys.stderr.write(
            f"Warning: Keys between {quote(key)} and {quote(range_end)} will be deleted. "
            "Please interrupt the command within next 2 seconds to cancel. "
            "You can provide `--range` flag to avoid the delay.\n"
        )
        sys.stderr.flush()
        time.sleep(DELETE_DELAY_SECONDS)
    return pb.DeleteRangeRequest(key=key, range_end=range_end, prev_kv=options.is_set("prev-kv"))


def compaction(arguments: Sequence[str], options: Options) -> None:
    """Discard the history before a revision."""
    check_argument_count(arguments, 1, "compaction command needs 1 argument")
    with value_errors(code=EXIT_ERROR):
        revision = parse_int(arguments[0])
    client = open_client(options)
    request = pb.CompactionRequest(revision=revision, physical=options.is_set("physical"))
    client.call(rpcs.COMPACT, request)
    write(f"compacted revision {revision}\n")
