"""The Lock and Election services, tested on etcd and on etcdpy."""

from contextlib import closing, contextmanager
from itertools import count
from typing import TYPE_CHECKING, Any

import grpc
import pytest

from etcdpy.proto import election_pb2 as el
from etcdpy.proto import lock_pb2 as lk
from etcdpy.proto import rpc_pb2 as pb
from tests.support.client import OPTIONS, Client
from tests.support.scrape import scrape
from tests.support.waiting import eventually

if TYPE_CHECKING:
    from collections.abc import Iterator

    from google.protobuf.message import Message

    from tests.support.client import WatchStream
    from tests.support.server import Server

pytestmark = pytest.mark.land


SECONDS_MAX = 60.0
# Long enough for the write of a waiter's key on a busy machine.
DEADLINE_SECONDS = 3.0
LEASE_SECONDS = 600
NO_LEASE = "etcdserver: requested lease not found"
_numbers = count(1)

METHODS: dict[type[Message], tuple[str, type[Message]]] = {
    lk.LockRequest: ("/v3lockpb.Lock/Lock", lk.LockResponse),
    lk.UnlockRequest: ("/v3lockpb.Lock/Unlock", lk.UnlockResponse),
    el.CampaignRequest: ("/v3electionpb.Election/Campaign", el.CampaignResponse),
    el.ProclaimRequest: ("/v3electionpb.Election/Proclaim", el.ProclaimResponse),
    el.LeaderRequest: ("/v3electionpb.Election/Leader", el.LeaderResponse),
    el.ResignRequest: ("/v3electionpb.Election/Resign", el.ResignResponse),
}


class LockClient:
    """Calls the Lock and Election services, and reads the keys that they create."""

    def __init__(self, endpoint: str, channel: grpc.Channel, client: Client) -> None:
        self.client = client
        self._endpoint = endpoint
        self._channel = channel

    def start(self, request: Message, timeout: float = SECONDS_MAX) -> Any:
        """Start a call and return its future."""
        path, response = METHODS[type(request)]
        method = self._channel.unary_unary(
            path,
            request_serializer=type(request).SerializeToString,
            response_deserializer=response.FromString,
        )
        return method.future(request, timeout=timeout)

    def start_waiting(self, request: Message) -> Any:
        """Start a call inside `watching`, and return its future once the server waits for the key before it.

        The event of the new key is too early a sign: a server keeps the key of a call that is cancelled
        before the write is answered.
        """
        eventually(lambda: self._watchers() == 1)
        call = self.start(request)
        eventually(lambda: self._watchers() == 2)
        return call

    def _watchers(self) -> float:
        return scrape(self._endpoint).value("etcd_debugging_mvcc_watcher_total")

    def call(self, request: Message) -> Any:
        return self.start(request).result()

    def error(self, request: Message, timeout: float = SECONDS_MAX) -> tuple[str, str]:
        """Make a call that fails. Return code and text of the error."""
        error: Any = self.start(request, timeout).exception()
        assert isinstance(error, grpc.RpcError), error
        return error.code().name, error.details()

    def observe(self, name: bytes) -> Any:
        """Return a stream of leaders."""
        method = self._channel.unary_stream(
            "/v3electionpb.Election/Observe",
            request_serializer=el.LeaderRequest.SerializeToString,
            response_deserializer=el.LeaderResponse.FromString,
        )
        return method(el.LeaderRequest(name=name), timeout=SECONDS_MAX)

    def lease(self) -> int:
        request = pb.LeaseGrantRequest(TTL=LEASE_SECONDS)
        return self.client.ask(request, pb.LeaseGrantResponse).ID

    def keys(self, name: bytes) -> list[bytes]:
        return [kv.key for kv in self.client.range(name + b"/", name + b"0").kvs]

    @contextmanager
    def watching(self, name: bytes) -> Iterator[WatchStream]:
        """Watch the keys of a lock or election."""
        with closing(self.client.watch_stream()) as stream:
            stream.create(key=name + b"/", range_end=name + b"0")
            assert stream.wait(lambda: len(stream.responses) == 1)
            yield stream


def wait_for_events(stream: WatchStream, number: int) -> bool:
    return stream.wait(lambda: sum(len(response.events) for response in stream.responses) >= number)


