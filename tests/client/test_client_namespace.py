"""No call of a client with a namespace reads or changes a key outside of it."""

import asyncio
from dataclasses import dataclass

import pytest
from hypothesis import HealthCheck, example, given, settings
from hypothesis import strategies as st

from etcdpy.client import (
    AsyncClient,
    Client,
    Closed,
    DeleteResult,
    EtcdError,
    GetResult,
    KeyRange,
    NotHeld,
    PutResult,
    between,
    compare,
    from_key,
    op,
    prefix,
    rpcs,
)
from etcdpy.client.namespace import Namespace
from etcdpy.proto import election_pb2, lock_pb2
from tests.support.tiers import sized

pytestmark = pytest.mark.land

# Few letters, so that keys meet, with those at which a prefix or a range ends.
LETTERS = st.sampled_from([b"\0", b"a", b"b", b"\xfe", b"\xff"])
KEYS = st.lists(LETTERS, max_size=2).map(b"".join)
PREFIXES = st.lists(st.lists(LETTERS, min_size=1, max_size=2).map(b"".join), min_size=1, max_size=2)
RANGES = KEYS | st.builds(prefix, KEYS) | st.builds(from_key, KEYS) | st.builds(between, KEYS, KEYS)
COMPARES = st.builds(compare.value, RANGES, st.just("=="), st.just("v")) | st.builds(compare.missing, RANGES)
OPERATIONS = st.recursive(
    st.builds(op.get, RANGES, descending=st.booleans(), limit=st.integers(0, 2))
    | st.builds(op.put, KEYS, st.sampled_from(["v", "w"]), prev_kv=st.booleans())
    | st.builds(op.delete, RANGES, prev_kv=st.booleans()),
    lambda inner: st.builds(
        op.txn, st.lists(COMPARES, max_size=2), st.lists(inner, max_size=2), st.lists(inner, max_size=2)
    ),
    max_leaves=4,
)
INSIDE = [b"\0", b"a", b"a\xff", b"\xff", b"\xff\xff"]
DUPLICATE_KEY = "etcdserver: duplicate key given in txn request"


@dataclass
class Servers:
    shared: Client
    alone: Client


@pytest.fixture(scope="module")
def servers(either_server, either_servers):
    with (
        either_servers.single() as other,
        Client(either_server.endpoint) as shared,
        Client(other.endpoint) as alone,
    ):
        yield Servers(shared, alone)


def neighbours(start):
    """Return keys right before, at and right after the bounds of a prefix, and those without it."""
    end = prefix(start).end
    keys = {*INSIDE, start, start[:-1], start[:-1] + b"\0", start[:-1] + b"\xfe\xff", end, end + b"a"}
    return sorted(key for key in keys if key and (key == start or not key.startswith(start)))


def pairs(kvs):
    return [(kv.key, kv.value, kv.version) for kv in kvs if kv is not None]


def content(result):
    """Return a result without its revisions, which differ between servers."""
    match result:
        case GetResult():
            return pairs(result), result.count, result.more
        case PutResult():
            return pairs([result.prev_kv])
        case DeleteResult():
            return result.deleted, pairs(result.prev_kvs)
    return result.succeeded, [content(one) for one in result]


def attempt(call):
    try:
        return call()
    except EtcdError as error:
        return error.text


def watched(client, keys, since):
    """Return the events of a range since a revision. A last write of its first key ends them."""
    with client.watch(keys, start_revision=since, prev_kv=True) as watch:
        start = keys.start if isinstance(keys, KeyRange) else keys
        last = client.put(start or b"\0", "last").header.revision
        events = []
        while watch.revision < last:
            events += watch.next_batch(30).events
    return [(one.type, one.key, one.value, pairs([one.prev_kv])) for one in events]


def observe(client, operations, keys):
    """Return all that a client sees of some operations."""
    since = client.txn(then=[op.put(key, "v") for key in INSIDE]).header.revision
    return [
        [attempt(lambda one=one: content(client.run(one))) for one in operations],
        attempt(lambda: pairs(client.pages(keys, page_size=2))),
        attempt(lambda: pairs(client.stream(keys))),
        attempt(lambda: watched(client, keys, since)),
        pairs(client.get(prefix(""))),
    ]


