"""Cluster membership: members, their URLs and ids, the cluster version, and changes to them."""

from etcdpy.state.cluster.ids import cluster_id, format_id, member_id, parse_id
from etcdpy.state.cluster.member import MalformedMember, Member
from etcdpy.state.cluster.urls import BadUrl, Url
from etcdpy.state.cluster.version import BadVersion, Version

__all__ = [
    "BadUrl",
    "BadVersion",
    "MalformedMember",
    "Member",
    "Url",
    "Version",
    "cluster_id",
    "format_id",
    "member_id",
    "parse_id",
]
