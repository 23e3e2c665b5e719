"""The commands `lease grant`, `revoke`, `timetolive`, `list` and `keep-alive`."""

from collections.abc import Sequence

from etcdpy.client import rpcs
from etcdpy.commands.commandline.go_text import parse_int
from etcdpy.commands.ctl import responses
from etcdpy.commands.ctl.client import command_errors, open_client
from etcdpy.commands.ctl.printer import write
from etcdpy.operations.invocation.errors import (
    EXIT_BAD_CONNECTION,
    CommandError,
    check_argument_count,
    value_errors,
)
from etcdpy.proto import rpc_pb2 as pb
lazy from etcdpy.client.lease_stream import TEXT_NOT_FOUND
lazy from etcdpy.commands.ctl.streams import renew_once, renewals
lazy from etcdpy.operations.invocation.options import Options


def _parse_lease_id(text: str) -> int:
    with value_errors("bad lease ID arg ({}), expecting ID in Hex"):
        return parse_int(text, 16)


def grant(arguments: Sequence[str], options: Options) -> None:
    """Create a lease."""
    check_argument_count(arguments, 1, "lease grant command needs TTL argument")
    with value_errors("bad TTL ({})"):
        seconds = parse_int(arguments[0])
    client = open_client(options)
    with command_errors(template="failed to grant lease ({})"):
        response = client.try_call(rpcs.LEASE_GRANT, pb.LeaseGrantRequest(TTL=seconds))
    client.printer.show(responses.grant(response))


def revoke(arguments: Sequence[str], options: Options) -> None:
    """Revoke a lease, which deletes its keys."""
    check_argument_count(arguments, 1, "lease revoke command needs 1 argument")
    lease = _parse_lease_id(arguments[0])
    client = open_client(options)
    with command_errors(template="failed to revoke lease ({})"):
        response = client.try_call(rpcs.LEASE_REVOKE, pb.LeaseRevokeRequest(ID=lease))
    client.printer.show(responses.confirmation(response, f"lease {lease:016x} revoked"))


def time_to_live(arguments: Sequence[str], options: Options) -> None:
    """Print the granted and the remaining TTL of a lease."""
    check_argument_count(arguments, 1, "lease timetolive command needs lease ID as argument")
    client = open_client(options)
    keys = options.is_set("keys")
    request = pb.LeaseTimeToLiveRequest(ID=_parse_lease_id(arguments[0]), keys=keys)
    response = client.call(rpcs.LEASE_TIME_TO_LIVE, request, code=EXIT_BAD_CONNECTION)
    client.printer.show(responses.time_to_live(response, keys=keys))


def leases(arguments: Sequence[str], options: Options) -> None:
    client = open_client(options)
    response = client.call(rpcs.LEASE_LEASES, pb.LeaseLeasesRequest(), code=EXIT_BAD_CONNECTION)
    client.printer.show(responses.leases(response))


def keep_alive(arguments: Sequence[str], options: Options) -> None:
    """Keep renewing a lease until it expires or is revoked. With `--once`, renew it only once."""
    check_argument_count(arguments, 1, "lease keep-alive command needs lease ID as argument")
    lease = _parse_lease_id(arguments[0])
    client = open_client(options)
    if options.is_set("once"):
        response = renew_once(client, lease)
        if response.TTL <= 0:
            raise CommandError(TEXT_NOT_FOUND, EXIT_BAD_CONNECTION)
        client.printer.show(responses.keep_alive(response))
        return
    for response in renewals(client, lease):
        client.printer.show(responses.keep_alive(response))
    if client.printer.format == "simple":
        write(f"lease {lease:016x} expired or revoked.\n")
