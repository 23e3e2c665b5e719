"""Commands that work through many keys or roles do not wait for a round trip for each."""

import sys
import threading
from types import SimpleNamespace

import pytest

from etcdpy.client import op, prefix, rpcs
from etcdpy.client.errors import TEXT_COMPACTED, Code, PermissionDenied
from etcdpy.commands.commandline.parser import parse
from etcdpy.commands.ctl import mirror
from etcdpy.commands.ctl.client import CommandClient, open_client
from etcdpy.commands.ctl.main import ROOT
from etcdpy.commands.ctl.main import run_command as etcdpyctl
from etcdpy.commands.ctl.watch import run_command
from etcdpy.operations.invocation.errors import CommandError
from etcdpy.proto import kv_pb2
from etcdpy.proto import rpc_pb2 as pb
from etcdpy.testing.servers import Servers
from etcdpy.tools import resuming_watch
from etcdpy.tools.changes import limits
from etcdpy.tools.changes.plan import Change, WriteKind
from tests.operations.backup.rolling_back import PATIENT
from tests.support.waiting import eventually

pytestmark = pytest.mark.land


WAIT_S = 30
OPERATIONS_MAX, REQUEST_BYTES = 100, 20_000


@pytest.fixture(scope="module")
def server():
    flags = (f"--max-txn-ops={OPERATIONS_MAX}", f"--max-request-bytes={REQUEST_BYTES}")
    with Servers() as servers, servers.single(*flags) as started:
        yield started


@pytest.fixture
def client(server):
    with server.client(timeout=WAIT_S) as connected:
        connected.delete(prefix(""))
        yield connected


@pytest.fixture
def copier(server):
    """A mirror from `a/` to `b/` on one server, which allows fewer operations than the mirror expects."""
    arguments = [f"--endpoints={server.endpoint}", *PATIENT, "make-mirror", "x"]
    connection = open_client(parse(ROOT, arguments).options)
    yield mirror.Mirror(connection, connection, (b"a/", b"b/"), 128)
    connection.close()


def event(revision, key, value=None):
    kind = kv_pb2.Event.DELETE if value is None else kv_pb2.Event.PUT
    return kv_pb2.Event(type=kind, kv={"key": key, "value": value, "mod_revision": revision})


def follow(copier, client, monkeypatch, events):
    """Mirror events that arrive one by one during the first write. Return the destination's events."""
    responses = [pb.WatchResponse(events=revision) for revision in events]
    backlogs = [responses[:1], [*responses[1:], pb.WatchResponse(canceled=True, compact_revision=1)]]
    watch = SimpleNamespace(take=lambda: backlogs.pop(0), close=lambda: None)
    monkeypatch.setattr(mirror, "ResumingWatch", lambda *_: watch)
    with client.watch(prefix("b/")) as copied:
        with pytest.raises(CommandError, match=TEXT_COMPACTED):
            copier.follow(1)
        client.put("b/end", "")
        return list(iter(lambda: None if (one := next(copied)).key == b"b/end" else one, None))


@pytest.mark.release
@pytest.mark.parametrize(("value_bytes", "revisions_max"), [(1, 5), (1000, 25)])
def test_mirror_copies_keys_in_transactions_that_the_destination_accepts(
    copier, client, value_bytes, revisions_max
):
    pairs = {b"%03d" % number: bytes(value_bytes) for number in range(250)}
    pairs[b"largest"] = bytes(REQUEST_BYTES - 50)
    puts = [op.put(b"a/" + key, value) for key, value in pairs.items()]
    for first in range(0, len(puts), 10):
        client.txn(then=puts[first : first + 10])
    before = copier.copy_all()
    copied = client.namespace("b/").get(prefix(""))
    assert ({kv.key: kv.value for kv in copied}, copier.copied) == (pairs, len(pairs))
    assert copied.header.revision - before <= revisions_max


@pytest.mark.release
def test_mirror_merges_the_revisions_of_a_backlog_in_order(copier, client, monkeypatch):
    events = [[event(number, b"a/%d%c" % (number, end), b"1") for end in b"xyz"] for number in range(1, 101)]
    events += [[event(101, b"a/100x", b"2")], [event(102, b"a/100x")], [event(103, b"a/100x", b"3")]]
    found = follow(copier, client, monkeypatch, events)
    expected = [one.kv for revision in events for one in revision]
    assert [(one.key[2:], one.value or b"") for one in found] == [(kv.key[2:], kv.value) for kv in expected]
    # No revision of the source is split.
    assert len({(kv.mod_revision, one.revision) for kv, one in zip(expected, found, strict=True)}) == len(
        events
    )
    assert len({one.revision for one in found}) <= mirror.WAITING_REVISIONS_MAX + 10


