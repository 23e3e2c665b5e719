"""Cluster membership: members, their URLs and ids, the cluster version, and changes to them.

Nothing here sends a request. Read `membership` first.

    membership  the replicated member list: checking and applying changes, learners, downgrades
    member      one member and its JSON form
    bootstrap   the members of a new or joined cluster, from `--initial-cluster`
    urls        parsing, checking and comparing URLs
    ids         how member and cluster ids are derived
    version     the choice of the cluster version
    v2_format   the membership in Raft snapshots and in old log entries
    founding    the report that members started with `--join` exchange
"""

from etcdpy.state.cluster.ids import cluster_id
from etcdpy.state.cluster.member import MemberRecord
from etcdpy.state.cluster.urls import BadUrl, Url

__all__ = [
    "BadUrl",
    "MemberRecord",
    "Url",
    "cluster_id",
]
