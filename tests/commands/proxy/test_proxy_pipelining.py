"""`etcdpy grpc-proxy` does not wait for the member's answer to one request before it sends the next."""

import sys

import grpc
import pytest

from etcdpy.client import Client, op, rpcs
from etcdpy.commands.proxy.grpc.client_watches import QUEUED_REQUESTS_MAX
from etcdpy.commands.proxy.grpc.renewals import STREAMS_MAX, UNANSWERED_MAX
from etcdpy.proto import rpc_pb2 as pb
from tests.commands.proxy.held_member import HeldMember
from tests.support.programs import Kind
from tests.support.waiting import eventually

pytestmark = pytest.mark.release


# More than the proxy's limit of concurrent large reads, and few enough for the smallest memory budget.
READS = 40
# On a busy machine, filling the pipeline can take longer than a proxy normally waits for a silent member.
PATIENT_PROXY = """
from etcdpy.commands import cli
from etcdpy.commands.proxy.grpc import renewals
renewals.TIMEOUT_S = 600
raise SystemExit(cli.main())
"""


@pytest.fixture
def patient_member(either_kind, candidate, tmp_path):
    if candidate.name == "etcdpy":  # another program keeps its timeout
        candidate = Kind("etcdpy", (sys.executable, "-c", PATIENT_PROXY))
    with HeldMember(either_kind, candidate, tmp_path) as held:
        yield held


# Renewals.


def test_renewals_are_pipelined_up_to_a_limit_and_answered_in_order(patient_member):
    member = patient_member
    member.direct.call(pb.LeaseGrantRequest(ID=7, TTL=600))
    ids = range(1, UNANSWERED_MAX + 500)
    leases, responses = member.keep_alive()
    with member.holding():
        for lease in (*ids, None):
            leases.put(lease)
        eventually(lambda: member.received("LeaseKeepAlive") == UNANSWERED_MAX, 120)
        assert member.count("grpc_server_started_total", "LeaseKeepAlive") == STREAMS_MAX
    assert [(one.ID, one.TTL) for one in responses] == [(one, 600 if one == 7 else 0) for one in ids]


def test_unanswered_renewals_are_repeated_on_a_new_connection(member):
    leases, responses = member.keep_alive()
    with member.holding():
        for lease in (*range(1, 100), None):
            leases.put(lease)
        eventually(lambda: member.received("LeaseKeepAlive"))
        member.disconnect()
    assert [one.ID for one in responses] == list(range(1, 100))


def test_a_refused_renewal_ends_the_stream_with_its_status_after_the_earlier_responses(member):
    with Client(member.server.endpoint) as client:
        member.direct.call(pb.LeaseGrantRequest(ID=7, TTL=600))
        client.put("secret", "", lease=7)
        for name in ("root", "alice"):
            client.user_add(name, "pw")
        client.user_grant_role("root", "root")
        client.auth_enable()
    leases, responses = member.keep_alive(member.direct.log_in("alice", "pw").token)
    for lease in range(1, 1000):
        leases.put(lease)
    assert [next(responses).ID for _ in range(6)] == [1, 2, 3, 4, 5, 6]
    with pytest.raises(grpc.RpcError):
        next(responses)
    assert responses.code() is grpc.StatusCode.PERMISSION_DENIED


def test_an_idle_client_keeps_no_stream_open_at_the_member(member):
    def open_streams():
        started = member.count("grpc_server_started_total", "LeaseKeepAlive")
        return started - member.count("grpc_server_handled_total", "LeaseKeepAlive")

    leases, responses = member.keep_alive()
    for lease in (1, 2):
        leases.put(lease)
        assert lease == next(responses).ID
        eventually(lambda: not open_streams())


# Watches.


def test_creations_are_pipelined_up_to_a_limit(member):
    stream, count = member.watch_stream(), QUEUED_REQUESTS_MAX + 100
    stream.create(key=b"first")
    assert stream.wait(lambda: stream.responses)
    with member.holding():
        for number in range(count):
            stream.create(key=b"%d" % number)
        eventually(lambda: member.watchers() == 1 + QUEUED_REQUESTS_MAX)
    assert stream.wait(lambda: len(stream.responses) == 1 + count)
    assert [one.watch_id for one in stream.responses] == list(range(1 + count))
    with member.holding():
        for number in range(count):
            stream.cancel_watch(1 + number)
        eventually(lambda: member.watchers() == 1)


