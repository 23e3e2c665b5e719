"""The quantities that a user can make large.

Each row prepares a new server for a size, and returns the work that is measured.
"""

from collections.abc import Callable
from concurrent.futures import ThreadPoolExecutor
from functools import partial
from typing import Any, NamedTuple

from etcdpy.proto import auth_pb2, lock_pb2
from etcdpy.proto import rpc_pb2 as pb
from tests.support.waiting import eventually

from .scene import PREFIX, PREFIX_END, WAIT_SECONDS_MAX, Scene, get, key, put, wait_for_events

Work = Callable[[], object]
# A single read is too short to measure.
READS = 10
LEASE_SECONDS = 3600


def repeated(scene: Scene, request: pb.RangeRequest | pb.TxnRequest) -> Work:
    return lambda: [scene.call(request) for _ in range(READS)]


def read_prefix(scene: Scene, **fields: Any) -> Work:
    return repeated(scene, pb.RangeRequest(key=PREFIX, range_end=PREFIX_END, **fields))


def txn_puts(scene: Scene, size: int) -> Work:
    return repeated(scene, pb.TxnRequest(success=[put(number) for number in range(size)]))


def txn_gets(scene: Scene, size: int) -> Work:
    scene.fill(size, bytes(2000))
    return repeated(scene, pb.TxnRequest(success=[get(number) for number in range(size)]))


def short_ranges(scene: Scene, count: int) -> list[pb.RequestOp]:
    scene.fill(4 * count)
    return [get(4 * number, range_end=key(4 * number + 4)) for number in range(count)]


def txn_ranges(scene: Scene, size: int) -> Work:
    return repeated(scene, pb.TxnRequest(success=short_ranges(scene, size)))


def txn_nested(scene: Scene, size: int) -> Work:
    """Each nested Txn writes a key and reads a range."""
    reads = short_ranges(scene, size)
    nested = [pb.TxnRequest(success=[put(number), read]) for number, read in enumerate(reads)]
    return repeated(scene, pb.TxnRequest(success=[pb.RequestOp(request_txn=txn) for txn in nested]))


def txn_deletes(scene: Scene, size: int) -> Work:
    scene.fill(4 * size)
    deletes = [pb.DeleteRangeRequest(key=key(4 * n), range_end=key(4 * n + 4)) for n in range(size)]
    operations = [pb.RequestOp(request_delete_range=delete) for delete in deletes]
    return partial(scene.call, pb.TxnRequest(success=operations))


def exists(start: bytes, end: bytes = b"") -> pb.Compare:
    return pb.Compare(key=start, range_end=end, result=pb.Compare.GREATER, version=0)


def txn_compares(scene: Scene, size: int) -> Work:
    scene.fill(size)
    return repeated(scene, pb.TxnRequest(compare=[exists(key(number)) for number in range(size)]))


def txn_range_compares(scene: Scene, size: int) -> Work:
    """Each range overlaps the next one."""
    scene.fill(20 * size)
    compares = [exists(key(20 * number), key(20 * number + 30)) for number in range(size)]
    return repeated(scene, pb.TxnRequest(compare=compares))


def value_bytes(scene: Scene, size: int) -> Work:
    return lambda: [(scene.client.put(key(n), bytes(size)), scene.client.range(key(n))) for n in range(READS)]


def listed_keys(scene: Scene, size: int) -> Work:
    """List all keys. Each list has its own limit, so that a cache of responses serves neither size."""
    scene.fill(size, bytes(100))
    lists = [pb.RangeRequest(key=PREFIX, range_end=PREFIX_END, limit=size + more) for more in range(READS)]
    return lambda: [scene.call(request).count for request in lists]


def versions(scene: Scene, size: int) -> Work:
    """Write versions of one key, read each of them, and compact them."""

    def work() -> None:
        scene.call_all([pb.PutRequest(key=key(0))] * size)
        scene.call_all(pb.RangeRequest(key=key(0), revision=2 + number) for number in range(size))
        scene.call(pb.CompactionRequest(revision=size + 1, physical=True))

    return work


def rewritten_keys(scene: Scene, size: int) -> Work:
    """Read the first page at a revision after which all keys were rewritten."""
    revision = scene.fill(size, bytes(100))
    scene.fill(size, bytes(100))
    return read_prefix(scene, revision=revision, limit=100)


def deleted_keys(scene: Scene, size: int) -> Work:
    """Read the first page at a revision after which all keys were deleted."""
    revision = scene.fill(size, bytes(100))
    scene.client.delete(PREFIX, PREFIX_END)
    return read_prefix(scene, revision=revision, limit=100)


def tombstones(scene: Scene, size: int) -> Work:
    scene.fill(size + 1)
    scene.client.delete(PREFIX, key(size))
    return read_prefix(scene)


def stream_watchers(scene: Scene, size: int) -> Work:
    def work() -> None:
        stream = scene.watch(size)
        for _ in range(READS):
            scene.client.put(key(0))
            wait_for_events(stream, size)

    return work