@pytest.fixture
def locks(either_server: Server, either_client: Client) -> Iterator[LockClient]:
    with grpc.insecure_channel(either_server.endpoint, options=OPTIONS) as channel:
        yield LockClient(either_server.endpoint, channel, either_client)


@pytest.fixture
def name() -> bytes:
    """A name that no other test uses."""
    return b"name%d" % next(_numbers)


def test_free_lock_is_acquired(locks: LockClient, name: bytes) -> None:
    lease = locks.lease()
    before = locks.client.revision()
    first = locks.call(lk.LockRequest(name=name, lease=lease))
    assert first.key == name + b"/%x" % lease
    assert first.header.revision == before + 1
    again = locks.call(lk.LockRequest(name=name, lease=lease))
    assert (again.key, again.header.revision) == (first.key, before + 1)
    (kv,) = locks.client.range(first.key).kvs
    assert (kv.value, kv.lease, kv.version) == (b"", lease, 1)
    assert locks.call(lk.UnlockRequest(key=first.key)).header.revision == before + 2
    assert locks.call(lk.UnlockRequest(key=first.key)).header.revision == before + 2


def test_lock_without_a_lease(locks: LockClient, name: bytes) -> None:
    response = locks.call(lk.LockRequest(name=name))
    (kv,) = locks.client.range(response.key).kvs
    assert response.key == name + b"/%x" % kv.lease
    left = locks.client.ask(pb.LeaseTimeToLiveRequest(ID=kv.lease), pb.LeaseTimeToLiveResponse)
    assert left.grantedTTL == 60


def test_locks_are_granted_in_request_order(locks: LockClient, name: bytes) -> None:
    leases = [locks.lease() for _ in range(3)]
    with locks.watching(name) as stream:
        calls = []
        for number, lease in enumerate(leases, 1):
            calls.append(locks.start(lk.LockRequest(name=name, lease=lease)))
            assert wait_for_events(stream, number)
        for number, call in enumerate(calls):
            response = call.result()
            assert response.key == name + b"/%x" % leases[number]
            # The first response has the revision of the write, the others that of a read after waiting.
            written = stream.responses[number + 1].events[0].kv.mod_revision
            assert response.header.revision >= written + number
            assert not any(later.done() for later in calls[number + 1 :])
            locks.call(lk.UnlockRequest(key=response.key))
    assert locks.keys(name) == []


def test_revoked_lease_releases_the_lock(locks: LockClient, name: bytes) -> None:
    first, second = locks.lease(), locks.lease()
    locks.call(lk.LockRequest(name=name, lease=first))
    with locks.watching(name) as stream:
        waiting = locks.start(lk.LockRequest(name=name, lease=second))
        assert wait_for_events(stream, 1)
    before = locks.client.revision()
    locks.client.call(pb.LeaseRevokeRequest(ID=first))
    assert waiting.result().header.revision > before
    assert waiting.result().key == name + b"/%x" % second


def test_waiting_lock_with_revoked_lease_fails(locks: LockClient, name: bytes) -> None:
    first, second = locks.lease(), locks.lease()
    held = locks.call(lk.LockRequest(name=name, lease=first))
    with locks.watching(name) as stream:
        waiting = locks.start(lk.LockRequest(name=name, lease=second))
        assert wait_for_events(stream, 1)
    locks.client.call(pb.LeaseRevokeRequest(ID=second))
    locks.call(lk.UnlockRequest(key=held.key))
    error: Any = waiting.exception()
    assert (error.code().name, error.details()) == ("UNKNOWN", "mutex: session is expired")


@pytest.mark.release
@pytest.mark.parametrize("kind", ["cancel", "deadline"])
def test_cancelled_lock_request_deletes_its_key(locks: LockClient, name: bytes, kind: str) -> None:
    first, second, third = (locks.lease() for _ in range(3))
    held = locks.call(lk.LockRequest(name=name, lease=first))
    with locks.watching(name) as stream:
        request = lk.LockRequest(name=name, lease=second)
        leaving = locks.start_waiting(request) if kind == "cancel" else locks.start(request, DEADLINE_SECONDS)
        assert wait_for_events(stream, 1)
        staying = locks.start(lk.LockRequest(name=name, lease=third))
        assert wait_for_events(stream, 2)
        if kind == "cancel":
            leaving.cancel()
        assert wait_for_events(stream, 3)
        events = [event for response in stream.responses for event in response.events]
        assert [event.kv.key for event in events if event.type == 1] == [name + b"/%x" % second]
    unlocked = locks.call(lk.UnlockRequest(key=held.key))
    assert staying.result().header.revision >= unlocked.header.revision
    assert staying.result().key == name + b"/%x" % third


