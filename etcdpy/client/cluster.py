"""The Cluster and Maintenance services: members, status, alarms, defragmentation, snapshots, downgrades.

Requests about one member (`status`, `hash_kv`, `defragment`, `snapshot`) go to the current endpoint. Use
`client.at(endpoint)` to address a different member.
"""

import hashlib
from collections.abc import AsyncIterator, Iterable
from dataclasses import dataclass
from pathlib import Path
from typing import BinaryIO, Final, Literal

from etcdpy.client import rpcs
from etcdpy.client.base import Calls
from etcdpy.client.catching_up import catch_up
from etcdpy.client.errors import DataLoss, EtcdError
from etcdpy.client.results import Header, header_from
from etcdpy.client.sync_async import sync_or_async, sync_or_async_iterator
from etcdpy.foundation.fsync import sync_file, sync_name
from etcdpy.foundation.private_files import open_private
from etcdpy.proto import rpc_pb2 as pb
lazy from etcdpy.client.transport.member_follower import usable_endpoints

AlarmKind = Literal["nospace", "corrupt"]
_ALARMS: Final[dict[AlarmKind, pb.AlarmType]] = {"nospace": pb.NOSPACE, "corrupt": pb.CORRUPT}
_ALARM_BY_TYPE: Final = {int(number): kind for kind, number in _ALARMS.items()}
DowngradeAction = Literal["validate", "enable", "cancel"]
_DOWNGRADES: Final[dict[DowngradeAction, pb.DowngradeRequest.DowngradeAction]] = {
    "validate": pb.DowngradeRequest.VALIDATE,
    "enable": pb.DowngradeRequest.ENABLE,
    "cancel": pb.DowngradeRequest.CANCEL,
}
# A snapshot consists of a whole number of database blocks, followed by their SHA-256.
_BLOCK_BYTES: Final = 512
_DIGEST_BYTES: Final = hashlib.sha256().digest_size


@dataclass(slots=True)
class Member:
    """A member of the cluster. It has no name and no client URLs until it has started."""

    id: int
    name: str
    peer_urls: list[str]
    client_urls: list[str]
    is_learner: bool


@dataclass(slots=True)
class Status:
    """The status of one member. Sizes are in bytes.

    Attributes:
        db_size, db_size_in_use: the size of the database file, and how much of it `defragment` would keep.
        leader: the id of the leader according to this member; 0 for none.
        raft_index, raft_applied_index: the indexes of the last committed and the last applied log entry.
        errors: one message for each active alarm, plus a message if there is no leader.
    """

    header: Header
    version: str
    db_size: int
    db_size_in_use: int
    db_size_quota: int
    leader: int
    raft_index: int
    raft_term: int
    raft_applied_index: int
    is_learner: bool
    errors: list[str]
    storage_version: str

    @property
    def is_leader(self) -> bool:
        """Whether the member that responded is the leader."""
        return self.leader != 0 and self.leader == self.header.member_id


@dataclass(slots=True)
class HashKv:
    """A hash of the revisions from `compact_revision` to `hash_revision`. Healthy members agree on it."""

    header: Header
    hash: int
    compact_revision: int
    hash_revision: int


@dataclass(frozen=True, slots=True)
class Alarm:
    """An active alarm. The cluster rejects puts until the alarm is cleared, for example with `disarm`."""

    member_id: int
    kind: AlarmKind


