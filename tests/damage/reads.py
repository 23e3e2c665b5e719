"""Every way in which stored data leaves a member. Each read returns a list of items, or raises RpcError."""

from typing import TYPE_CHECKING

import grpc

from etcdpy.proto import backup_pb2
from etcdpy.proto import rpc_pb2 as pb
from etcdpy.storage.bolt import BoltFile
from tests.operations.backup.drill import run_utl
from tests.support.client import Client, Refusal

if TYPE_CHECKING:
    from collections.abc import Callable
    from pathlib import Path

    from etcdpy.proto.kv_pb2 import KeyValue

EVERYTHING = (b"\0", b"\0")
# The buckets of a snapshot that writes of keys do not change.
QUIET_BUCKETS = (b"lease", b"members", b"members_removed", b"cluster", b"auth", b"authUsers", b"authRoles")
CALL_SECONDS_MAX = 5


class Reads:
    """Reads of the revisions from `first` to `last`, whose results later writes do not change.

    Args:
        keys: keys that are read one by one, and whose values stay the same.
        archive: the directory of the continuous backup.
    """

    def __init__(self, first: int, last: int, keys: list[bytes], archive: Path) -> None:
        self._first, self._last, self._keys, self._archive = first, last, keys, archive
        self.all: dict[str, Callable[[Client], list[object] | None]] = {
            "list": lambda client: self._list(client, last),
            "old list": lambda client: self._list(client, first),
            "get": self._get,
            "watch": self._watch,
            "accounts": self._accounts,
            "leases": self._leases,
            "snapshot": self._snapshot,
            "backup": self._backup,
        }

    def read(self, name: str, client: Client) -> list[object] | None:
        """Return the items, or None if the member has refused."""
        try:
            return self.all[name](client)
        except grpc.RpcError:
            return None

    def _list(self, client: Client, revision: int) -> list[object]:
        response = client.range(*EVERYTHING, revision=revision, serializable=True)
        return [_record(one) for one in response.kvs]

    def _get(self, client: Client) -> list[object]:
        found = [(key, client.range(key, serializable=True).kvs) for key in self._keys]
        return [(key, one.key, one.value, one.create_revision) for key, kvs in found for one in kvs]

    def _watch(self, client: Client) -> list[object]:
        """Return the events with their previous records. A stream that breaks returns the first ones."""
        stream = client.watch_stream()

        def events() -> list[pb.Event]:
            return [event for response in stream.responses for event in response.events]

        def has_ended() -> bool:
            is_complete = any(event.kv.mod_revision >= self._last for event in events()[-1:])
            return is_complete or any(response.canceled for response in stream.responses)

        stream.create(key=b"\0", range_end=b"\0", start_revision=self._first + 1, prev_kv=True)
        stream.wait(has_ended, CALL_SECONDS_MAX)
        stream.close()
        wanted = [event for event in events() if event.kv.mod_revision <= self._last]
        return [_record(one) for event in wanted for one in (event.kv, event.prev_kv) if one.key]

    def _accounts(self, client: Client) -> list[object]:
        users = client.call(pb.AuthUserListRequest(), CALL_SECONDS_MAX).users
        roles = client.call(pb.AuthRoleListRequest(), CALL_SECONDS_MAX).roles
        return [
            *((one, *client.call(pb.AuthUserGetRequest(name=one), CALL_SECONDS_MAX).roles) for one in users),
            *(
                (one, str(client.call(pb.AuthRoleGetRequest(role=one), CALL_SECONDS_MAX).perm))
                for one in roles
            ),
        ]

    def _leases(self, client: Client) -> list[object]:
        ids = sorted(one.ID for one in client.call(pb.LeaseLeasesRequest(), CALL_SECONDS_MAX).leases)
        leases = [client.call(pb.LeaseTimeToLiveRequest(ID=one, keys=True), CALL_SECONDS_MAX) for one in ids]
        return [(one.ID, one.grantedTTL, *sorted(one.keys)) for one in leases]

    def _snapshot(self, client: Client) -> list[object] | None:
        data = client.snapshot()
        return None if isinstance(data, Refusal) else self._rows(data)

    def _backup(self, client: Client) -> list[object]:
        """Make the member upload a base snapshot, and return what a restore from that base contains."""
        base = client.call(backup_pb2.MakeBaseRequest())
        file = self._archive.with_name("exported.db")
        file.unlink(missing_ok=True)
        chosen = (f"--timeline={base.timeline}", f"--index={base.index}")
        done = run_utl("backup", "export", self._archive.as_uri(), file, *chosen)
        assert done.code == 0, done.errors
        return self._rows(file.read_bytes())

    def _rows(self, snapshot: bytes) -> list[object]:
        file = BoltFile(snapshot)
        records = [row for row in file.items(b"key") if int.from_bytes(row[0][:8], "big") <= self._last]
        return [*records, *((bucket, *row) for bucket in QUIET_BUCKETS for row in file.items(bucket))]


def _record(one: KeyValue) -> tuple[object, ...]:
    return one.key, one.value, one.create_revision, one.mod_revision, one.version, one.lease
