"""The clients of a run. They reach the members through the relays, and record all that they see.

Each member has a client that stays with it, also while it is cut off. Two more clients have all endpoints and
the library's default timeouts and retries. Every loop pauses between its calls, which limits the load.
"""

import asyncio
import contextlib
import itertools
import random
import time
from typing import TYPE_CHECKING

import grpc

from etcdpy.client import AsyncClient, EtcdError, Settings, compare, op, prefix, results, rpcs
from etcdpy.proto import rpc_pb2 as pb
from tests.faults.history import LEASE_PREFIX, Change, History, LeaseEnd, Operation, Outcome, Promise
from tests.faults.schedule import cancel

if TYPE_CHECKING:
    from collections.abc import AsyncIterator, Iterable

    from etcdpy.client import Event, KeyValue
    from tests.faults.cluster import FaultyCluster

PAUSE_S = 0.12
TTL_S = 2
# Keys change often, so that few writes with an unknown outcome could explain a repeated write of equal value.
KEYS, OPERATIONS_PER_KEY_SET = 3, 100
# Most are shorter than an election, so that a member keeps receiving requests while it is cut off.
TIMEOUTS_S = (0.3, 0.3, 1.0, 3.0)
WRITE_KINDS = ("put", "put", "put same value", "delete", "compare and swap")
# A stream with one request. `keep_alive_once` does the same, but does not return the header.
RENEW = rpcs.UnaryRpc(
    rpcs.LEASE_KEEP_ALIVE.path, pb.LeaseKeepAliveRequest, pb.LeaseKeepAliveResponse, repeatable=True
)
CHANNEL_OPTIONS = (
    ("grpc.enable_http_proxy", 0),
    ("grpc.use_local_subchannel_pool", 1),
    ("grpc.initial_reconnect_backoff_ms", 100),
    ("grpc.max_reconnect_backoff_ms", 300),
    ("grpc.max_receive_message_length", -1),
)