def test_mirror_without_a_backlog_keeps_the_revisions_apart(copier, client, monkeypatch):
    found = follow(
        copier, client, monkeypatch, [[event(number, b"a/%d" % number, b"")] for number in (1, 2, 3)]
    )
    assert len({one.revision for one in found}) == 3


def test_backlog_is_bounded(copier, client, monkeypatch):
    monkeypatch.setattr(resuming_watch, "BACKLOG_BYTES_MAX", 0)
    watch = resuming_watch.ResumingWatch(copier._source, pb.WatchCreateRequest(key=b"k"))
    eventually(lambda: all(state.was_created for state in list(watch._watches)))
    revisions = [client.put("k", "").header.revision for _ in range(20)]
    while revisions:
        (response,) = watch.take()
        assert all(one.kv.mod_revision == revisions.pop(0) for one in response.events)
    watch.close()
    assert watch.take() == []


def test_roles_of_a_user_are_requested_together_and_printed_in_order(server, client, monkeypatch, capfd):
    roles = [f"role{number}" for number in range(8)]
    client.user_add("user", None)
    for role in roles:
        client.role_add(role)
        client.user_grant_role("user", role)
    all_requested, call = threading.Barrier(len(roles), timeout=WAIT_S), CommandClient.try_call

    def hold(connection, rpc, request, **options):
        if rpc is rpcs.ROLE_GET:
            all_requested.wait()
        return call(connection, rpc, request, **options)

    monkeypatch.setattr(CommandClient, "try_call", hold)
    assert etcdpyctl([f"--endpoints={server.endpoint}", *PATIENT, "user", "get", "user", "--detail"]) == 0
    lines = capfd.readouterr().out.splitlines()
    assert [line.removeprefix("Role ") for line in lines if line.startswith("Role ")] == roles


def test_rollback_finds_a_forbidden_key_by_bisection(monkeypatch):
    keys, probes = [b"%03d" % number for number in range(128)], []

    def send(_history, request):
        probes.append(request)
        deletions = [one.request_delete_range for one in request.success]
        if any(one.range_end or one.key in (b"100", b"120") for one in deletions):
            raise PermissionDenied("denied", Code.PERMISSION_DENIED)

    plan = SimpleNamespace(
        pending_bounds=lambda: (keys[0], keys[-1]),
        pending=lambda: (Change(0, key, WriteKind.DELETE, 0, 0, b"") for key in keys),
        pending_sizes=lambda: [1] * len(keys),
    )
    monkeypatch.setattr(limits, "_send", send)
    history = SimpleNamespace(client=SimpleNamespace(settings=SimpleNamespace(user="alice")))
    assert limits.find_forbidden_write(history, plan, limits.Limits(128, 1000)).key == b"100"
    assert len(probes) == 1 + 7


def test_a_login_over_tls_is_not_sent_to_an_advertised_plain_url():
    arguments = ["--endpoints=https://127.0.0.1:1", "--user=root:pw", "endpoint", "status"]
    connection = open_client(parse(ROOT, arguments).options, authenticate=False)
    with pytest.raises(CommandError, match="has no TLS"):
        connection.for_endpoint("http://127.0.0.1:1")
    with pytest.raises(CommandError, match="has no TLS"):
        connection.call(rpcs.STATUS, pb.StatusRequest(), endpoint="http://127.0.0.1:1")
    connection.close()


@pytest.mark.release
def test_a_value_that_is_too_large_for_the_command_of_a_watch_is_named():
    code, text = run_command([sys.executable], {"ETCD_WATCH_KEY": "k", "ETCD_WATCH_VALUE": "x" * 3_000_000})
    assert code == 1
    assert "argument list too long; ETCD_WATCH_VALUE has 3000000 characters" in text


@pytest.mark.release
def test_watch_ends_at_a_response_above_the_limit(server, client, monkeypatch, capfd):
    revision = client.put("k", bytes(3000)).header.revision
    options = (f"--endpoints={server.endpoint}", *PATIENT, "--max-recv-bytes=2000")
    assert etcdpyctl([*options, "watch", "k", f"--rev={revision}"])
    assert "received message larger than max" in capfd.readouterr().err
