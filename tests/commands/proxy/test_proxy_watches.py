"""What the watches of `etcdpy grpc-proxy` ask of a member, and how they continue after its restart."""

import pytest

from etcdpy.client import Client, PermissionDenied, op, prefix
from etcdpy.commands.proxy.grpc.client_watches import FRAGMENT_BYTES
from etcdpy.proto import rpc_pb2 as pb
from tests.commands.proxy.held_member import HeldMember
from tests.support.client import Client as RawClient
from tests.support.proxies import GrpcProxy
from tests.support.scrape import scrape
from tests.support.waiting import eventually

pytestmark = pytest.mark.release


WAIT_S = 30


def events_of(stream, watch_id=0):
    return [event for one in stream.responses if one.watch_id == watch_id for event in one.events]


def create(stream, **fields):
    count = sum(one.created for one in stream.responses)
    stream.create(**fields)
    assert stream.wait(lambda: sum(one.created for one in stream.responses) > count)


@pytest.mark.parametrize("prev_kv", [False, True])
def test_the_proxy_makes_fragments_itself(member, prev_kv):
    keys = [b"k/%03d" % number + bytes(50_000) for number in range(100)]
    for key in keys:
        member.direct.put(key)
    stream = member.watch_stream()
    create(stream, key=b"k/", range_end=b"k0", prev_kv=prev_kv, fragment=True)
    create(stream, key=b"k/", range_end=b"k0", prev_kv=prev_kv)
    eventually(lambda: member.count("grpc_server_msg_sent_total", "Watch") == 3)  # the second is cancelled
    member.direct.delete(b"k/", b"k0")
    assert stream.wait(lambda: len(events_of(stream, 0)) == len(events_of(stream, 1)) == len(keys))
    eventually(lambda: member.count("grpc_server_msg_sent_total", "Watch") == 4)
    for watch_id in (0, 1):
        found = [(event.kv.key, event.HasField("prev_kv")) for event in events_of(stream, watch_id)]
        assert found == [(key, prev_kv) for key in keys]
    split, whole = ([one for one in stream.responses[2:] if one.watch_id == wanted] for wanted in (0, 1))
    assert [one.fragment for one in whole] == [False]
    assert [one.fragment for one in split] == [True] * (len(split) - 1) + [False]
    assert max(one.ByteSize() for one in split) < FRAGMENT_BYTES


def test_the_watches_of_one_stream_share_a_large_response(member):
    stream, count = member.watch_stream(), 30
    for _ in range(count):
        create(stream, key=b"k")
    eventually(lambda: member.received("Watch") == 2 * count - 1)  # all but one are cancelled
    member.direct.put(b"k", bytes(1_400_000))
    assert stream.wait(lambda: len(stream.responses) == 2 * count)
    assert member.received("Watch") == 2 * count - 1


def test_a_member_sends_no_previous_values_or_events_that_no_client_wants(member):
    size, received = 1_000_000, []
    member.direct.put(b"k", bytes(size))
    stream = member.watch_stream()
    create(stream, key=b"k", filters=[pb.WatchCreateRequest.NOPUT])
    member.relay.rewrite = lambda data: received.append(len(data)) or data
    member.direct.put(b"k", bytes(size))
    member.direct.delete(b"k")
    assert stream.wait(lambda: events_of(stream))
    assert [event.type for event in events_of(stream)] == [events_of(stream)[0].DELETE]
    assert sum(received) < size


def test_our_member_notices_within_a_megabyte_that_the_proxy_lags(candidate, tmp_path):
    with HeldMember(candidate, candidate, tmp_path) as member:
        stream = member.watch_stream()
        create(stream, key=b"k")
        with member.holding():
            revisions = [member.direct.put(b"k", bytes(10_000)).header.revision for _ in range(100)]
            eventually(lambda: scrape(member.server.endpoint).value("etcd_debugging_mvcc_slow_watcher_total"))
        assert stream.wait(lambda: len(events_of(stream)) >= len(revisions))
        assert [event.kv.mod_revision for event in events_of(stream)] == revisions


def test_pipelined_watches_get_each_event_once_and_after_their_creation(member):
    """The watches from revisions that the proxy has not seen are created twice, and so out of order."""
    stream, count = member.watch_stream(), 60
    create(stream, key=b"first")
    last = [member.direct.put(b"k").header.revision for _ in range(30)][-1]
    with member.holding():
        for number in range(1, count):
            stream.create(key=b"k", start_revision=number + 1)
        eventually(lambda: member.watchers() == count)
    while last < count:
        last = member.direct.put(b"k").header.revision
    for number in range(1, count):
        expected = list(range(number + 1, last + 1))
        assert stream.wait(
            lambda n=number, e=expected: [x.kv.mod_revision for x in events_of(stream, n)] == e
        )
        assert next(one for one in stream.responses if one.watch_id == number).created