class Load:
    """Readers, writers, lease holders and watchers."""

    def __init__(self, cluster: FaultyCluster, history: History, seed: int) -> None:
        self._cluster, self._history = cluster, history
        self._rng = random.Random(seed)
        self._numbers = itertools.count(1)
        self._mod_revisions: dict[str, int] = {}
        self._is_stopping = False
        self._callers: list[asyncio.Task[None]] = []

    @contextlib.asynccontextmanager
    async def running(self) -> AsyncIterator[None]:
        endpoints = [node.client_relay.endpoint for node in self._cluster.nodes]
        clients = {
            node.name: AsyncClient(settings=Settings(endpoints=(endpoint,), require_leader=False))
            for node, endpoint in zip(self._cluster.nodes, endpoints, strict=True)
        }
        pinned = list(clients.values())
        clients |= {"any1": AsyncClient(endpoints), "any2": AsyncClient(endpoints[::-1])}
        async with contextlib.AsyncExitStack() as stack:
            for name, client in clients.items():
                await stack.enter_async_context(client)
                loops = [self._call(name, client, kinds) for kinds in (("get",), WRITE_KINDS, WRITE_KINDS)]
                self._callers += map(asyncio.create_task, [*loops, self._hold_leases(name, client)])
                self._history.watches[name] = []
                watch = (
                    self._watch_member(name, *client.endpoints)
                    if client in pinned
                    else self._watch(name, client)
                )
                stack.push_async_callback(cancel, asyncio.create_task(watch))
            self._callers.append(asyncio.create_task(self._move_leases(pinned)))
            stack.push_async_callback(cancel, *self._callers)
            yield

    async def stop_calls(self) -> None:
        """Let the running calls finish, and start no others. The watchers continue."""
        self._is_stopping = True
        await asyncio.gather(*self._callers)

    async def _pause(self) -> bool:
        """Wait before the next call. Return whether the run continues."""
        await asyncio.sleep(self._rng.uniform(0, 2 * PAUSE_S))
        return not self._is_stopping

    def _with_timeout(self, client: AsyncClient) -> AsyncClient:
        return client.within(self._rng.choice(TIMEOUTS_S)) if len(client.endpoints) == 1 else client

    # Keys.

    async def _call(self, name: str, client: AsyncClient, kinds: tuple[str, ...]) -> None:
        while await self._pause():
            await self._execute(client, self._new_operation(name, self._rng.choice(kinds)))

    def _new_operation(self, name: str, kind: str) -> Operation:
        number = next(self._numbers)
        key = f"key/{number // OPERATIONS_PER_KEY_SET}/{self._rng.randrange(KEYS)}"
        value = f"{name}-{number}"
        if kind == "compare and swap":
            writes = ((key, value), (f"{key}/copy", value))
            return Operation(name, kind, key, writes, self._mod_revisions.get(key, 0))
        values = {"get": [], "put": [value], "put same value": ["same"], "delete": [None]}[kind]
        return Operation(name, kind, key, tuple((key, one) for one in values))

    async def _execute(self, client: AsyncClient, operation: Operation, lease: int = 0) -> None:
        self._history.operations.append(operation)
        operation.start = time.monotonic()
        try:
            operation.revision, seen = await _send(self._with_timeout(client), operation, lease)
        except EtcdError as error:
            operation.outcome = Outcome.UNKNOWN if error.maybe_applied else Outcome.FAILED
            operation.error = error.text
        else:
            operation.outcome, operation.seen = Outcome.OK, seen and state_of(seen)
        operation.end = time.monotonic()

    # Leases.

    async def _hold_leases(self, name: str, client: AsyncClient) -> None:
        """Grant a lease, attach a key, renew the lease for a while, and let it expire."""
        while await self._pause():
            if lease := await self._grant(self._with_timeout(client)):
                until, key = time.monotonic() + self._rng.choice((0.5, 3, 10, 30)), f"{LEASE_PREFIX}{lease}"
                await self._execute(client, Operation(name, "put with lease", key, ((key, name),)), lease)
                while await self._pause() and time.monotonic() < until:
                    if not await self._renew(self._with_timeout(client), lease):
                        break

    async def _move_leases(self, clients: list[AsyncClient]) -> None:
        """Renew a new lease at all members, as after a failover. Some may not have learnt of the grant."""
        clients = [one.within(min(TIMEOUTS_S)) for one in clients]
        while await self._pause():
            if lease := await self._grant(self._rng.choice(clients)):
                await asyncio.gather(*(self._renew(one, lease) for one in clients))

    async def _grant(self, client: AsyncClient) -> int:
        """Return the id of a new lease, or 0 after an error."""
        sent_at = time.monotonic()
        try:
            response = await client.call(rpcs.LEASE_GRANT, pb.LeaseGrantRequest(TTL=TTL_S))
        except EtcdError:
            return 0
        self._history.promises.append(Promise(response.ID, sent_at, response.TTL, response.header.raft_term))
        return response.ID

    async def _renew(self, client: AsyncClient, lease: int) -> bool:
        """Renew a lease once. Return False if the response says that it is gone."""
        sent_at = time.monotonic()
        try:
            response = await client.call(RENEW, pb.LeaseKeepAliveRequest(ID=lease))
        except EtcdError:
            return True
        if response.TTL > 0:
            self._history.promises.append(Promise(lease, sent_at, response.TTL, response.header.raft_term))
        else:
            self._history.lease_ends.append(LeaseEnd(lease, time.monotonic(), response.header.raft_term))
        return response.TTL > 0

    # Watches.

    async def _watch(self, name: str, client: AsyncClient) -> None:
        """Watch with the library, which resumes at any member."""
        async with await client.within(None).watch(prefix(""), start_revision=1) as watch:
            async for batch in watch.batches():
                self._record(name, batch.events)

    async def _watch_member(self, name: str, endpoint: str) -> None:
        """Watch one member without the library, which could hide a repeated event."""
        received = self._history.watches[name]
        async with grpc.aio.insecure_channel(endpoint, CHANNEL_OPTIONS) as channel:
            open_stream = channel.unary_stream(
                "/etcdserverpb.Watch/Watch", pb.WatchRequest.SerializeToString, pb.WatchResponse.FromString
            )
            while True:
                start = received[-1].revision + 1 if received else 1
                create = pb.WatchCreateRequest(key=b"\0", range_end=b"\0", start_revision=start)
                with contextlib.suppress(grpc.RpcError):
                    async for response in open_stream(pb.WatchRequest(create_request=create)):
                        self._history.resumed_watches += response.created and start > 1
                        self._record(name, map(results.event, response.events))
                await asyncio.sleep(PAUSE_S)

    def _record(self, name: str, events: Iterable[Event]) -> None:
        for change in map(change_of, events):
            self._history.watches[name].append(change)
            self._mod_revisions[change.key] = 0 if change.value is None else change.revision
            if change.value is None and change.key.startswith(LEASE_PREFIX):
                lease = int(change.key.removeprefix(LEASE_PREFIX))
                self._history.lease_ends.append(LeaseEnd(lease, time.monotonic()))


async def _send(client: AsyncClient, operation: Operation, lease: int) -> tuple[int, KeyValue | None]:
    """Return the revision of the response, and the state of the key before the operation."""
    key = operation.key
    if not operation.writes:
        found = await client.get(key)
        return found.header.revision, found.kv
    if operation.expected is not None:
        puts = [op.put(*write) for write in operation.writes]
        condition = compare.mod_revision(key, "==", operation.expected)
        txn = await client.txn(condition, [op.get(key), *puts], op.get(key))
        return txn.header.revision, txn.results[0].kv
    if (value := operation.writes[0][1]) is None:
        deleted = await client.delete(key, prev_kv=True)
        return deleted.header.revision, next(iter(deleted.prev_kvs), None)
    put = await client.put(key, value, lease=lease, prev_kv=True)
    return put.header.revision, put.prev_kv


def state_of(kv: KeyValue) -> Change:
    return Change(kv.mod_revision, kv.key.decode(), kv.value.decode(), kv.version)


def change_of(event: Event) -> Change:
    return state_of(event.kv) if event.type == "put" else state_of(event.kv)._replace(value=None)
