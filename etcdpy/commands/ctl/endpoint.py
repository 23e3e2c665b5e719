"""Commands that call each endpoint separately: `endpoint health`, `status` and `hashkv`, and `defrag`."""

from __future__ import annotations

import sys
import time
from concurrent.futures import ThreadPoolExecutor
from typing import TYPE_CHECKING, Final

from etcdpy.client import rpcs
from etcdpy.client.errors import EtcdError
from etcdpy.commands.commandline.errors import EXIT_ERROR, CommandError
from etcdpy.commands.ctl import responses
from etcdpy.commands.ctl.alarm import GET_ALARMS
from etcdpy.commands.ctl.client import go_error_text, open_client
from etcdpy.commands.ctl.fields_format import alarm_name
from etcdpy.commands.ctl.printer import write
from etcdpy.foundation.durations import duration_text
from etcdpy.foundation.escaping import printable
from etcdpy.proto import rpc_pb2 as pb

if TYPE_CHECKING:
    from collections.abc import Sequence

    from etcdpy.commands.commandline.parser import Options
    from etcdpy.commands.ctl.client import CommandClient

# The server returns this error only after the quorum has confirmed the read, so the cluster is healthy.
PERMISSION_DENIED: Final = "etcdserver: permission denied"
PROBE_KEY: Final = b"health"


def _select_endpoints(client: CommandClient) -> tuple[str, ...]:
    """Return the endpoints from the command line or, with `--cluster`, the client URLs of all members."""
    if not client.options.is_set("cluster"):
        return client.settings.endpoints
    try:
        response = client.try_call(rpcs.MEMBER_LIST, pb.MemberListRequest(linearizable=True))
    except EtcdError as error:
        text = f"failed to fetch endpoints from etcd cluster member list: {go_error_text(error)}"
        raise CommandError(text) from error
    # Escape control characters: such a URL is unreachable anyway, and the error message prints it.
    return tuple(printable(url) for member in response.members for url in member.clientURLs)


def health(arguments: Sequence[str], options: Options) -> None:
    """Check whether the cluster commits requests that are sent to each endpoint."""
    client = open_client(options, authenticate=False)
    endpoints = _select_endpoints(client)
    with ThreadPoolExecutor(max(len(endpoints), 1)) as threads:
        results = list(threads.map(lambda endpoint: _check_health(client, endpoint), endpoints))
    if client.printer.format == "simple":
        for result in results:
            if result.health:
                took = f"took = {result.took}"
                write(f"{result.endpoint} is healthy: successfully committed proposal: {took}\n")
            else:
                sys.stderr.write(
                    f"{result.endpoint} is unhealthy: failed to commit proposal: {result.error}\n"
                )
    else:
        client.printer.show(responses.endpoint_health(results))
    if not all(result.health for result in results):
        raise CommandError("unhealthy cluster")


def _check_health(client: CommandClient, endpoint: str) -> responses.EndpointHealth:
    try:
        endpoint_client = client.for_endpoint(endpoint)
    except CommandError as failure:
        return responses.EndpointHealth(endpoint, health=False, error=str(failure))
    started = time.monotonic()
    error = ""
    try:
        endpoint_client.try_call(rpcs.RANGE, pb.RangeRequest(key=PROBE_KEY))
    except EtcdError as failure:
        error = "" if failure.text == PERMISSION_DENIED else go_error_text(failure)
    took = duration_text(time.monotonic() - started)
    if not error:
        error = _describe_alarms(endpoint_client)
    endpoint_client.close()
    return responses.EndpointHealth(endpoint, health=not error, took=took, error=error)


def _describe_alarms(client: CommandClient) -> str:
    """Return an error message that lists the active alarms, or an empty string if there are none."""
    try:
        response = client.try_call(rpcs.ALARM, GET_ALARMS)
    except EtcdError:
        return "Unable to fetch the alarm list"
    names = "".join(f"{alarm_name(alarm)} " for alarm in response.alarms)
    return f"Active Alarm(s): {names}" if names else ""


def status(arguments: Sequence[str], options: Options) -> None:
    """Print the status of each endpoint: sizes, leader, term and index."""
    client = open_client(options)
    results = []
    has_failed = False
    for endpoint in _select_endpoints(client):
        try:
            response = client.try_call(rpcs.STATUS, pb.StatusRequest(), endpoint=endpoint)
        except EtcdError as error:
            has_failed = True
            sys.stderr.write(f"Failed to get the status of endpoint {endpoint} ({go_error_text(error)})\n")
        else:
            results.append(responses.EndpointStatus(endpoint, response))
    client.printer.show(responses.endpoint_status(results))
    if has_failed:
        raise CommandError("", EXIT_ERROR)


def hashkv(arguments: Sequence[str], options: Options) -> None:
    """Print the hash of each endpoint's keys."""
    client = open_client(options)
    request = pb.HashKVRequest(revision=options.number("rev"))
    results = []
    failure = ""
    for endpoint in _select_endpoints(client):
        try:
            response = client.try_call(rpcs.HASH_KV, request, endpoint=endpoint)
        except EtcdError as error:
            failure = go_error_text(error)
            sys.stderr.write(f"Failed to get the hash of endpoint {endpoint} ({failure})\n")
        else:
            results.append(responses.EndpointHash(endpoint, response))
    client.printer.show(responses.endpoint_hash(results))
    if failure:
        raise CommandError(failure)


def defrag(arguments: Sequence[str], options: Options) -> None:
    """Defragment the backend of each endpoint's member."""
    client = open_client(options)
    has_failed = False
    for endpoint in _select_endpoints(client):
        started = time.monotonic()
        failure = ""
        try:
            client.try_call(rpcs.DEFRAGMENT, pb.DefragmentRequest(), endpoint=endpoint)
        except EtcdError as error:
            failure = go_error_text(error)
        took = duration_text(time.monotonic() - started)
        if failure:
            has_failed = True
            sys.stderr.write(f"Failed to defragment etcd member[{endpoint}]. took {took}. ({failure})\n")
        else:
            write(f"Finished defragmenting etcd member[{endpoint}]. took {took}\n")
    if has_failed:
        raise CommandError("", EXIT_ERROR)
