"""Writes the files of a member whose cluster starts with existing data.

The ids are computed from the flags. As in any new cluster, the log contains one committed configuration
change per member. The Raft snapshot and the database are at the index of the last of these changes.
"""

from collections.abc import Iterable

from etcdpy.operations.offline.data_directory import create_log, finish_log, record_origin
from etcdpy.operations.offline.database import Contents, Position, write_database
from etcdpy.raft import codec as raft_codec
from etcdpy.raft.messages import ConfState, HardState, Snapshot
from etcdpy.server.member.member import Identity
from etcdpy.server.member.origin import UNBUMPED_KEY
from etcdpy.server.startup.bootstrap import BOOTSTRAP_TERM, Layout, first_entries
from etcdpy.state.cluster.bootstrap import Cluster, check_advertised_urls, new_cluster
from etcdpy.state.cluster.urls import parse_initial_cluster, parse_urls
from etcdpy.state.cluster.v2_format import ClusterState, dump_store
lazy from etcdpy.api.peer.initial_cluster import resolve_url


def parse_cluster(name: str, peer_urls: str, initial_cluster: str, token: str) -> Cluster:
    """Return the new cluster for a member's settings, which have the syntax of the server's."""
    advertised = parse_urls(peer_urls.split(","))
    urls_by_name = parse_initial_cluster(initial_cluster)
    cluster = new_cluster(urls_by_name, token, name)
    check_advertised_urls(advertised, urls_by_name, name, _resolve)
    return cluster


def _resolve(url: str) -> str:
    return resolve_url(url)


def write_member(
    contents: Contents,
    staging: Layout,
    cluster: Cluster,
    bump: int,
    v2_rows: Iterable[tuple[bytes, bytes]] = (),
    identity_rows: Iterable[tuple[bytes, bytes]] = (),
    *,
    removed: frozenset[int] = frozenset(),
) -> None:
    """Write the local member's database, log and origin for a new cluster. See `write_database`."""
    members = {member.id: member for member in cluster.members}
    membership = ClusterState(members, removed)
    head = Snapshot(len(members), BOOTSTRAP_TERM, ConfState(voters=sorted(members)), dump_store(membership))
    position = Position(head.index, head.term)
    origin = write_database(
        contents,
        staging.backend,
        position,
        membership,
        bump=bump,
        v2_rows=v2_rows,
        identity_rows=identity_rows if bump else [*identity_rows, (UNBUMPED_KEY, b"\x01")],
        needs_origin=True,
    )
    log = create_log(staging, Identity(cluster.local.id, cluster.id))
    state = HardState(BOOTSTRAP_TERM, cluster.members[0].id, head.index)
    log.append(first_entries(cluster), raft_codec.encode_hard_state(state), sync=True)
    finish_log(staging, log, head, [], state, frees_tail=True)
    record_origin(staging, origin)
