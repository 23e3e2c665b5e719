"""The replicated membership: members, removed ids, cluster version and downgrade.

`check` runs when a configuration change is applied. Its result depends only on replicated state and, as in
etcd, on `--max-learners`. So members with equal flags refuse the same changes, and Raft treats a refused
change as a no-op. Checks that need local state, such as which members are connected, run on the member that
proposes the change. `can_add_voter` and similar methods provide the part of those that needs only
replicated state.

A new member replays changes that the others have judged long ago, perhaps with another limit. So it takes
their outcome from the others' member list instead of its own flag (`expect`).

Changes are written to the buckets `members`, `members_removed` and `cluster`, in the same backend batch as
the entry that is being applied.
"""

import json
from collections.abc import Iterable, Iterator
from dataclasses import replace
from typing import Protocol

from etcdpy.proto.names import printable_name
from etcdpy.proto.version import ETCD_VERSION
from etcdpy.raft.messages import ConfChange, ConfChangeType, ConfState
from etcdpy.state.cluster.ids import format_id, parse_id
from etcdpy.state.cluster.member import (
    ChangeContext,
    MalformedMember,
    MemberRecord,
    decode_context,
    decode_member,
    encode_member,
    encode_members,
    go_json,
)
from etcdpy.state.cluster.v2_format import ClusterState
from etcdpy.state.cluster.version import BadVersion, Version
from etcdpy.storage.backend import Bucket

CLUSTER_VERSION_KEY = b"clusterVersion"
DOWNGRADE_KEY = b"downgrade"
REMOVED_VALUE = b"removed"
LEARNERS_MAX_DEFAULT = 1
_FIRST_WITHOUT_3_5 = Version(3, 6)


class MembershipError(Exception):
    """A membership change was refused. The messages match etcd's."""

    text = ""

    def __init__(self) -> None:
        super().__init__(self.text)


class MemberRemoved(MembershipError):
    """The id belongs to a removed member and cannot be used again."""

    text = "membership: ID removed"


class MemberExists(MembershipError):
    """A member with this id exists."""

    text = "membership: ID exists"


class MemberNotFound(MembershipError):
    """No member with this id exists."""

    text = "membership: ID not found"


class PeerUrlExists(MembershipError):
    """Another member already uses one of the peer URLs."""

    text = "membership: peerURL exists"


class MemberNotLearner(MembershipError):
    """Only a learner can be promoted."""

    text = "membership: can only promote a learner member"


class TooManyLearners(MembershipError):
    """The cluster already has as many learners as `--max-learners` allows."""

    text = "membership: too many learner members in cluster"


class CorruptMembership(Exception):
    """The membership in the backend cannot be decoded."""


class BucketWriter(Protocol):
    """The part of the backend that `Membership`, `AuthStore` and extensions use."""

    def put(self, bucket: Bucket, key: bytes, value: bytes) -> None: ...

    def delete(self, bucket: Bucket, key: bytes) -> None: ...

    def get(self, bucket: Bucket, key: bytes) -> bytes | None: ...

    def items(self, bucket: Bucket) -> Iterator[tuple[bytes, bytes]]: ...


class MembershipObserver(Protocol):
    """Callbacks for the membership changes that log entries cause."""

    def configuration_changed(self, change: ConfChange) -> None:
        """Called after a configuration change has been applied."""

    def attributes_published(self, member_id: int) -> None:
        """Called after a member has published its name and client URLs."""

    def version_changed(self) -> None:
        """Called after the cluster version has been set."""


