"""Commands that call each endpoint separately: `endpoint health`, `status` and `hashkv`, and `defrag`."""

import sys
import time
from collections.abc import Sequence
from concurrent.futures import ThreadPoolExecutor
from typing import Final

lazy from google.protobuf.message import Message

from etcdpy.client import rpcs
from etcdpy.client.errors import TEXT_PERMISSION_DENIED, DeadlineExceeded, EtcdError, Unavailable
from etcdpy.client.settings import BadEndpoint
from etcdpy.commands.ctl import responses
from etcdpy.commands.ctl.alarm import GET_ALARMS
from etcdpy.commands.ctl.client import CommandClient, command_errors, go_error_text, open_client
from etcdpy.commands.ctl.fields_format import EndpointHealth, alarm_name
from etcdpy.commands.ctl.printer import write
from etcdpy.foundation.durations import duration_text
from etcdpy.foundation.escaping import printable
from etcdpy.operations.invocation.errors import EXIT_ERROR, CommandError
from etcdpy.proto import rpc_pb2 as pb
lazy from etcdpy.client.rpcs import UnaryRpc
lazy from etcdpy.operations.invocation.options import Options

PROBE_KEY: Final = b"health"
# How long a member may take to respond at all. A longer --dial-timeout extends it.
REACH_TIMEOUT_S_MIN: Final = 5.0


def _select_endpoints(client: CommandClient) -> tuple[str, ...]:
    """Return the endpoints from the command line or, with `--cluster`, the client URLs of all members."""
    if not client.options.is_set("cluster"):
        return client.settings.endpoints
    with command_errors(template="failed to fetch endpoints from etcd cluster member list: {}"):
        response = client.try_call(rpcs.MEMBER_LIST, pb.MemberListRequest(linearizable=True))
    # Escape control characters, because error messages print the URL. Such a URL is unreachable anyway.
    return tuple(printable(url) for member in response.members for url in member.clientURLs)


def find_silence(client: CommandClient, endpoint: str) -> str:
    """Return why nothing responds at an endpoint, or an empty text. A refusal is a response."""
    timeout = max(client.settings.dial_timeout, REACH_TIMEOUT_S_MIN)
    try:
        client.try_call(rpcs.STATUS, pb.StatusRequest(), timeout=timeout, endpoint=endpoint)
    except EtcdError as error:
        return go_error_text(error) if isinstance(error, DeadlineExceeded | Unavailable) else ""
    except BadEndpoint as error:
        return str(error)
    return ""


def health(arguments: Sequence[str], options: Options) -> None:
    """Check that each endpoint can get a request committed by the cluster."""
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


def _check_health(client: CommandClient, endpoint: str) -> EndpointHealth:
    try:
        endpoint_client = client.for_endpoint(endpoint)
    except CommandError as failure:
        return EndpointHealth(endpoint, health=False, error=str(failure))
    started = time.monotonic()
    error = ""
    try:
        endpoint_client.try_call(rpcs.RANGE, pb.RangeRequest(key=PROBE_KEY))
    except EtcdError as failure:
        # "Permission denied" counts as healthy: the server returns it only after a quorum confirms the read.
        error = "" if failure.text == TEXT_PERMISSION_DENIED else go_error_text(failure)
    took = duration_text(time.monotonic() - started)
    if not error:
        error = _describe_alarms(endpoint_client)
    endpoint_client.close()
    return EndpointHealth(endpoint, health=not error, took=took, error=error)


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
    results, failure = _call_each(client, rpcs.STATUS, pb.StatusRequest(), "status")
    client.printer.show(responses.endpoint_status(results))
    if failure:
        raise CommandError("", EXIT_ERROR)


def hashkv(arguments: Sequence[str], options: Options) -> None:
    """Print the hash of each endpoint's keys."""
    client = open_client(options)
    results, failure = _call_each(
        client, rpcs.HASH_KV, pb.HashKVRequest(revision=options.number("rev")), "hash"
    )
    client.printer.show(responses.endpoint_hash(results))
    if failure:
        raise CommandError(failure)


def _call_each[Request: Message, Response: Message](
    client: CommandClient, rpc: UnaryRpc[Request, Response], request: Request, subject: str
) -> tuple[list[tuple[str, Response]], str]:
    """Call each endpoint and print the failures. Return the responses by endpoint, and the last failure."""
    results = []
    failure = ""
    for endpoint in _select_endpoints(client):
        try:
            results.append((endpoint, client.try_call(rpc, request, endpoint=endpoint)))
        except EtcdError as error:
            failure = go_error_text(error)
            sys.stderr.write(f"Failed to get the {subject} of endpoint {endpoint} ({failure})\n")
    return results, failure


def defrag(arguments: Sequence[str], options: Options) -> None:
    """Defragment the backend of each endpoint's member."""
    client = open_client(options)
    has_failed = False
    for endpoint in _select_endpoints(client):
        started = time.monotonic()
        # A defragmentation needs a long timeout, all of which would be spent on an unreachable URL.
        failure = find_silence(client, endpoint) if client.command_timeout > REACH_TIMEOUT_S_MIN else ""
        try:
            if not failure:
                client.try_call(rpcs.DEFRAGMENT, pb.DefragmentRequest(), endpoint=endpoint)
            elif client.options.is_set("cluster"):
                failure += ". If it has another address from here, pass --endpoints instead of --cluster"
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
