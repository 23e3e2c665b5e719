"""The client raises when a guarantee has not held, instead of returning a plausible result."""

import contextlib
import json

import pytest

from etcdpy.client import (
    AsyncClient,
    BadEndpoint,
    Client,
    CompactedError,
    InvalidValue,
    NotHeld,
    Settings,
    Tls,
    op,
    prefix,
)
from etcdpy.client.transport.caller import Caller
from etcdpy.client.transport.member_follower import usable_endpoints
from etcdpy.client.transport.sync_transport import SyncTransport
from tests.client.restoring import restore
from tests.support.waiting import eventually

pytestmark = pytest.mark.land

WAIT_S = 30
TTL_S = 600
HOLDERS = {
    "lock": lambda client: client.lock("name", ttl=TTL_S),
    "semaphore": lambda client: client.semaphore("name", 1, ttl=TTL_S),
    "election": lambda client: client.election("name", ttl=TTL_S),
}
LOSSES = {
    "expiry": lambda other, key, clock: clock.advance(TTL_S + 1),
    "revocation": lambda other, key, clock: other.revoke(other.get(key).kv.lease),
    "deletion": lambda other, key, clock: other.delete(key),
}


@pytest.fixture
def other(shared_server):
    with shared_server.client(timeout=WAIT_S) as client:
        client.delete(prefix(""))
        yield client


@pytest.fixture
def client(connect_running, shared_server, other):
    return connect_running(shared_server.endpoint, timeout=WAIT_S)


@pytest.mark.release
@pytest.mark.parametrize("loss", LOSSES)
@pytest.mark.parametrize("kind", HOLDERS)
def test_the_block_of_what_was_lost_raises(client, other, clock, kind, loss):
    def hold():
        with HOLDERS[kind](client) as holder:
            if kind == "election":
                holder.campaign("value")
            LOSSES[loss](other, holder.key, clock)

    with pytest.raises(NotHeld, match="was lost before its release"):
        hold()


@pytest.mark.release
@pytest.mark.parametrize("loss", ["expiry", "revocation"])
def test_the_block_of_a_lost_lease_raises(client, other, clock, loss):
    def hold():
        with client.lease(TTL_S) as lease:
            client.put("key", "value", lease=lease)
            LOSSES[loss](other, "key", clock)

    with pytest.raises(NotHeld, match="was lost before the end of its block"):
        hold()


@pytest.mark.parametrize("by_id", [False, True])
def test_a_block_may_revoke_its_lease_through_the_client(client, by_id):
    with client.lease(TTL_S) as lease:
        client.put("key", "value", lease=lease)
        client.revoke(lease.id if by_id else lease)
    assert client.get("key").kv is None


def test_a_revocation_hides_no_earlier_loss(client, clock):
    def hold():
        with client.lease(TTL_S) as lease:
            clock.advance(TTL_S + 1)
            client.revoke(lease)

    with pytest.raises(NotHeld, match="was lost before the end of its block"):
        hold()


def test_a_block_that_waits_for_the_loss_of_its_lease_ends_normally(client, clock):
    with client.lease(TTL_S) as lease:
        clock.advance(TTL_S + 1)
        assert lease.wait_lost()


@pytest.mark.parametrize("method", ["release", "revoke"])
def test_a_lease_that_its_block_has_given_up_is_not_lost(client, clock, method):
    with client.lease(TTL_S) as lease:
        getattr(lease, method)()
        clock.advance(TTL_S + 1)
    assert lease.id not in client.leases()


@pytest.mark.parametrize("kind", ["lock", "semaphore"])
def test_the_release_of_what_was_lost_raises_once(client, other, kind):
    holder = HOLDERS[kind](client)
    assert holder.acquire()
    other.delete(holder.key)
    with pytest.raises(NotHeld, match="was lost"):
        holder.release()
    with holder:
        assert holder.is_held