def test_pipelined_requests_get_the_responses_of_a_member(member):
    def play(stream):
        stream.create(key=b"b", range_end=b"a")  # refused, so it uses no ID
        stream.create(key=b"future", start_revision=1000)
        stream.create(key=b"chosen", watch_id=2)
        stream.create(key=b"duplicate", watch_id=2)
        stream.create(key=b"one")
        stream.create(key=b"three")
        stream.cancel_watch(2)
        stream.create(key=b"chosen again", watch_id=2)
        stream.cancel_watch(0)
        assert stream.wait(lambda: len(stream.responses) == 9)
        stream.close()
        return stream.responses

    assert play(member.watch_stream()) == play(member.direct.watch_stream())


def test_progress_is_not_answered_by_the_response_to_an_earlier_request(member):
    early, late = member.watch_stream(), member.watch_stream()
    for stream in (early, late):
        stream.create(key=b"k")
        assert stream.wait(lambda one=stream: one.responses)
    before = 3  # two creations and a cancellation
    eventually(lambda: member.received("Watch") == before)
    with member.holding():
        early.progress()
        eventually(lambda: member.received("Watch") > before)
        revision = member.direct.put(b"other").header.revision
        late.progress()
        eventually(lambda: member.received("Watch") > before + 1)  # the proxy suspects a dropped request
        late.create(key=b"marker")
        eventually(lambda: member.watchers() == 2)
    assert late.wait(
        lambda: any(one.watch_id == -1 and one.header.revision == revision for one in late.responses)
    )


# Reads.


def one_key_lists(number):
    start = b"%03d/" % number
    return pb.RangeRequest(key=start, range_end=start + b"\xff")


@pytest.mark.parametrize("shape", ["range", "txn", "stream"])
def test_small_lists_do_not_wait_for_each_other(member, shape):
    with Client(member.server.endpoint) as client:
        client.txn(then=[op.put(f"{number:03}/k", "v") for number in range(READS)])
    requests = [one_key_lists(number) for number in range(READS)]
    rpc = {"range": rpcs.RANGE, "txn": rpcs.TXN, "stream": rpcs.RANGE_STREAM}[shape]
    if shape == "txn":
        requests = [pb.TxnRequest(success=[pb.RequestOp(request_range=one)]) for one in requests]

    def received():
        return sum(map(member.received, ("Range", "Txn", "RangeStream")))

    before = received()
    with member.holding():
        calls = [member.start(rpc, request) for request in requests]
        eventually(lambda: received() == before + READS)
    if shape == "stream":
        found = [[kv.key for part in call for kv in part.range_response.kvs] for call in calls]
        assert found == [[b"%03d/k" % number] for number in range(READS)]
    else:
        assert [call.result() for call in calls] == [member.direct.call(request) for request in requests]
        assert received() == before + 2 * READS  # each list once through the proxy, and once directly


@pytest.mark.parametrize(
    "fields",
    [
        {},
        {"limit": 2},
        {"sort_order": "DESCEND", "sort_target": "MOD"},
        {"min_mod_revision": 4},
        {"key": b"c", "max_create_revision": 2},
        {"keys_only": True, "revision": 3},
    ],
    ids=lambda fields: "-".join(fields),
)
def test_a_sampled_list_is_the_list_of_the_member(member, fields):
    for key in (b"a", b"b", b"c"):
        member.direct.put(key, key)
    requests = [
        pb.RangeRequest(**{"key": b"a", "range_end": b"z%d" % number, **fields}) for number in range(READS)
    ]
    before = member.received("Range")
    with member.holding():
        calls = [member.start(rpcs.RANGE, request) for request in requests]
        eventually(lambda: member.received("Range") == before + READS)
    assert [call.result() for call in calls] == [member.direct.call(requests[0])] * READS


def test_equal_lists_learn_their_size_from_the_first_but_get_their_own_response(member):
    with Client(member.server.endpoint) as client:
        client.txn(then=[op.put(f"k{number}", "v") for number in range(100)])
    request, before = pb.RangeRequest(key=b"k", range_end=b"l"), member.received("Range")
    with member.holding():
        calls = [member.start(rpcs.RANGE, request)]
        eventually(lambda: member.received("Range") == before + 1)
        revision = member.direct.put(b"k").header.revision
        calls += [member.start(rpcs.RANGE, request) for _ in range(10 * READS)]
        eventually(lambda: member.proxy_metric("grpc_server_started_total", "Range") == 1 + len(calls))
    assert {call.result().header.revision for call in calls[1:]} == {revision}
    assert member.received("Range") == before + len(calls)
    assert not member.proxy_metric("etcdpy_client_waits_total", "read")