class ClusterCalls(Calls):
    """The Cluster and Maintenance services."""

    # Members.

    @sync_or_async
    async def member_list(self, *, linearizable: bool = True) -> list[Member]:
        """Return all members. With `linearizable=False`, return the contacted member's local list."""
        response = await self._send(rpcs.MEMBER_LIST, pb.MemberListRequest(linearizable=linearizable))
        return [_member(member) for member in response.members]

    @sync_or_async
    async def member_add(self, peer_urls: Iterable[str], *, learner: bool = False) -> Member:
        """Add a member to the cluster. Call this before you start the new member."""
        request = pb.MemberAddRequest(peerURLs=list(peer_urls), isLearner=learner)
        return _member((await self._send(rpcs.MEMBER_ADD, request)).member)

    @sync_or_async
    async def member_remove(self, member_id: int) -> list[Member]:
        """Remove a member and return the remaining ones."""
        response = await self._send(rpcs.MEMBER_REMOVE, pb.MemberRemoveRequest(ID=member_id))
        return [_member(member) for member in response.members]

    @sync_or_async
    async def member_update(self, member_id: int, peer_urls: Iterable[str]) -> list[Member]:
        """Change the peer URLs of a member."""
        request = pb.MemberUpdateRequest(ID=member_id, peerURLs=list(peer_urls))
        return [_member(member) for member in (await self._send(rpcs.MEMBER_UPDATE, request)).members]

    @sync_or_async
    async def member_promote(self, member_id: int) -> list[Member]:
        """Promote a learner to a voting member."""
        response = await self._send(rpcs.MEMBER_PROMOTE, pb.MemberPromoteRequest(ID=member_id))
        return [_member(member) for member in response.members]

    @sync_or_async
    async def sync_endpoints(self) -> tuple[str, ...]:
        """Replace the endpoints with the client URLs that the voters advertise, and return them.

        If the client is using a read replica, the replica's URLs come first, so that it stays there.
        A client with TLS omits URLs without it, and a client of another machine omits those of localhost.
        If no URL is left, the endpoints do not change.
        """
        response = await self._send(rpcs.MEMBER_LIST, pb.MemberListRequest(linearizable=True))
        in_use = [
            member
            for member in response.members
            if member.isLearner and response.header.member_id == member.ID
        ]
        voters = [member for member in response.members if not member.isLearner]
        urls = tuple(url for member in in_use + voters for url in member.clientURLs)
        if usable := usable_endpoints(self._caller.settings, urls):
            self._caller.set_endpoints(endpoint.text for endpoint in usable)
        return self._caller.endpoints

    # Maintenance.

    @sync_or_async
    async def status(self) -> Status:
        """Return the version, sizes and Raft position of one member."""
        response = await self._send(rpcs.STATUS, pb.StatusRequest())
        return Status(
            header=header_from(response.header),
            version=response.version,
            db_size=response.dbSize,
            db_size_in_use=response.dbSizeInUse,
            db_size_quota=response.dbSizeQuota,
            leader=response.leader,
            raft_index=response.raftIndex,
            raft_term=response.raftTerm,
            raft_applied_index=response.raftAppliedIndex,
            is_learner=response.isLearner,
            errors=list(response.errors),
            storage_version=response.storageVersion,
        )

    @sync_or_async
    async def hash_kv(self, revision: int = 0) -> HashKv:
        """Return the hash of one member's keys up to a revision; 0 means the current revision."""
        response = await self._send(rpcs.HASH_KV, pb.HashKVRequest(revision=revision))
        return HashKv(
            header_from(response.header), response.hash, response.compact_revision, response.hash_revision
        )

    @sync_or_async
    async def defragment(self) -> None:
        """Defragment one member's database, which returns unused space to the file system."""
        await self._send(rpcs.DEFRAGMENT, pb.DefragmentRequest())

    @sync_or_async
    async def move_leader(self, member_id: int) -> None:
        """Transfer the leadership to another member. The request goes to the current leader."""
        await self._send(
            rpcs.MOVE_LEADER, pb.MoveLeaderRequest(targetID=member_id), endpoint=await self._leader()
        )

    async def _leader(self) -> str | None:
        """Return the leader's endpoint if it is among this client's endpoints."""
        if self._endpoint is not None or len(self.endpoints) == 1:
            return None
        for endpoint in self.endpoints:
            try:
                status = await self._send(rpcs.STATUS, pb.StatusRequest(), endpoint=endpoint, timeout=2.0)
            except EtcdError:
                continue
            if status.leader == status.header.member_id:
                return endpoint
        return None

    @sync_or_async
    async def alarms(self) -> list[Alarm]:
        """Return the active alarms."""
        return await self._alarms()

    async def _alarms(self) -> list[Alarm]:
        response = await self._send(rpcs.ALARM, pb.AlarmRequest(action=pb.AlarmRequest.GET), repeatable=True)
        return [Alarm(alarm.memberID, _ALARM_BY_TYPE[int(alarm.alarm)]) for alarm in response.alarms]

    @sync_or_async
    async def disarm(self, *alarms: Alarm) -> list[Alarm]:
        """Deactivate these alarms, or all if none are given, and return those that were active."""
        disarmed = []
        for alarm in alarms or await self._alarms():
            request = pb.AlarmRequest(
                action=pb.AlarmRequest.DEACTIVATE, memberID=alarm.member_id, alarm=_ALARMS[alarm.kind]
            )
            if (await self._send(rpcs.ALARM, request)).alarms:
                disarmed.append(alarm)
        return disarmed

    @sync_or_async
    async def downgrade(self, action: DowngradeAction, version: str = "") -> str:
        """Validate, enable or cancel a downgrade to version `X.Y` and return the cluster's version."""
        request = pb.DowngradeRequest(action=_DOWNGRADES[action], version=version)
        return (await self._send(rpcs.DOWNGRADE, request, repeatable=action == "validate")).version

    # Snapshots.

    @sync_or_async_iterator
    async def snapshot(self, *, serializable: bool = False) -> AsyncIterator[bytes]:
        """Stream a member's database in chunks. The last 32 bytes are the SHA-256 of the preceding data.

        Args:
            serializable: skip the check that the member has all acknowledged writes, which needs a quorum.
        """
        async for response in await self._open_snapshot(serializable=serializable):
            yield response.blob

    async def _open_snapshot(self, *, serializable: bool) -> AsyncIterator[pb.SnapshotResponse]:
        endpoint = None if serializable else await catch_up(self._caller, self._endpoint, self._timeout)
        return self._receive(rpcs.SNAPSHOT, pb.SnapshotRequest(), endpoint=endpoint)

    @sync_or_async
    async def save_snapshot(self, path: str | Path, *, serializable: bool = False) -> int:
        """Save a member's database to a file and return its size in bytes.

        The file appears only when it is complete, and only its owner can read it. Restore it with
        `etcdutl snapshot restore` or `etcdpyutl snapshot restore`.

        Args:
            serializable: see `snapshot`.

        Raises:
            DataLoss: the snapshot does not match its SHA-256 checksum.
            OSError: the file cannot be written.
        """
        path = Path(path)
        part = path.with_name(path.name + ".part")
        blocking = self._caller.transport.run_blocking
        file = await blocking(lambda: open(part, "wb", opener=open_private))  # noqa: SIM115
        try:
            digest = hashlib.sha256()
            tail = b""
            total = 0
            async for response in await self._open_snapshot(serializable=serializable):
                file.write(response.blob)
                total += len(response.blob)
                tail += response.blob
                digest.update(tail[:-_DIGEST_BYTES])
                tail = tail[-_DIGEST_BYTES:]
            if total % _BLOCK_BYTES != _DIGEST_BYTES or digest.digest() != tail:
                raise DataLoss(f"the snapshot of {total} bytes does not match its own SHA-256")
            await blocking(lambda: _finish(file, part, path))
        finally:
            file.close()
            part.unlink(missing_ok=True)
        return total


def _finish(file: BinaryIO, part: Path, path: Path) -> None:
    file.flush()
    sync_file(file.fileno())
    file.close()  # Windows cannot rename an open file
    part.replace(path)
    sync_name(path)


def _member(message: pb.Member) -> Member:
    return Member(
        message.ID, message.name, list(message.peerURLs), list(message.clientURLs), message.isLearner
    )
