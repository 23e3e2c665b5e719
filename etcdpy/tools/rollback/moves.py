"""Finds a moved value whose only copy a rollback would remove.

A move writes its destination and deletes its source in one revision. A rollback of the destination does not
restore a source outside its selection, or one that it leaves alone because of a conflict.

A compacted revision is not examined. Its rollback needs the archive, which has the value.
"""

from collections import defaultdict
from collections.abc import Iterator, Set
from contextlib import closing, suppress
from typing import NamedTuple

from etcdpy.client import rpcs
from etcdpy.client.errors import PermissionDenied
from etcdpy.client.keys import FIRST_KEY
from etcdpy.client.sync_async import run_sync
from etcdpy.proto import rpc_pb2 as pb
from etcdpy.proto.auth_pb2 import Permission
from etcdpy.tools.changes.limits import may_be_restricted
from etcdpy.tools.changes.plan import KeyState, Plan
from etcdpy.tools.history.past_events import PastEvents
lazy from etcdpy.tools.client import ClusterClient
lazy from etcdpy.tools.history.keys import History


class Move(NamedTuple):
    """A value that `revision` has moved from `source` to `key`. Later moves may follow up to `last`."""

    source: bytes
    key: bytes
    revision: int
    last: int


def find_lost_move(history: History, plan: Plan) -> Move | None:
    """Return a move whose value the plan deletes or overwrites. Raises EtcdError."""
    revisions = {change.mod_revision for change in plan.pending()} - {0}
    if revisions and not history.has(min(revisions) - 1):
        oldest = history.oldest_revision()
        revisions = {revision for revision in revisions if revision > oldest}
    if not revisions:
        return None
    skipped = {*plan.keys(KeyState.MODIFIED), *plan.keys(KeyState.LEASED)}
    sources = defaultdict(list)
    for revision, key in _deletions(history, revisions):
        if key in skipped or not history.selection.contains(key):
            sources[revision].append(key)
    written = defaultdict(list)
    for change in plan.pending() if sources else ():
        written[change.mod_revision].append(change.key)
    for revision in sorted(sources):
        if move := _find_move(history, revision, sources[revision], written[revision]):
            return Move(*move, revision, max(sources))
    return None


def _deletions(history: History, revisions: Set[int]) -> Iterator[tuple[int, bytes]]:
    """Yield (revision, key) for each key that these revisions have deleted, if the user may read it."""
    requests = [
        pb.WatchCreateRequest(
            key=start, range_end=end, start_revision=min(revisions), filters=[pb.WatchCreateRequest.NOPUT]
        )
        for start, end in _readable_ranges(history.client)
    ]
    with suppress(PermissionDenied), closing(PastEvents(history).read(requests, max(revisions))) as events:
        for event in events:
            if event.kv.mod_revision in revisions:
                yield event.kv.mod_revision, event.kv.key


def _readable_ranges(client: ClusterClient) -> set[tuple[bytes, bytes]]:
    """Return the key ranges that the user may read. Reading others would set off an audit alert."""
    everything = {(FIRST_KEY, FIRST_KEY)}
    if not (client.settings.user and may_be_restricted(client.settings)):
        return everything
    if not run_sync(client.caller.token(client.caller.deadline(client.command_timeout))):
        return everything  # authentication is off
    roles = client.try_call(rpcs.USER_GET, pb.AuthUserGetRequest(name=client.settings.user)).roles
    if "root" in roles:
        return everything
    return {
        (permission.key, permission.range_end)
        for role in roles
        for permission in client.try_call(rpcs.ROLE_GET, pb.AuthRoleGetRequest(role=role)).perm
        if permission.permType != Permission.WRITE
    }


def _find_move(
    history: History, revision: int, deleted: list[bytes], written: list[bytes]
) -> tuple[bytes, bytes] | None:
    """Return a deleted key whose value has not returned, and the written key that has got that value."""
    keys_of_value = defaultdict(list)
    for key in written:
        if pair := history.pair(key, revision):
            keys_of_value[pair.value].append(key)
    for source in deleted:
        old = history.pair(source, revision - 1)
        if old is None or not (keys := keys_of_value.get(old.value)):
            continue
        now = history.pair(source, 0)
        if now is None or now.value != old.value:
            same_names = (key for key in keys if source.endswith(key.removeprefix(history.selection.key)))
            return source, next(same_names, keys[0])
    return None