def test_a_loss_does_not_replace_the_exception_of_the_block(client, other):
    def hold():
        with client.lock("name") as lock:
            other.delete(lock.key)
            raise ZeroDivisionError

    with pytest.raises(ZeroDivisionError):
        hold()


def test_an_undecodable_value_never_reads_as_missing(client, other):
    other.put("login", "True")
    with client.view(prefix(""), decode=json.loads) as view:
        now = view.snapshot()
        assert ("login" in now, list(now), view.get("other", 1)) == (True, [b"login"], 1)
        for read in (lambda: view.get("login", False), lambda: now["login"], lambda: dict(now)):
            with pytest.raises(InvalidValue, match="login") as caught:
                read()
            assert isinstance(caught.value.__cause__, json.JSONDecodeError)


def test_none_is_no_value_and_no_lease(client):
    lease = client.grant(TTL_S)
    client.put("key", "old", lease=lease)
    with pytest.raises(TypeError, match=r"op\.KEEP"):
        client.put("key", None)
    client.put("key", "kept", lease=op.KEEP)
    assert client.get("key").kv.lease == lease
    client.put("key", op.KEEP, lease=None)
    assert (client.get("key").value, client.get("key").kv.lease) == (b"kept", 0)


def test_a_failing_item_does_not_block_the_next(client, monkeypatch):
    monkeypatch.setattr("etcdpy.client.recipes.queue_retries.RetryPolicy.delay_s", lambda *_: TTL_S)
    jobs = client.queue("jobs")
    jobs.put_many(["failing", "next"])
    with contextlib.suppress(ZeroDivisionError), jobs.get():
        raise ZeroDivisionError
    with jobs.get() as item:
        assert item.value == b"next"


@pytest.mark.release
def test_a_watch_raises_after_the_revision_has_gone_back(candidate_servers, connect_running, tmp_path):
    with candidate_servers.cluster(1) as cluster, cluster.client(timeout=WAIT_S) as admin:
        admin.put("key", "kept")
        admin.save_snapshot(tmp_path / "backup")
        client = connect_running(cluster.endpoints, timeout=WAIT_S)
        future = client.watch("key", start_revision=4)
        watch = client.watch("key")
        admin.put("key", "lost")
        assert watch.next_batch(WAIT_S).revision == 3
        restore(cluster, tmp_path / "backup", is_etcd=False)
        with pytest.raises(CompactedError, match="gone back from revision 3 to 2"):
            watch.next_batch(WAIT_S)
        # The member cannot tell the two watches apart. It has cancelled both before this one.
        with pytest.raises(CompactedError), client.watch("key", start_revision=4) as late:
            late.next_batch(WAIT_S)
        eventually(lambda: admin.put("key", "new").header.revision >= 4)
        assert future.next_batch(WAIT_S).revision >= 4


@pytest.mark.parametrize("kind", [Client, AsyncClient])
@pytest.mark.parametrize(
    ("endpoints", "tls"),
    [("https://a,http://b", None), ("http://b,https://a", None), ("b,https://a", None), ("http://b", Tls())],
)
def test_a_client_with_tls_takes_no_plain_endpoint(kind, endpoints, tls):
    with pytest.raises(BadEndpoint, match="b' has no TLS"):
        kind(endpoints, tls=tls)


def test_a_client_with_tls_is_not_led_to_a_plain_endpoint():
    with Client("https://a") as client, pytest.raises(BadEndpoint, match="has no TLS"):
        client.at("http://b")
    settings = Settings(endpoints=("https://a", "http://b", "c"))
    assert Caller(settings, SyncTransport(settings)).endpoints == ("https://a", "c")
    assert settings.tls == Tls()
    advertised = usable_endpoints(settings, ["http://d", "https://localhost", "https://e"])
    assert [endpoint.text for endpoint in advertised] == ["https://e"]


def test_synchronized_endpoints_do_not_lead_to_localhost(client):
    caller = client._caller
    caller.settings = Settings(endpoints=("10.0.0.1",))  # only compared, never dialed
    before = client.endpoints
    assert client.sync_endpoints() == before
