"""The members of the clusters that `--in-place` ends.

Nothing stops a member that is running during the recovery, and the result would lack its next writes. But
learners and members without data cannot go on by themselves. The first start checks them, with the peer
certificate that this command lacks.
"""

from collections.abc import Callable, Iterable
from contextlib import suppress
from dataclasses import dataclass, field

from google.protobuf.message import DecodeError

from etcdpy.api.peer.addresses import find_listening, probe
from etcdpy.operations.invocation.errors import CommandError
from etcdpy.raft import codec as raft_codec
from etcdpy.raft.errors import RaftError
from etcdpy.raft.messages import ConfChangeType, EntryType
from etcdpy.state.cluster.ids import parse_id
from etcdpy.state.cluster.member import MemberRecord, decode_context, decode_member
from etcdpy.state.cluster.urls import Url, valid_urls
from etcdpy.storage.backend import Bucket
lazy from etcdpy.raft.messages import Entry
lazy from etcdpy.state.cluster.v2_format import ClusterState
lazy from etcdpy.state.mvcc.key_index import Row


@dataclass(slots=True)
class OldMembers:
    """Collects members from databases and logs.

    Attributes:
        ids: of all members, including removed ones.
        peer_urls: of the members that may be running, by id.
        warnings: why some may be missing.
        learners: the ids of those that do not vote.
    """

    ids: set[int] = field(default_factory=set)
    peer_urls: dict[int, tuple[str, ...]] = field(default_factory=dict)
    warnings: list[str] = field(default_factory=list)
    learners: set[int] = field(default_factory=set)
    client_urls: dict[int, tuple[str, ...]] = field(default_factory=dict)

    @property
    def urls(self) -> set[str]:
        return {url for urls in self.peer_urls.values() for url in urls}

    def add_state(self, state: ClusterState) -> None:
        self.ids.update(state.members, state.removed)
        self.add_members(state.members.values())

    def add_members(self, members: Iterable[MemberRecord]) -> None:
        for member in members:
            self.peer_urls[member.id] = member.peer_urls
            self.client_urls[member.id] = member.client_urls
            (self.learners.add if member.is_learner else self.learners.discard)(member.id)

    def add_buckets(self, rows_of: Callable[[Bucket], Iterable[Row]]) -> None:
        for bucket in (Bucket.MEMBERS, Bucket.MEMBERS_REMOVED):
            for key, value in rows_of(bucket):
                with suppress(ValueError):
                    member_id = parse_id(key.decode())
                    self.ids.add(member_id)
                    if bucket is Bucket.MEMBERS and member_id not in self.peer_urls:
                        self.add_members([decode_member(value)])

    def add_entries(self, entries: Iterable[Entry]) -> None:
        for entry in entries:
            if entry.type is not EntryType.CONF_CHANGE:
                continue
            with suppress(DecodeError, RaftError, ValueError):
                change = raft_codec.decode_conf_change(entry.data)
                self.ids.add(change.node_id)
                if change.type is ConfChangeType.ADD_LEARNER_NODE:
                    self.learners.add(change.node_id)
                elif change.type is ConfChangeType.ADD_NODE:
                    self.learners.discard(change.node_id)
                if change.type is not ConfChangeType.REMOVE_NODE:
                    if urls := decode_context(change.context).member.peer_urls:
                        self.peer_urls[change.node_id] = urls
                elif change.id:  # `--force-new-cluster` sets no id, and those that it removes keep running
                    self.peer_urls.pop(change.node_id, None)


def check_voters_stopped(clusters: Iterable[OldMembers]) -> None:
    """Raise CommandError if a voter with data may be running."""
    voters = {
        url: members.client_urls.get(member_id, ())
        for members in clusters
        for member_id in members.peer_urls.keys() - members.learners
        for url in valid_urls(members.peer_urls[member_id])
    }
    listening = [url for url, error in probe(voters).items() if error is None]
    check_stopped(url for url in listening if not _is_waiting(url, voters[url]))


def _is_waiting(peer_url: Url, client_urls: Iterable[str]) -> bool:
    """A member without data opens only its peer port. One with data accepts clients even without a quorum.

    A firewall may hide the client port from this host, so only a refusal shows that it is closed.
    """
    errors = probe(url for url in valid_urls(client_urls) if peer_url.is_local or not url.is_local).values()
    return bool(errors) and all(isinstance(error, ConnectionRefusedError) for error in errors)


def check_stopped(peer_urls: Iterable[str]) -> None:
    """Raise CommandError if one of these URLs accepts a connection. Silence proves nothing."""
    if listening := find_listening(peer_urls):
        raise CommandError(
            f"a member is still running at {listening}, so nothing was "
            "changed. If its cluster has a quorum, start this member empty with --join instead. Otherwise "
            "stop it first. If another program listens there, pass --skip-peer-check"
        )