@pytest.mark.release
def test_namespace_behaves_like_a_cluster_of_its_own(servers):
    @settings(max_examples=sized(15, 150), deadline=None, suppress_health_check=list(HealthCheck))
    @given(PREFIXES, st.lists(OPERATIONS, max_size=4), RANGES)
    @example([b"\xff"], [op.delete(from_key(""), prev_kv=True)], prefix(""))
    @example([b"a", b"\xff"], [op.txn(then=op.txn(then=op.delete(prefix(b"\xff"))))], between("", b"\xff"))
    @example([b"b"], [op.put("", "v"), op.delete(between("", "b")), op.get(between("", b"\0"))], b"")
    @example([b"a"], [op.txn(then=[op.delete(prefix("")), op.put("a", "w")])], b"a")
    def check(prefixes, operations, keys):
        start = b"".join(prefixes)
        for client in (servers.shared, servers.alone):
            client.delete(prefix(""))
        servers.shared.txn(then=[op.put(key, "outside") for key in neighbours(start)])
        inner = servers.shared
        for part in prefixes:
            inner = inner.namespace(part)

        seen = observe(inner, operations, keys)

        # etcd refuses a transaction that puts a key and deletes it, but overlooks ranges without an end.
        # In a namespace, such a range has one.
        accepted = [one for one, result in zip(operations, seen[0], strict=True) if result != DUPLICATE_KEY]
        seen[0] = [result for result in seen[0] if result != DUPLICATE_KEY]
        assert seen == observe(servers.alone, accepted, keys)
        inside = [(start + key, value, version) for key, value, version in seen[-1]]
        outside = [(key, b"outside", 1) for key in neighbours(start)]
        assert pairs(servers.shared.get(prefix(""))) == sorted(inside + outside)

    check()


def key_fields(descriptor, path=()):
    """Yield the path of each field of a message that holds a key, also in the messages inside it."""
    for field in descriptor.fields:
        if field.message_type is None:
            if field.type == field.TYPE_BYTES and field.name in ("key", "keys", "range_end", "name"):
                yield (*path, field)
        elif path.count(field) < 2:
            yield from key_fields(field.message_type, (*path, field))


def with_key(kind, path, key):
    """Return a message with a key in one field, and a function that reads it."""
    message = inner = kind()
    for field in path[:-1]:
        inner = getattr(inner, field.name).add() if field.is_repeated else getattr(inner, field.name)
    name = path[-1].name
    if name == "keys":
        inner.keys.append(key)
        return message, lambda: inner.keys[0]
    setattr(inner, name, key)
    if name == "range_end":
        inner.key = key
    return message, lambda: getattr(inner, name)


def test_every_key_of_every_message_is_translated():
    namespace, count = Namespace(b"n/"), 0
    for rpc in vars(rpcs).values():
        if isinstance(rpc, type) or not hasattr(rpc, "response") or "Auth/Role" in rpc.path:
            continue
        for path in key_fields(rpc.request.DESCRIPTOR):
            request, read = with_key(rpc.request, path, b"k")
            namespace.enter(request)
            assert read() == b"n/k", [field.full_name for field in path]
            count += 1
        for path in key_fields(rpc.response.DESCRIPTOR):
            response, read = with_key(rpc.response, path, b"n/k")
            namespace.leave(response)
            assert read() == b"k", [field.full_name for field in path]
            count += 1
    assert count > 50


@pytest.mark.release
def test_lease_shows_only_the_keys_of_the_namespace(client):
    lease = client.grant(60)
    for key in ("app/", "app/a", "other"):
        client.put(key, "v", lease=lease)
    assert client.namespace("app/").time_to_live(lease, keys=True).keys == [b"a"]


