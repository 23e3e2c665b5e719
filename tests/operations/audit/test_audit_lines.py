"""What the audit log and the ordinary log of a real member say about each kind of request."""

import base64
import json
import re
import stat
import urllib.error
import urllib.request

import pytest

from etcdpy.proto import election_pb2, lock_pb2
from etcdpy.proto import rpc_pb2 as pb
from etcdpy.testing.cluster import MemberFailed
from tests.operations.audit.auditing import (
    PASSWORD,
    audited,
    delete,
    get,
    never,
    put,
    read_lines,
    require_login,
)
from tests.support.client import Client, Refusal
from tests.support.waiting import eventually

pytestmark = pytest.mark.land


OK = {"code": "OK", "outcome": "changed"}
READ = {"code": "OK", "outcome": "unchanged"}
DENIED = {"code": "PermissionDenied", "error": "etcdserver: permission denied", "outcome": "refused"}

ROOT_LOGIN = "Basic " + base64.b64encode(f"root:{PASSWORD}".encode()).decode()


def http(url, method="POST", body=None, **headers):
    request = urllib.request.Request(url, body, headers, method=method)
    try:
        with urllib.request.build_opener(urllib.request.ProxyHandler({})).open(
            request, timeout=30
        ) as response:
            return response.status
    except urllib.error.HTTPError as error:
        with error:
            return error.code


def test_writes_have_their_outcome_and_revision(tmp_path):
    with audited(tmp_path) as member:
        client = member.client
        client.call(pb.LeaseGrantRequest(ID=0xAB, TTL=600))
        client.put(b"/a", b"1", lease=0xAB)
        client.put(b"/b", b"2", prev_kv=True)
        client.range(b"/a")
        client.delete(b"/none")
        nested = {"request_txn": {"compare": [never()], "success": [put(b"/no")], "failure": [delete(b"/b")]}}
        client.call(pb.TxnRequest(success=[get(b"/a"), put(b"/c"), nested, delete(b"/x", b"/y")]))
        client.call(pb.TxnRequest(compare=[never()], success=[put(b"/d")], failure=[get(b"/d")]))
        client.outcome(pb.PutRequest(key=b"/e", lease=1))
        client.call(pb.LeaseRevokeRequest(ID=0xAB))
        client.delete(b"/", b"0")
        no_lease = {
            "code": "NotFound",
            "error": "etcdserver: requested lease not found",
            "outcome": "refused",
        }
        assert member.lines() == [
            {"op": "lease_grant", "lease": "ab", "ttl": 600, **OK},
            {"op": "put", "key": "/a", "lease": "ab", **OK, "revision": 2},
            {"op": "put", "key": "/b", **OK, "revision": 3},
            {"op": "delete", "key": "/none", **READ, "deleted": 0},
            {"op": "put", "key": "/c", "via": "txn", **OK, "revision": 4},
            {"op": "delete", "key": "/b", "via": "txn", **OK, "revision": 4, "deleted": 1},
            {"op": "delete", "key": "/x", "range_end": "/y", "via": "txn", **READ, "deleted": 0},
            {"op": "txn", "key": "/d", **READ},
            {"op": "put", "key": "/e", "lease": "1", **no_lease},
            {"op": "lease_revoke", "lease": "ab", **OK, "revision": 5, "deleted": 1},
            {"op": "delete", "key": "/", "range_end": "0", **OK, "revision": 6, "deleted": 1},
        ]
        first = read_lines(member.path)[0]
    assert re.fullmatch(r"\d{4}-\d\d-\d\dT\d\d:\d\d:\d\d\.\d{3}Z", first["ts"])
    assert re.fullmatch(r"127\.0\.0\.1:\d+", first["remote"])
    assert stat.S_IMODE(member.path.stat().st_mode) == 0o600


@pytest.mark.release
def test_each_write_of_a_large_txn_has_a_line(tmp_path):
    with audited(tmp_path, "--max-txn-ops=2000") as member:
        keys = [f"/{number}" for number in range(1500)]
        member.client.call(pb.TxnRequest(success=[put(key.encode()) for key in keys]))
        assert [line["key"] for line in member.lines()] == keys