# Users.


def add_users(endpoint):
    with Client(endpoint) as client:
        client.role_add("reader")
        client.role_grant_permission("reader", "read", prefix("k"))
        for name, role in (("root", "root"), ("alice", "reader"), ("bob", "reader")):
            client.user_add(name, "pw")
            client.user_grant_role(name, role)
        client.auth_enable()


def log_in(endpoint, name):
    return Client(endpoint, user=name, password="pw", timeout=WAIT_S)


def test_a_stream_whose_token_is_no_longer_valid_ends_so_that_its_client_logs_in_again(member):
    """Go's client would take a cancelled watch as final."""
    add_users(member.server.endpoint)
    member.through.log_in("alice", "pw")
    stream = member.watch_stream()
    create(stream, key=b"k")
    member.direct.log_in("root", "pw").call(pb.AuthUserChangePasswordRequest(name="alice", password="new"))
    member.disconnect()
    assert stream.wait(lambda: stream.ended)
    assert stream.ended.code == "UNAVAILABLE"
    assert len(stream.responses) == 1


def test_a_watch_continues_after_a_restart_although_its_token_is_no_longer_valid(server, proxy):
    add_users(server.endpoint)
    with log_in(proxy.endpoint, "alice") as alice, log_in(server.endpoint, "root") as root:
        watch = alice.watch("k")
        root.user_change_password("alice", "pw")  # invalidates her token
        root.put("k", "1")
        assert watch.next_batch(WAIT_S).events[0].value == b"1"
        server.restart()
        eventually(lambda: root.get("k").header)
        root.put("k", "2")
        assert [event.value for event in watch.next_batch(WAIT_S).events] == [b"2"]


def test_a_user_who_has_lost_the_permission_gets_no_events_after_a_restart(server, proxy):
    add_users(server.endpoint)
    with log_in(proxy.endpoint, "alice") as alice, log_in(server.endpoint, "root") as root:
        watch = alice.watch("k")
        root.user_revoke_role("alice", "reader")
        server.restart()
        eventually(lambda: root.get("k").header)
        root.put("k", "secret")
        with pytest.raises(PermissionDenied):
            watch.next_batch(WAIT_S)


def test_a_watch_does_not_end_for_the_token_of_a_user_who_has_left(member, either_kind, candidate):
    add_users(member.server.endpoint)
    with log_in(member.proxy.endpoint, "alice") as alice, alice.watch("k"):
        member.through.log_in("bob", "pw")
        stream = member.watch_stream()
        create(stream, key=b"k")
        # Two users share a watch only in front of etcd.
        eventually(lambda: member.watchers() == (2 if either_kind == candidate else 1))
    member.direct.log_in("root", "pw").call(pb.AuthUserDeleteRequest(name="alice"))
    member.disconnect()
    member.direct.put(b"k")
    assert stream.wait(lambda: events_of(stream))


def test_the_member_list_with_a_resolver_prefix_needs_no_permission(candidate, server, tmp_path):
    other = '{"Op":0,"Addr":"other:1","Metadata":"{\\"name\\":\\"other\\"}"}'
    add_users(server.endpoint)
    flags = ["--resolver-prefix=/proxies", "--resolver-ttl=5"]
    with (
        GrpcProxy(candidate, tmp_path / "proxy", [server.endpoint], flags) as proxy,
        log_in(proxy.endpoint, "root") as root,
        log_in(proxy.endpoint, "alice") as alice,
        Client(proxy.endpoint) as nobody,
    ):
        root.txn(then=[op.put("/proxies/other:1", other)])
        assert [one.client_urls for one in root.member_list()] == [["other:1"]]
        for client in (alice, nobody):
            assert [one.client_urls for one in client.member_list()] == [[proxy.endpoint]]


@pytest.mark.parametrize("first", ["progress", "refusal", "member list"])
def test_the_first_response_has_the_id_of_the_cluster(server, proxy, first):
    with RawClient(server.endpoint) as direct, RawClient(proxy.endpoint) as through:
        expected = direct.range(b"k").header.cluster_id
        add_users(server.endpoint)
        if first == "member list":
            response = through.call(pb.MemberListRequest())
        else:
            stream = through.watch_stream()
            stream.progress() if first == "progress" else stream.create(key=b"k")
            assert stream.wait(lambda: stream.responses)
            stream.close()
            (response,) = stream.responses
        assert response.header.cluster_id == expected