def test_condition_of_a_lock_holds_in_its_namespace_and_is_refused_in_others(either_server):
    client = Client(either_server.endpoint, timeout=30)
    inner = client.namespace("a/").namespace("b/")
    write = op.put("k", "v")
    with client, client.lock("lock") as outer_lock, inner.lock("lock") as inner_lock:
        assert client.within(30).txn(outer_lock.condition, write).succeeded
        assert client.namespace("a/b/").txn(inner_lock.condition, write).succeeded
        for other, lock in ((inner, outer_lock), (client, inner_lock)):
            with pytest.raises(ValueError, match="with the same client"):
                other.txn(lock.condition, write)
            with pytest.raises(ValueError, match="with the same client"):
                other.txn(otherwise=op.txn(lock.condition, write))
        inner.queue("jobs").put("job")
        item = inner.queue("jobs").get(30)
        with pytest.raises(ValueError, match="with the same client"):
            item.done(write, when=outer_lock.condition)
        item.done(write, when=inner_lock.condition)


def test_operation_can_be_used_again(client):
    write = op.put("k", "v")
    for one in (client.namespace("a/"), client.within(30).namespace("b/").at(client.endpoints[0]), client):
        one.run(write)
    assert [kv.key for kv in client.get(prefix(""))] == [b"a/k", b"b/k", b"k"]


def test_services_for_locks_and_elections_stay_inside(client):
    app, lease = client.namespace("app/"), client.grant(60)
    key = app.call(rpcs.LOCK, lock_pb2.LockRequest(name=b"l", lease=lease)).key
    leader = app.call(rpcs.CAMPAIGN, election_pb2.CampaignRequest(name=b"e", lease=lease)).leader
    assert [kv.key for kv in client.get(prefix(""))] == [b"app/" + leader.key, b"app/" + key]
    app.call(rpcs.UNLOCK, lock_pb2.UnlockRequest(key=key))
    app.call(rpcs.RESIGN, election_pb2.ResignRequest(leader=leader))
    assert not client.get(prefix("")).kvs


def test_lock_is_the_one_with_the_full_name(servers):
    client = servers.shared
    client.delete(prefix(""))
    app = client.namespace("app/")
    with client.lease(60) as lease, app.lock("l", lease=lease) as lock, client.lock("l", lease=lease):
        assert app.txn(lock.condition, op.put("k", "v")).succeeded
        assert not client.lock("app/l").acquire(0)
        with pytest.raises(NotHeld, match="already"):
            client.lock("app/l", lease=lease).acquire(0)
    assert [kv.key for kv in client.get(prefix(""))] == [b"app/k"]


def test_asyncio_watches_elections_and_transactions_stay_inside(either_server):
    async def write(txn):
        txn.put("k", await txn.get("k") or b"first")

    async def main():
        async with AsyncClient(either_server.endpoint) as client:
            await client.delete(prefix(""))
            app = client.namespace("app/")
            async with app.watch(prefix("")) as inner, client.watch(prefix("")) as outer:
                await client.put("k", "outside")
                await app.transact(write)
                event = await anext(inner)
                assert (event.key, event.value) == (b"k", b"first")
                assert [(await anext(outer)).key for _ in range(2)] == [b"k", b"app/k"]
            async with app.election("e") as election:
                await election.campaign("me")
                assert (await client.election("app/e").leader()).key == b"app/" + election.key

    asyncio.run(main())


def test_permissions_and_empty_prefixes_are_refused(client):
    app = client.namespace("app/")
    with pytest.raises(ValueError, match="use the client without a namespace"):
        app.role_grant_permission("role", "read", prefix(""))
    with pytest.raises(ValueError, match="would cover every key"):
        app.namespace("")
    with pytest.raises(TypeError, match="not KeyRange"):
        app.namespace(prefix("a"))


@pytest.mark.parametrize("closed", [0, 1])
def test_closing_either_client_closes_both(either_server, connect, closed):
    client = connect(either_server.endpoint)
    both = [client, client.namespace("app/")]
    both[closed].close()
    for one in both:
        with pytest.raises(Closed):
            one.get("k")
