"""Builds memberships, and the changes that add and promote members."""

from typing import TYPE_CHECKING

from etcdpy.raft.messages import ConfChange, ConfChangeType
from etcdpy.state.cluster.member import ChangeContext, MemberRecord, encode_context
from etcdpy.state.cluster.membership import Membership

if TYPE_CHECKING:
    from tests.support.memory_buckets import MemoryBuckets


def url_of(id_: int) -> str:
    return f"http://127.0.0.1:{2380 + id_}"


def add(id_: int, *, learner: bool = False, url: str = "", name: str = "") -> ConfChange:
    member = MemberRecord(id_, (url or url_of(id_),), name, is_learner=learner)
    kind = ConfChangeType.ADD_LEARNER_NODE if learner else ConfChangeType.ADD_NODE
    return ConfChange(kind, id_, encode_context(ChangeContext(member)))


def promote(id_: int) -> ConfChange:
    context = encode_context(ChangeContext(MemberRecord(id_), is_promote=True))
    return ConfChange(ConfChangeType.ADD_NODE, id_, context)


def membership_of(buckets: MemoryBuckets, names: str) -> Membership:
    """Create a membership with one voter for each letter; `-` is a voter that has not started."""
    membership = Membership(buckets)
    for id_, name in enumerate(names, start=1):
        membership.apply(add(id_, name=name.strip("-")))
    return membership