def test_errors_of_locks(locks: LockClient, name: bytes) -> None:
    assert locks.error(lk.LockRequest(name=name, lease=99)) == ("UNKNOWN", NO_LEASE)
    assert locks.error(lk.UnlockRequest()) == ("UNKNOWN", "etcdserver: key is not provided")
    assert locks.call(lk.LockRequest()).key.startswith(b"/")


def test_campaign_proclaim_resign(locks: LockClient, name: bytes) -> None:
    lease = locks.lease()
    leader_request = el.LeaderRequest(name=name)
    assert locks.error(leader_request) == ("UNKNOWN", "election: no leader")
    won = locks.call(el.CampaignRequest(name=name, lease=lease, value=b"a"))
    revision = won.header.revision
    assert won.leader == el.LeaderKey(name=name, key=name + b"/%x" % lease, rev=revision, lease=lease)
    again = locks.call(el.CampaignRequest(name=name, lease=lease, value=b"a"))
    assert (again.leader, again.header.revision) == (won.leader, revision)
    changed = locks.call(el.CampaignRequest(name=name, lease=lease, value=b"b"))
    assert (changed.leader, changed.header.revision) == (won.leader, revision)
    found = locks.call(leader_request)
    assert (found.kv.value, found.kv.lease, found.header.revision) == (b"b", lease, revision + 1)
    proclaim = el.ProclaimRequest(leader=won.leader, value=b"c")
    assert locks.call(proclaim).header.revision == revision + 2
    assert locks.call(leader_request).kv.value == b"c"
    resign = el.ResignRequest(leader=won.leader)
    assert locks.call(resign).header.revision == revision + 3
    assert locks.call(resign).header.revision == revision + 3
    assert locks.error(proclaim) == ("UNKNOWN", "election: not leader")


def test_errors_of_elections(locks: LockClient, name: bytes) -> None:
    missing = ("UNKNOWN", '"leader" field must be provided')
    assert locks.error(el.ProclaimRequest()) == missing
    assert locks.error(el.ResignRequest()) == missing
    assert locks.error(el.CampaignRequest(name=name, lease=99)) == ("UNKNOWN", NO_LEASE)
    leader = el.LeaderKey(name=name, key=name + b"/1", rev=2, lease=locks.lease())
    request = el.ProclaimRequest(leader=leader, value=b"v")
    assert locks.error(request) == ("UNKNOWN", "election: not leader")


def test_observer_of_an_election(locks: LockClient, name: bytes) -> None:
    first, second = locks.lease(), locks.lease()
    early = locks.observe(name)
    won = locks.call(el.CampaignRequest(name=name, lease=first, value=b"a"))
    response = next(early)
    assert (response.kv.key, response.kv.value) == (won.leader.key, b"a")
    locks.call(el.ProclaimRequest(leader=won.leader, value=b"b"))
    response = next(early)
    assert (response.kv.value, response.header.revision) == (b"b", response.kv.mod_revision)
    with locks.watching(name) as stream:
        candidate = locks.start(el.CampaignRequest(name=name, lease=second, value=b"c"))
        assert wait_for_events(stream, 1)
    late = locks.observe(name)
    assert next(late).kv.value == b"b"
    assert not candidate.done()
    locks.call(el.ResignRequest(leader=won.leader))
    following = candidate.result()
    for observer in (early, late):
        response = next(observer)
        assert (response.kv.key, response.kv.value) == (following.leader.key, b"c")
        observer.cancel()


def test_cancelled_campaign_deletes_its_key(locks: LockClient, name: bytes) -> None:
    first, second = locks.lease(), locks.lease()
    won = locks.call(el.CampaignRequest(name=name, lease=first, value=b"a"))
    with locks.watching(name) as stream:
        leaving = locks.start_waiting(el.CampaignRequest(name=name, lease=second, value=b"b"))
        assert wait_for_events(stream, 1)
        leaving.cancel()
        assert wait_for_events(stream, 2)
    assert locks.keys(name) == [won.leader.key]
