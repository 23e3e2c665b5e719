"""Compares the member list of a member that joins with a peer's, before it is promoted or serves clients.

The log does not record whether `--max-learners` has refused a learner, so a new member has to infer that
(`Membership.expect`). If it is wrong, it would count another quorum than its peers.
"""

from collections.abc import Iterable
from contextlib import suppress

from etcdpy.api.callbacks import result_of
from etcdpy.api.peer.initial_cluster import fetch_members
from etcdpy.state.cluster.bootstrap import BootstrapError
lazy from etcdpy.net.http1.client import HttpClient
lazy from etcdpy.server.member.member import Member
lazy from etcdpy.state.cluster import MemberRecord

TIMEOUT_S = 2.0

type _Roles = set[tuple[int, bool]]


async def check_member_list(member: Member, client: HttpClient) -> None:
    """Raise BootstrapError if the leader, or else the first voter that responds, has other members."""
    voters = [voter for voter in member.state.membership.voters if voter.id != member.member_id]
    voters.sort(key=lambda voter: voter.id != member.leader_id)
    for url in (url for voter in voters for url in voter.peer_urls):
        if await _compare(member, client, url):
            return
    if voters:
        member.log.warn("could not compare the member list with a peer's", remedy="run `etcdpyctl doctor`")


async def _compare(member: Member, client: HttpClient, url: str) -> bool:
    """Return True once the lists are equal, or False if the peer does not respond."""
    theirs = await _fetch_roles(member, client, url)
    while theirs and not member.is_stopped and theirs != _roles(member.state.membership.members):
        # One of the two may only be behind. A difference is certain if the peer's list is linearizable, and
        # ours is the same before and after it.
        before = await _read_roles(member)
        theirs = await _fetch_roles(member, client, url) if await _confirm_read_at(client, url) else None
        if before and theirs and before != theirs and before == await _read_roles(member):
            ids = ", ".join(sorted({f"{member_id:x}" for member_id, _ in before ^ theirs}))
            raise BootstrapError(
                f"this member and {url} disagree about the members {ids}, because they have applied the log "
                f"with different values of --max-learners. Run `etcdpyctl member remove {member.member_id:x}`"
                ", delete this member's data, and add it again with the value that the others have. If it "
                "had that value, first restart them with --snapshot-count=1 --snapshot-catchup-entries=1"
            )
    return theirs is not None


async def _read_roles(member: Member) -> _Roles | None:
    error = await result_of(member.confirm_read)
    return _roles(member.state.membership.members) if error is None else None


async def _fetch_roles(member: Member, client: HttpClient, url: str) -> _Roles | None:
    running = await fetch_members(client, [url], TIMEOUT_S)
    return _roles(running.members) if running and running.cluster_id == member.cluster_id else None


async def _confirm_read_at(client: HttpClient, url: str) -> bool:
    """Let a peer catch up. Every release of etcd and etcdpy performs a linearizable read for this path."""
    with suppress(OSError):
        return (await client.request("GET", url, "/downgrade/enabled", seconds=TIMEOUT_S)).status == 200
    return False


def _roles(members: Iterable[MemberRecord]) -> _Roles:
    return {(member.id, member.is_learner) for member in members}