class Membership:
    """The membership in memory. Every change is also written to the backend."""

    def __init__(self, buckets: BucketWriter, *, learners_max: int = LEARNERS_MAX_DEFAULT) -> None:
        self.learners_max = learners_max
        self.observer: MembershipObserver | None = None
        self._buckets = buckets
        self._members: dict[int, MemberRecord] = {}
        self._removed: set[int] = set()
        self.cluster_version: Version | None = None
        self.downgrade_target: Version | None = None
        self._joining_id = 0
        self._expected_ids: frozenset[int] = frozenset()
        self._deferred: dict[int, MemberRecord] = {}
        self._observed_ids: set[int] = set()  # the deferred learners that the observer knows
        self.reload()

    @property
    def members(self) -> list[MemberRecord]:
        """All members, sorted by id."""
        return [self._members[member_id] for member_id in sorted(self._members)]

    @property
    def voters(self) -> list[MemberRecord]:
        return [member for member in self.members if not member.is_learner]

    @property
    def learners(self) -> list[MemberRecord]:
        return [member for member in self.members if member.is_learner]

    @property
    def removed_ids(self) -> frozenset[int]:
        return frozenset(self._removed)

    @property
    def may_include_3_5(self) -> bool:
        """Whether the cluster may include members that run etcd 3.5."""
        return self.cluster_version is None or self.cluster_version < _FIRST_WITHOUT_3_5

    def get(self, member_id: int) -> MemberRecord | None:
        return self._members.get(member_id)

    def __contains__(self, member_id: int) -> bool:
        return member_id in self._members

    def __len__(self) -> int:
        return len(self._members)

    def is_removed(self, member_id: int) -> bool:
        return member_id in self._removed

    def state(self) -> ClusterState:
        """Return members, removed ids and version as one value."""
        return ClusterState(dict(self._members), frozenset(self._removed), self.cluster_version)

    def conf_state(self) -> ConfState:
        """Return the Raft configuration of these members."""
        return ConfState([member.id for member in self.voters], [member.id for member in self.learners])

    def encode_members(self) -> bytes:
        """Encode the JSON array that `GET /members` returns, without the final newline."""
        return encode_members(self._members.values())

    # Changes from the log.

    def expect(self, joining_id: int, member_ids: Iterable[int]) -> None:
        """Prepare a new member for the replay of the log. `member_ids` are those that the others list.

        They have accepted each of those, so the limit does not apply to it. Any other learner that precedes
        the new member was either refused or has been removed. If the limit may have decided that, the learner
        is *deferred*: it is added only when a later entry promotes or removes it.
        """
        self._joining_id = joining_id
        self._expected_ids = frozenset(member_ids)

    def check(self, change: ConfChange) -> None:
        """Check whether a change can be applied. Raises MembershipError."""
        if change.node_id in self._removed:
            raise MemberRemoved
        if change.type in (ConfChangeType.ADD_NODE, ConfChangeType.ADD_LEARNER_NODE):
            context = self._context_of(change)
            if context.is_promote:
                self._check_promote(change.node_id)
            else:
                self._check_add(context.member, change.type)
            return
        if change.node_id not in self._members:
            raise MemberNotFound
        if change.type == ConfChangeType.UPDATE_NODE:
            self._check_urls(self._context_of(change).member.peer_urls, except_id=change.node_id)

    def apply(self, change: ConfChange) -> MemberRecord:
        """Check and apply a change. Return the changed or removed member. Raises MembershipError."""
        if change.node_id in self._deferred and self._promotes_or_removes(change):
            self._save(self._deferred.pop(change.node_id))
        try:
            self.check(change)
        except TooManyLearners:
            if self._is_before_join:
                self._defer(change)
            raise
        member = self._apply(change)
        if self.observer is not None:
            self.observer.configuration_changed(change)
        return member

    @property
    def _is_before_join(self) -> bool:
        return bool(self._joining_id) and self._joining_id not in self._members.keys() | self._removed

    def _promotes_or_removes(self, change: ConfChange) -> bool:
        return change.type == ConfChangeType.REMOVE_NODE or self._context_of(change).is_promote

    def _defer(self, change: ConfChange) -> None:
        # The v2 store's index counts each change, so it cannot wait. The flag is the best guess for it.
        learners = len(self.learners) + len(self._observed_ids & self._deferred.keys())
        if self.observer is not None and learners < self.learners_max:
            self._observed_ids.add(change.node_id)
            self.observer.configuration_changed(change)
        self._deferred[change.node_id] = self._context_of(change).member

    def _apply(self, change: ConfChange) -> MemberRecord:
        if change.type == ConfChangeType.REMOVE_NODE:
            return self._remove(change.node_id)
        context = self._context_of(change)
        if change.type == ConfChangeType.UPDATE_NODE:
            # Only the URLs change. A learner stays a learner, and the member publishes its name itself.
            return self._save(replace(self._members[change.node_id], peer_urls=context.member.peer_urls))
        if context.is_promote:
            return self._save(replace(self._members[change.node_id], is_learner=False))
        return self._save(context.member)

    def publish_attributes(self, member_id: int, name: str, client_urls: Iterable[str]) -> bool:
        """Store a member's published name and client URLs. Return False if the member is unknown."""
        member = self._members.get(member_id)
        if member is not None:
            urls = tuple(map(printable_name, client_urls))
            self._save(replace(member, name=printable_name(name), client_urls=urls))
        elif member_id not in self._deferred:
            return False
        if self.observer is not None:
            self.observer.attributes_published(member_id)
        return True

    def set_cluster_version(self, version: str) -> Version:
        """Store the cluster version. Raises BadVersion."""
        self.cluster_version = Version.parse(version)
        self._buckets.put(Bucket.CLUSTER, CLUSTER_VERSION_KEY, str(self.cluster_version).encode())
        if self.observer is not None:
            self.observer.version_changed()
        return self.cluster_version

    def set_downgrade(self, target: str | None) -> None:
        """Start a downgrade to `target`, or end the downgrade if `target` is None."""
        self.downgrade_target = None if target is None else Version.parse(target)
        fields = {"target-version": target or "", "enabled": target is not None}
        self._buckets.put(Bucket.CLUSTER, DOWNGRADE_KEY, go_json(fields))

    # Checks before a change is proposed (--strict-reconfig-check).

    def can_add_voter(self) -> bool:
        """Return whether the started voters would still form a quorum after adding a voter."""
        started = self._started_voters()
        if started == 1 and len(self.voters) == 1:
            # Without this exception a one-member cluster could never grow: the new quorum is two of two.
            return True
        return started >= quorum(len(self.voters) + 1)

    def can_remove_voter(self, member_id: int) -> bool:
        """Return whether the started voters would still form a quorum after removing this voter.

        The result is False for the last voter.
        """
        rest = [member for member in self.voters if member.id != member_id]
        return sum(member.is_started for member in rest) >= quorum(len(rest))

    def can_promote(self) -> bool:
        """Return whether the started voters plus a promoted learner would form a quorum."""
        return self._started_voters() + 1 >= quorum(len(self.voters) + 1)

    # The backend.

    def reload(self) -> None:
        """Load the membership from the backend."""
        try:
            pairs = [(parse_id(key.decode()), value) for key, value in self._buckets.items(Bucket.MEMBERS)]
            # Take the id from the key, which is always correct. Old versions stored incomplete values.
            self._members = {
                member_id: replace(decode_member(value), id=member_id) for member_id, value in pairs
            }
            self._removed = {parse_id(key.decode()) for key, _ in self._buckets.items(Bucket.MEMBERS_REMOVED)}
            version = self._buckets.get(Bucket.CLUSTER, CLUSTER_VERSION_KEY)
            self.cluster_version = None if version is None else Version.parse(version.decode())
            self.downgrade_target = decode_downgrade(self._buckets.get(Bucket.CLUSTER, DOWNGRADE_KEY))
        except ValueError as error:
            raise CorruptMembership(f"membership in the backend: {error}") from error

    @property
    def is_too_new(self) -> bool:
        """Whether the cluster version is above this release's, which might misinterpret the data."""
        own = Version.parse(ETCD_VERSION).without_patch
        return (
            self.cluster_version is not None and self.downgrade_target is None and self.cluster_version > own
        )

    def replace(self, state: ClusterState) -> None:
        """Replace the members and the version, and add the ids of removed members. Keep any downgrade."""
        for member in self.members:
            if member.id not in state.members:
                self._delete(member.id)
        for member in state.members.values():
            self._save(member)
        for member_id in sorted(state.removed - self._removed):
            self._remember_removed(member_id)
        if state.version is not None:
            self.set_cluster_version(str(state.version))

    def _save(self, member: MemberRecord) -> MemberRecord:
        assert member.id, "member without id"
        self._members[member.id] = member
        self._buckets.put(Bucket.MEMBERS, format_id(member.id).encode(), encode_member(member))
        return member

    def _remove(self, member_id: int) -> MemberRecord:
        member = self._members[member_id]
        self._delete(member_id)
        self._remember_removed(member_id)
        return member

    def _delete(self, member_id: int) -> None:
        del self._members[member_id]
        self._buckets.delete(Bucket.MEMBERS, format_id(member_id).encode())

    def _remember_removed(self, member_id: int) -> None:
        self._removed.add(member_id)
        self._buckets.put(Bucket.MEMBERS_REMOVED, format_id(member_id).encode(), REMOVED_VALUE)

    def _context_of(self, change: ConfChange) -> ChangeContext:
        context = decode_context(change.context)
        if change.type != ConfChangeType.UPDATE_NODE and context.member.id != change.node_id:
            raise MalformedMember(f"change of node {change.node_id:x} with member {context.member.id:x}")
        return context

    def _check_add(self, member: MemberRecord, kind: ConfChangeType) -> None:
        if member.id in self._members:
            raise MemberExists
        self._check_urls(member.peer_urls)
        if kind != ConfChangeType.ADD_LEARNER_NODE or not member.is_learner:
            return
        limit = min(self.learners_max, LEARNERS_MAX_DEFAULT) if self._is_before_join else self.learners_max
        # At the others, a deferred learner may have had this one's place or URL.
        is_in_doubt = bool(self._deferred) and self._is_before_join
        if (is_in_doubt or len(self.learners) >= limit) and member.id not in self._expected_ids:
            raise TooManyLearners

    def _check_promote(self, member_id: int) -> None:
        member = self._members.get(member_id)
        if member is None:
            raise MemberNotFound
        if not member.is_learner:
            raise MemberNotLearner

    def _check_urls(self, urls: Iterable[str], except_id: int | None = None) -> None:
        taken = {url for member in self.members if member.id != except_id for url in member.peer_urls}
        if not taken.isdisjoint(urls):
            raise PeerUrlExists

    def _started_voters(self) -> int:
        return sum(member.is_started for member in self.voters)


def quorum(size: int) -> int:
    return size // 2 + 1


def decode_downgrade(data: bytes | None) -> Version | None:
    if data is None:
        return None
    fields = json.loads(data)
    if not isinstance(fields, dict):
        raise MalformedMember("the downgrade job is not an object")
    if fields.get("enabled") is not True:
        return None
    target = fields.get("target-version")
    if not isinstance(target, str):
        raise BadVersion(f"downgrade target is {target!r}")
    return Version.parse(target)
