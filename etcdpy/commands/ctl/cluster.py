"""Commands that change the cluster: `member`, `move-leader` and `downgrade`."""

from collections.abc import Sequence

from etcdpy.client import rpcs
from etcdpy.commands.commandline.go_text import parse_uint, quote
from etcdpy.commands.ctl import responses
from etcdpy.commands.ctl.client import open_client
from etcdpy.commands.ctl.printer import write
from etcdpy.foundation.escaping import printable
from etcdpy.operations.invocation.errors import (
    EXIT_BAD_ARGUMENTS,
    EXIT_BAD_FEATURE,
    CommandError,
    check_argument_count,
    value_errors,
)
from etcdpy.proto import rpc_pb2 as pb
lazy from etcdpy.operations.invocation.options import Options
lazy from etcdpy.state.cluster.urls import BadUrl, parse_urls


def _parse_member_id(arguments: Sequence[str]) -> int:
    check_argument_count(arguments, 1, "member ID is not provided")
    with value_errors("bad member ID arg ({}), expecting ID in Hex"):
        return parse_uint(arguments[0], 16)


def _parse_peer_urls(options: Options) -> list[str]:
    text = options.text("peer-urls")
    if not text:
        raise CommandError("member peer urls not provided", EXIT_BAD_ARGUMENTS)
    return text.split(",")


def member_add(arguments: Sequence[str], options: Options) -> None:
    """Add a member and print the environment variables needed to start it."""
    if not arguments:
        raise CommandError("member name not provided", EXIT_BAD_ARGUMENTS)
    if len(arguments) > 1:
        urls = [word for word in arguments if word.lower().startswith("http")]
        hints = "".join(f", did you mean --peer-urls={url}" for url in urls)
        raise CommandError(f"too many arguments{hints}", EXIT_BAD_ARGUMENTS)
    name = arguments[0]
    urls = _parse_peer_urls(options)
    client = open_client(options)
    _check_urls(urls)
    learner = options.is_set("learner")
    response = client.call(rpcs.MEMBER_ADD, pb.MemberAddRequest(peerURLs=urls, isLearner=learner))
    new_id = response.member.ID
    role = " as learner" if response.member.isLearner else ""
    text = f"Member {new_id:16x} added{role} to cluster {response.header.cluster_id:16x}"
    client.printer.show(responses.member_change(response, text, client.printer))
    if client.printer.format == "simple":
        cluster = ",".join(
            f"{name if new_id == member.ID else member.name}={url}"
            for member in response.members
            for url in member.peerURLs
        )
        write(
            f"\nETCD_NAME={quote(name)}\n"
            f"ETCD_INITIAL_CLUSTER={quote(cluster)}\n"
            f"ETCD_INITIAL_ADVERTISE_PEER_URLS={quote(options.text('peer-urls'))}\n"
            'ETCD_INITIAL_CLUSTER_STATE="existing"\n'
        )


def _check_urls(urls: Sequence[str]) -> None:
    """Validate URLs as etcd's client does before it sends them. Raises CommandError."""
    try:
        parse_urls(urls)
    except BadUrl as error:
        raise CommandError(str(error)) from error


def member_remove(arguments: Sequence[str], options: Options) -> None:
    member = _parse_member_id(arguments)
    client = open_client(options)
    response = client.call(rpcs.MEMBER_REMOVE, pb.MemberRemoveRequest(ID=member))
    text = f"Member {member:16x} removed from cluster {response.header.cluster_id:16x}"
    client.printer.show(responses.member_change(response, text, client.printer))


def member_update(arguments: Sequence[str], options: Options) -> None:
    """Change the peer URLs of a member."""
    member = _parse_member_id(arguments)
    urls = _parse_peer_urls(options)
    client = open_client(options)
    _check_urls(urls)
    response = client.call(rpcs.MEMBER_UPDATE, pb.MemberUpdateRequest(ID=member, peerURLs=urls))
    text = f"Member {member:16x} updated in cluster {response.header.cluster_id:16x}"
    client.printer.show(responses.member_change(response, text, client.printer))


def member_promote(arguments: Sequence[str], options: Options) -> None:
    """Promote a learner to a voting member."""
    member = _parse_member_id(arguments)
    client = open_client(options)
    response = client.call(rpcs.MEMBER_PROMOTE, pb.MemberPromoteRequest(ID=member))
    text = f"Member {member:16x} promoted in cluster {response.header.cluster_id:16x}"
    client.printer.show(responses.member_change(response, text, client.printer))


def member_list(arguments: Sequence[str], options: Options) -> None:
    """Print the members of the cluster."""
    consistency = options.text("consistency")
    if consistency not in ("l", "s"):
        # etcdctl always prints "l" here, not the value of the flag.
        raise CommandError('unknown consistency flag "l"', EXIT_BAD_FEATURE)
    client = open_client(options)
    request = pb.MemberListRequest(linearizable=consistency == "l")
    client.printer.show(responses.member_list(client.call(rpcs.MEMBER_LIST, request), client.printer))


def move_leader(arguments: Sequence[str], options: Options) -> None:
    """Transfer leadership to another member. One of the endpoints must be the current leader."""
    check_argument_count(arguments, 1, "move-leader command needs 1 argument")
    with value_errors():
        target = parse_uint(arguments[0], 16)
    client = open_client(options)
    endpoints = client.settings.endpoints
    for endpoint in endpoints:
        endpoint_client = client.for_endpoint(endpoint)
        status = endpoint_client.call(rpcs.STATUS, pb.StatusRequest())
        if status.header.member_id == status.leader:
            response = endpoint_client.call(rpcs.MOVE_LEADER, pb.MoveLeaderRequest(targetID=target))
            text = f"Leadership transferred from {status.leader:x} to {target:x}"
            client.printer.show(responses.confirmation(response, text, has_fields=False))
            return
    raise CommandError(f"no leader endpoint given at [{' '.join(endpoints)}]", EXIT_BAD_ARGUMENTS)


def downgrade_validate(arguments: Sequence[str], options: Options) -> None:
    """Check whether the cluster can be downgraded to a version."""
    _downgrade(options, "validate", pb.DowngradeRequest.VALIDATE, _parse_version(arguments))


def downgrade_enable(arguments: Sequence[str], options: Options) -> None:
    """Start the downgrade to a version."""
    _downgrade(options, "enable", pb.DowngradeRequest.ENABLE, _parse_version(arguments))


def downgrade_cancel(arguments: Sequence[str], options: Options) -> None:
    _downgrade(options, "cancel", pb.DowngradeRequest.CANCEL, "")


def _parse_version(arguments: Sequence[str]) -> str:
    if not arguments:
        raise CommandError("TARGET_VERSION not provided", EXIT_BAD_ARGUMENTS)
    if len(arguments) > 1:
        raise CommandError("too many arguments", EXIT_BAD_ARGUMENTS)
    if not arguments[0]:
        raise CommandError("target version not provided", EXIT_BAD_ARGUMENTS)
    return arguments[0]


def _downgrade(
    options: Options, verb: str, action: pb.DowngradeRequest.DowngradeAction, version: str
) -> None:
    client = open_client(options)
    response = client.call(rpcs.DOWNGRADE, pb.DowngradeRequest(action=action, version=version))
    text = f"Downgrade {verb} success, cluster version {printable(response.version)}"
    client.printer.show(responses.confirmation(response, text, has_fields=False))