@pytest.mark.release
@pytest.mark.parametrize("level", ["admin", "writes", "all"])
def test_levels(tmp_path, level):
    with audited(tmp_path, f"--audit-log-level={level}") as member, Client(member.server.endpoint) as ann:
        require_login(member.client, "ann")
        ann.outcome(pb.AuthenticateRequest(name="ann", password="wrong"))
        ann.log_in("ann", PASSWORD)
        ann.put(b"/app/k")
        ann.range(b"/app/", b"/app0")
        ann.keep_alive(5)
        ann.outcome(pb.PutRequest(key=b"/other"))
        ann.outcome(pb.RangeRequest(key=b"/other"))
        ann.outcome(lock_pb2.LockRequest(name=b"/other", lease=5))
        ann.outcome(pb.DefragmentRequest())
        watches = ann.watch_stream()
        watches.create(key=b"/app/k")
        watches.create(key=b"/other")
        assert watches.wait(lambda: len(watches.responses) == 2)
        member.client.call(pb.CompactionRequest(revision=2))
        lines = member.lines()
    assert lines[:4] == [
        {"op": "role_add", "role": "app", **OK},
        {"op": "role_grant_permission", "role": "app", "permission": "READWRITE", "key": "/app/"}
        | {"range_end": "/app0", **OK},
        {"op": "user_add", "target_user": "root", **OK},
        {"op": "user_grant_role", "target_user": "root", "role": "root", **OK},
    ]
    failed = {
        "code": "InvalidArgument",
        "error": "etcdserver: authentication failed, invalid user ID or password",
    }
    by_ann = [
        ("admin", {"op": "login", **failed, "outcome": "refused"}),
        ("admin", {"op": "login", **READ}),
        ("writes", {"op": "put", "key": "/app/k", **OK, "revision": 2}),
        ("all", {"op": "get", "key": "/app/", "range_end": "/app0", **READ}),
        ("admin", {"op": "put", "key": "/other", **DENIED}),
        ("admin", {"op": "get", "key": "/other", **DENIED}),
        ("admin", {"op": "txn", "key": "/other/5", "via": "lock", **DENIED}),
        ("admin", {"op": "defragment", **DENIED}),
        ("all", {"op": "watch", "key": "/app/k", **READ}),
        ("admin", {"op": "watch", "key": "/other", **DENIED}),
    ]
    included = ["admin", "writes", "all"][: ["admin", "writes", "all"].index(level) + 1]
    assert lines[8:] == [
        *({**line, "user": "ann"} for lowest, line in by_ann if lowest in included),
        {"op": "compact", "compact_revision": 2, "user": "root", **OK},
    ]


@pytest.mark.release
def test_filters_leave_out_only_successful_reads_and_writes(tmp_path):
    flags = (
        "--audit-log-level=all",
        "--audit-log-skip-users=ann,root",
        "--audit-log-skip-prefixes=/app/tmp/",
    )
    with audited(tmp_path, *flags) as member, Client(member.server.endpoint) as client:
        require_login(member.client, "ann", "bob")
        member.client.call(pb.AuthRoleAddRequest(name="by-root"))
        client.log_in("ann", PASSWORD).put(b"/app/k")
        client.outcome(pb.PutRequest(key=b"/other"))
        client.log_in("bob", PASSWORD).put(b"/app/tmp/k")
        client.range(b"/app/tmp/", b"/app/tmp0")
        client.outcome(pb.PutRequest(key=b"/app/tmp/k", lease=1))
        client.call(pb.TxnRequest(success=[put(b"/app/tmp/k"), put(b"/app/z")]))
        client.delete(b"/app/tmp/", b"/app/u")
        lines = [line for line in member.lines()[10:] if line["op"] != "login"]
    assert [(line["user"], line["op"], line.get("key"), line["outcome"]) for line in lines] == [
        ("root", "role_add", None, "changed"),
        ("ann", "put", "/other", "refused"),
        ("bob", "put", "/app/tmp/k", "refused"),
        ("bob", "put", "/app/z", "changed"),
        ("bob", "delete", "/app/tmp/", "changed"),
    ]


@pytest.mark.release
def test_odd_keys_give_one_valid_line_each(tmp_path):
    texts = ['a\n{"op":"forged"}', 'quote"\\', "\x1b[2J\x7f\r", "ü\u2028😀"]
    with audited(tmp_path) as member:
        for key in (*(text.encode() for text in texts), b"\xff\xfe", "ü".encode() * 500_000, b"\xff" * 10**6):
            member.client.put(key)
        *plain, binary, long_text, long_binary = member.lines()
    assert [line["key"] for line in plain] == texts
    assert ("key" in binary, base64.b64decode(binary["key_base64"])) == (False, b"\xff\xfe")
    assert (long_text["key"], long_text["key_length"]) == ("ü" * 1024 + "...", 10**6)
    assert (base64.b64decode(long_binary["key_base64"]), long_binary["key_length"]) == (b"\xff" * 1024, 10**6)