def revision_keys(scene: Scene, size: int) -> Work:
    """Delete a prefix that has 30 watchers with `prev_kv` on one stream."""
    watchers = 30
    scene.fill(size, bytes(200))
    stream = scene.watch(watchers, prev_kv=True)
    return lambda: (scene.client.delete(PREFIX, PREFIX_END), wait_for_events(stream, watchers * size))


def leases(scene: Scene, size: int) -> Work:
    def work() -> None:
        scene.call_all(pb.LeaseGrantRequest(ID=1 + number, TTL=LEASE_SECONDS) for number in range(size))
        scene.call(pb.LeaseLeasesRequest())
        scene.call_all(pb.LeaseRevokeRequest(ID=1 + number) for number in range(size))

    return work


def lease_keys(scene: Scene, size: int) -> Work:
    def work() -> None:
        scene.call(pb.LeaseGrantRequest(ID=1, TTL=LEASE_SECONDS))
        scene.fill(size, lease=1)
        scene.call(pb.LeaseTimeToLiveRequest(ID=1, keys=True))
        scene.call(pb.LeaseRevokeRequest(ID=1))

    return work


def users(scene: Scene, size: int) -> Work:
    def work() -> None:
        options = auth_pb2.UserAddOptions(no_password=True)
        scene.call_all(pb.AuthUserAddRequest(name=f"user-{n}", options=options) for n in range(size))
        scene.call(pb.AuthUserListRequest())

    return work


def grant_roles(scene: Scene, count: int) -> None:
    """Add the user `user`, with the roles `role-0` and so on."""
    scene.call(pb.AuthUserAddRequest(name="user", password="password"))
    scene.call_all(pb.AuthRoleAddRequest(name=f"role-{number}") for number in range(count))
    scene.call_all(pb.AuthUserGrantRoleRequest(user="user", role=f"role-{n}") for n in range(count))


def permission(number: int) -> pb.AuthRoleGrantPermissionRequest:
    granted = auth_pb2.Permission(permType=auth_pb2.Permission.READWRITE, key=key(number))
    return pb.AuthRoleGrantPermissionRequest(name="role-0", perm=granted)


def enable_auth(scene: Scene) -> None:
    scene.call(pb.AuthUserAddRequest(name="root", password="password"))
    scene.call(pb.AuthUserGrantRoleRequest(user="root", role="root"))
    scene.call(pb.AuthEnableRequest())


def roles(scene: Scene, size: int) -> Work:
    return partial(grant_roles, scene, size)


def permissions(scene: Scene, size: int) -> Work:
    """Grant a role single keys, and read each of them with it."""
    grant_roles(scene, 1)

    def work() -> None:
        scene.call_all(map(permission, range(size)))
        enable_auth(scene)
        scene.client.log_in("user", "password")
        scene.call_all(pb.RangeRequest(key=key(number)) for number in range(size))

    return work


def lock_waiters(scene: Scene, size: int) -> Work:
    """Queue waiters behind a held lock, and pass it through all of them."""
    scene.call_all(pb.LeaseGrantRequest(ID=1 + number, TTL=LEASE_SECONDS) for number in range(size + 1))
    first = scene.call(lock_pb2.LockRequest(name=b"lock", lease=size + 1))

    def take_turn(lease: int) -> None:
        scene.client.delete(scene.call(lock_pb2.LockRequest(name=b"lock", lease=lease)).key)

    def all_wait() -> bool:
        return scene.client.range(b"lock/", b"lock0", count_only=True).count > size

    def work() -> None:
        with ThreadPoolExecutor(size) as pool:
            turns = pool.map(take_turn, range(1, size + 1))
            eventually(all_wait, WAIT_SECONDS_MAX)
            scene.client.delete(first.key)
            list(turns)

    return work


class Quantity(NamedTuple):
    """A row, and the smaller of its two sizes. It has no reference if etcd lacks what it measures."""

    prepare: Callable[[Scene, int], Work]
    size: int
    has_reference: bool = True
    uses_tls: bool = False
    flags: tuple[str, ...] = ()


QUANTITIES = {
    "txn-puts": Quantity(txn_puts, 400),
    "txn-gets": Quantity(txn_gets, 1000),
    "txn-ranges": Quantity(txn_ranges, 400),
    "txn-nested": Quantity(txn_nested, 400),
    "txn-deletes": Quantity(txn_deletes, 1000),
    "txn-compares": Quantity(txn_compares, 1000),
    "txn-range-compares": Quantity(txn_range_compares, 400),
    "value-bytes": Quantity(value_bytes, 140_000),
    "listed-keys": Quantity(listed_keys, 10_000),
    "versions": Quantity(versions, 1000),
    "rewritten-keys": Quantity(rewritten_keys, 10_000),
    "deleted-keys": Quantity(deleted_keys, 10_000),
    "tombstones": Quantity(tombstones, 10_000),
    "stream-watchers": Quantity(stream_watchers, 500),
    "revision-keys": Quantity(revision_keys, 3000),
    "leases": Quantity(leases, 1000),
    "lease-keys": Quantity(lease_keys, 5000),
    "users": Quantity(users, 200),
    "roles": Quantity(roles, 200),
    "permissions": Quantity(permissions, 200),
    "lock-waiters": Quantity(lock_waiters, 50),
}