def test_no_line_of_either_log_has_a_value_a_password_or_a_token(tmp_path):
    flags = ("--audit-log-level=all", "--log-level=debug", "--enable-v2")
    with audited(tmp_path, *flags) as member, Client(member.server.endpoint) as other:
        client, url, value = member.client, member.server.url, b"MARKER-value"
        require_login(client, "ann")
        hashed = base64.b64encode(b"MARKER-hash").decode()
        client.call(pb.AuthUserAddRequest(name="hashed", hashedPassword=hashed))
        client.call(pb.AuthUserChangePasswordRequest(name="ann", password=PASSWORD + "2"))
        client.put(b"/app/k", value)
        client.put(b"/app/k", value, prev_kv=True)
        client.range(b"/app/k")
        client.outcome(pb.PutRequest(key=b"/app/k", value=value, ignore_value=True))
        nested = {"request_txn": {"compare": [never()], "failure": [put(b"/app/n", value), get(b"/app/k")]}}
        client.call(pb.TxnRequest(compare=[never()], failure=[nested]))
        client.call(election_pb2.CampaignRequest(name=b"/app/e", value=value))
        other.outcome(pb.AuthenticateRequest(name="ann", password=PASSWORD))
        other.token = "MARKERtokentoken.3"
        assert isinstance(other.outcome(pb.PutRequest(key=b"/app/k", value=value)), Refusal)
        body = json.dumps({"key": "aw==", "value": base64.b64encode(value).decode()}).encode()
        assert http(url + "/v3/kv/put", body=body, Authorization=client.token) == 200
        assert http(url + "/v3/kv/put", body=b'{"value": MARKER}', Authorization=other.token) == 400
        assert http(url + "/v2/keys/k?value=MARKER", "PUT", Authorization=ROOT_LOGIN) == 201
        assert http(url + "/v2/keys/k?value=MARKER&prevValue=MARKER2", "PUT", Authorization=ROOT_LOGIN) == 412
        assert len(member.lines()) > 20
        logs = member.path.read_text() + member.server.log
    assert logs.count("request stats") > 15
    for secret in ("MARKER", "TUFSS0VS", "$2a$", "$2b$", "JDJ", client.token.partition(".")[0]):
        assert secret not in logs


@pytest.mark.release
def test_v2_requests(tmp_path):
    with audited(tmp_path, "--enable-v2") as member:
        url = member.server.url + "/v2/"
        assert http(url + "keys/a?value=1", "PUT") == 201
        assert http(url + "keys/q?value=1", "POST") == 201
        assert http(url + "keys/a", "GET") == 200
        assert http(url + "keys/none", "DELETE") == 404
        assert http(url + "members/12", "DELETE") in (404, 500)
        require_login(member.client)
        assert http(url + "members/12", "DELETE") == 401
        assert http(url + "keys/a", "DELETE") == 401
        assert http(url + "keys/a", "DELETE", Authorization=ROOT_LOGIN) == 200
        lines = [line for line in member.lines() if line.get("via") == "v2"]
    index = lines[0]["v2_index"]
    assert [(line["op"], line.get("key"), line["outcome"]) for line in lines] == [
        ("put", "/a", "changed"),
        ("put", f"/q/{index + 1:020}", "changed"),
        ("delete", "/none", "refused"),
        ("member_remove", None, "refused"),
        ("member_remove", None, "refused"),
        ("delete", "/a", "refused"),
        ("delete", "/a", "changed"),
    ]
    assert lines[-1]["user"] == "root"


@pytest.mark.release
def test_console_and_read_only_txn(tmp_path):
    with audited(tmp_path, "--audit-log-level=all") as member:
        require_login(member.client, "ann")
        token = member.client.log_in("ann", PASSWORD).token
        for key, status in [(b"/app/k", 200), (b"/other", 403)]:
            body = json.dumps({"key": base64.b64encode(key).decode()}).encode()
            assert http(member.server.url + "/console/versions", body=body, Authorization=token) == status
        member.client.call(pb.TxnRequest(compare=[never()], success=[get(b"/app/a", b"/app/b")]))
        assert member.lines()[-4:] == [
            {"op": "get", "key": "/app/k", "user": "ann", **READ},
            {"op": "get", "key": "/other", "user": "ann", **DENIED},
            {"op": "get", "key": "/app/a", "range_end": "/app/b", "via": "txn", "user": "ann", **READ},
            {"op": "get", "key": "/app/none", "via": "txn", "user": "ann", **READ},
        ]


@pytest.mark.release
def test_expired_lease_is_recorded_without_a_caller(tmp_path):
    def attach_keys():
        member.client.call(pb.LeaseGrantRequest(ID=7, TTL=2))
        return member.client.call(pb.TxnRequest(success=[put(b"/a", lease=7), put(b"/b", lease=7)]))

    with audited(tmp_path) as member:
        eventually(attach_keys)  # on a busy machine, the lease can expire between the two calls
        eventually(lambda: member.client.revision() == 3)
        assert member.lines()[-1] == {"op": "lease_expire", "lease": "7", **OK, "revision": 3, "deleted": 2}


@pytest.mark.release
def test_path_that_cannot_be_opened_stops_the_start(tmp_path):
    failure = pytest.raises(MemberFailed, match=r"cannot open --audit-log-path .*Is a directory")
    with failure, audited(tmp_path, f"--audit-log-path={tmp_path}"):
        pass
