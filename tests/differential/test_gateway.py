"""The JSON gateway: etcd and etcdpy return equal responses to the same requests.

The tests compare the text of the bodies, and with it the order of fields, quoting and omitted defaults.
"""

import json
import re
from base64 import b64encode
from dataclasses import replace
from typing import TYPE_CHECKING

import pytest

from tests.differential.gateway_requests import GatewayResponse, send_request
from tests.support.server import Server, pair

if TYPE_CHECKING:
    from pathlib import Path

    from tests.support.programs import Kind

pytestmark = pytest.mark.land


def base64_text(data: bytes) -> str:
    return b64encode(data).decode()


def check_same(
    servers: tuple[Server, Server], path: str, body: str = "{}", method: str = "POST", **headers: str
) -> GatewayResponse:
    reference, candidate = (send_request(server, path, body, method, **headers) for server in servers)
    # In error messages of Go's protobuf, the character after `proto:` is a space or a non-breaking space.
    reference = replace(reference, body=reference.body.replace("\u00a0", " "))
    assert candidate == reference, (path, body)
    return reference


DEADLINE_LINE = '{"error":{"code":4,"message":"context deadline exceeded"}}\n'
KEY, OTHER = base64_text(b"key"), base64_text(b"other?>")
COMPARE = f'{{"key":"{KEY}","target":"VALUE","value":"{base64_text(b"two")}"}}'

# The order matters: later requests read what earlier ones have written.
SCRIPT = [
    ("kv/put", f'{{"key":"{KEY}","value":"{base64_text(b"one")}"}}', 200),
    ("kv/put", f'{{"key":"{KEY}","value":"{base64_text(b"two")}","prev_kv":true}}', 200),
    ("kv/put", f'{{"key":"{KEY}","ignoreValue":true,"prevKv":true}}', 200),
    ("kv/put", f'{{"key":"{OTHER}","unknown":{{"a":[1,2]}},"value":null}}', 200),
    ("kv/put", "{}", 400),
    ("kv/put", f'{{"key":"{KEY}","lease":"77"}}', 404),
    ("kv/range", f'{{"key":"{KEY}"}}', 200),
    ("kv/range", f'{{"key":"{KEY}"}} trailing words', 200),
    ("kv/range", f'{{"key":"{OTHER}"}}', 200),
    ("kv/range", f'{{"key":"{base64_text(b"k")}","rangeEnd":"{base64_text(b"z")}","limit":1}}', 200),
    (
        "kv/range",
        f'{{"key":"{base64_text(b"k")}","range_end":"{base64_text(b"z")}","limit":"1","keys_only":true}}',
        200,
    ),
    ("kv/range", '{"key":"AA==","range_end":"AA==","sort_order":"DESCEND","sort_target":"MOD"}', 200),
    ("kv/range", '{"key":"AA==","range_end":"AA==","sort_order":2,"sort_target":1,"count_only":true}', 200),
    ("kv/range", f'{{"key":"{KEY}","revision":"99"}}', 400),
    ("kv/range", f'{{"key":"{KEY}","revision":-1}}', 200),
    ("kv/range", "", 400),
    ("kv/range", "null", 400),
    ("kv/range", "   ", 400),
    ("kv/range", "{", 400),
    (
        "kv/txn",
        f'{{"compare":[{COMPARE}],"success":[{{"request_range":{{"key":"{KEY}"}}}},'
        f'{{"requestPut":{{"key":"{KEY}"}}}}],"failure":[]}}',
        200,
    ),
    (
        "kv/txn",
        f'{{"compare":[{COMPARE}],"failure":[{{"request_delete_range":{{"key":"{KEY}","prev_kv":true}}}},'
        f'{{"request_txn":{{"success":[{{"request_range":{{"key":"{KEY}"}}}}]}}}}]}}',
        200,
    ),
    ("kv/txn", "{}", 200),
    ("kv/deleterange", f'{{"key":"{OTHER}","prev_kv":true}}', 200),
    ("kv/deleterange", f'{{"key":"{OTHER}"}}', 200),
    ("kv/compaction", '{"revision":"3"}', 200),
    ("kv/compaction", '{"revision":3}', 400),
    ("kv/compaction", '{"revision":99}', 400),
    ("lease/grant", '{"ID":"901","TTL":"600"}', 200),
    ("lease/grant", '{"ID":901,"TTL":600}', 400),
    ("lease/grant", '{"ID":902,"TTL":99000000000}', 400),
    ("lease/timetolive", '{"ID":903}', 200),
    ("kv/lease/timetolive", '{"ID":903,"keys":true}', 200),
    ("lease/leases", "{}", 200),
    ("kv/lease/leases", "", 200),
    ("lease/keepalive", '{"ID":901}', 200),
    ("lease/keepalive", '{"ID":"901"} {"ID":5}\n', 200),
    ("lease/keepalive", '{"ID":901}{x', 200),
    ("lease/keepalive", "", 200),
    ("lease/revoke", '{"ID":901}', 200),
    ("kv/lease/revoke", '{"ID":901}', 404),
    ("election/leader", f'{{"name":"{KEY}"}}', 500),
    ("election/resign", "{}", 500),
    ("election/proclaim", "{}", 500),
    ("lock/unlock", f'{{"key":"{KEY}"}}', 200),
    ("lock/unlock", "{}", 500),
    ("lock/lock", f'{{"name":"{KEY}","lease":904}}', 500),
    ("maintenance/alarm", "{}", 200),
    ("maintenance/alarm", '{"action":"GET"}', 200),
    ("maintenance/defragment", "{}", 200),
    ("maintenance/transfer-leadership", '{"targetID":"5"}', 400),
    ("cluster/member/remove", '{"ID":"5"}', 404),
]


@pytest.mark.release
def test_requests_have_equal_responses(both_servers: tuple[Server, Server]) -> None:
    for path, body, status in SCRIPT:
        response = check_same(both_servers, "/v3/" + path, body)
        assert response.status == status, (path, body, response)


def test_old_prefix(both_servers: tuple[Server, Server]) -> None:
    assert check_same(both_servers, "/v3beta/kv/range", f'{{"key":"{KEY}"}}').status == 200


@pytest.mark.parametrize(
    "body",
    [
        "x",
        "[]",
        '"key"',
        '{"key":"Zm9v!"}',
        '{"key":7}',
        '{"limit":"7x"}',
        '{"limit":1.5}',
        '{"limit":"9223372036854775808"}',
        '{"keys_only":"true"}',
        '{"sort_order":"2x","key":{}}',
        '{"key":"Zm9v",}',
    ],
)
def test_malformed_json(both_servers: tuple[Server, Server], body: str) -> None:
    """The texts depend on the JSON parser, so the test compares only the codes."""
    for server in both_servers:
        response = send_request(server, "/v3/kv/range", body)
        assert (response.status, json.loads(response.body)["code"]) == (400, 3), response


def test_headers(both_servers: tuple[Server, Server]) -> None:
    body = f'{{"key":"{KEY}"}}'
    assert check_same(both_servers, "/v3/kv/range", body, Grpc_Timeout="20S").status == 200
    for timeout in ("5", "S", "1x", "5 S"):
        assert check_same(both_servers, "/v3/kv/range", body, Grpc_Timeout=timeout).status == 400
    assert check_same(both_servers, "/v3/kv/range", body, Grpc_Metadata_hasleader="true").status == 200
    assert check_same(both_servers, "/v3/kv/range", body, Content_Type="text/plain").status == 200
    # A timeout of zero means none.
    assert check_same(both_servers, "/v3/kv/range", body, Grpc_Timeout="0n").status == 200


def result_lines(response: GatewayResponse) -> list[str]:
    return [line for line in response.body.splitlines() if line.startswith('{"result":')]


def check_same_results(servers: tuple[Server, Server], path: str, body: str, timeout: str) -> list[str]:
    """Compare the messages of a stream until its deadline. etcd has several error texts for the deadline."""
    reference, candidate = (send_request(server, path, body, Grpc_Timeout=timeout) for server in servers)
    assert result_lines(candidate) == result_lines(reference), (path, body)
    assert (candidate.status, candidate.from_grpc) == (reference.status, reference.from_grpc)
    assert candidate.body.splitlines(keepends=True)[-1] == DEADLINE_LINE
    return result_lines(candidate)


@pytest.mark.release
def test_streams_end_at_their_deadline(both_servers: tuple[Server, Server]) -> None:
    watch = f'{{"create_request":{{"key":"{base64_text(b"nothing")}"}}}}'
    assert len(check_same_results(both_servers, "/v3/watch", watch, "500m")) == 1
    assert len(check_same_results(both_servers, "/v3/watch", watch + watch, "500m")) == 2
    observe = f'{{"name":"{base64_text(b"nothing")}"}}'
    for path, body in (("/v3/election/observe", observe), ("/v3/watch", "")):
        reference, candidate = (
            send_request(server, path, body, Grpc_Timeout="300m") for server in both_servers
        )
        assert (candidate.status, candidate.body) == (504, DEADLINE_LINE)
        assert (reference.status, reference.body.startswith('{"error":{"code":4,')) == (504, True)


@pytest.mark.release
def test_streams_without_permission_fail(reference: Kind, candidate: Kind, tmp_path: Path) -> None:
    with pair(reference, candidate, tmp_path, ("--bcrypt-cost=4",)) as servers:
        for server in servers:
            for path, body in (*AUTH_SCRIPT, ("auth/enable", "{}")):
                send_request(server, "/v3/" + path, body)
        for path, body in (("lease/keepalive", '{"ID":5}'), ("maintenance/snapshot", "{}")):
            assert check_same(servers, "/v3/" + path, body).status == 400
            assert check_same(servers, "/v3/" + path, body, Authorization="wrong").status == 401


@pytest.mark.release
def test_watch_of_the_past(both_servers: tuple[Server, Server]) -> None:
    key = base64_text(b"watched")
    revisions = []
    for server in both_servers:
        put = send_request(server, "/v3/kv/put", f'{{"key":"{key}","value":"{key}"}}')
        revisions.append(json.loads(put.body.replace("identity", '"a":0'))["header"]["revision"])
    check_same(both_servers, "/v3/kv/deleterange", f'{{"key":"{key}"}}')
    assert revisions[0] == revisions[1]
    create = f'{{"key":"{key}","start_revision":"{revisions[0]}","prev_kv":true,"filters":["NOPUT"]}}'
    for body in (create, create.replace(',"filters":["NOPUT"]', "")):
        request = f'{{"create_request":{body}}}'
        assert '"type":"DELETE"' in check_same_results(both_servers, "/v3/watch", request, "700m")[1]


# Go's protojson accepts both base64 alphabets with or without padding and any notation of integers, and
# ignores unknown enum names. It refuses repeated fields and more than one field of a oneof.
LENIENT = (
    ('{"key":"Zm8"}', 200),
    ('{"key":"_-8="}', 200),
    ('{"key":"Zm9v","limit":1e0}', 200),
    ('{"key":"Zm9v","sort_order":"NOPE"}', 200),
    ('{"key":"Zm9v","key":"Zm9v"}', 400),
)


def test_lenient_parsing(both_servers: tuple[Server, Server]) -> None:
    assert check_same(both_servers, "/v3/nothing").status == 404
    assert check_same(both_servers, "/v3/kv/range", method="PUT").status == 501
    for body, status in LENIENT:
        statuses = [send_request(server, "/v3/kv/range", body).status for server in both_servers]
        assert statuses == [status, status], body
    twice = '{"compare":[{"key":"Zm9v","version":"1","value":"YmFy"}]}'
    assert [send_request(server, "/v3/kv/txn", twice).status for server in both_servers] == [400, 400]


def test_stream_with_invalid_first_message_is_refused(both_servers: tuple[Server, Server]) -> None:
    """etcd does not respond until the deadline."""
    for path in ("/v3/watch", "/v3/lease/keepalive"):
        assert send_request(both_servers[1], path, "{x}").status == 400


def test_options(both_servers: tuple[Server, Server]) -> None:
    for server in both_servers:
        response = send_request(server, "/v3/kv/range", "", "OPTIONS")
        assert (response.status, response.body) == (200, "")


RANGE = f'{{"key":"{KEY}"}}'
PERMISSION = f'{{"name":"r","perm":{{"permType":"READWRITE","key":"{KEY}"}}}}'
# Requests before authentication is enabled, and requests as root afterwards.
AUTH_SCRIPT = [
    ("auth/status", "{}"),
    ("auth/enable", "{}"),
    ("auth/authenticate", '{"name":"root","password":"pw"}'),
    ("auth/user/add", '{"name":"root","password":"pw"}'),
    ("auth/user/add", '{"name":"root","password":"pw"}'),
    ("auth/user/add", '{"name":"kim","options":{"no_password":true}}'),
    ("auth/user/add", "{}"),
    ("auth/role/add", '{"name":"root"}'),
    ("auth/role/add", '{"name":"r"}'),
    ("auth/role/add", "{}"),
    ("auth/user/grant", '{"user":"root","role":"root"}'),
    ("auth/user/grant", '{"user":"kim","role":"r"}'),
    ("auth/user/grant", '{"user":"kim","role":"x"}'),
    ("auth/role/grant", PERMISSION),
    ("auth/role/grant", '{"name":"r"}'),
    ("auth/role/get", '{"role":"r"}'),
    ("auth/role/list", "{}"),
    ("auth/user/get", '{"name":"kim"}'),
    ("auth/user/list", ""),
    ("auth/role/revoke", f'{{"role":"r","key":"{KEY}","range_end":"{OTHER}"}}'),
    ("auth/user/changepw", '{"name":"absent","password":"pw"}'),
    ("auth/user/revoke", '{"name":"kim","role":"root"}'),
    ("auth/user/delete", '{"name":"absent"}'),
    ("auth/role/delete", '{"role":"absent"}'),
]
AS_ROOT_SCRIPT = [
    ("auth/enable", "{}"),
    ("auth/status", "{}"),
    ("kv/put", f'{{"key":"{KEY}","value":"{KEY}"}}'),
    ("kv/range", RANGE),
    ("auth/user/delete", '{"name":"root"}'),
    ("auth/role/delete", '{"role":"root"}'),
    ("auth/user/revoke", '{"name":"root","role":"root"}'),
    ("auth/user/delete", '{"name":"kim"}'),
    ("auth/disable", "{}"),
]


def read_token(server: Server) -> str:
    response = send_request(server, "/v3/auth/authenticate", '{"name":"root","password":"pw"}')
    found = re.search(r'"token":"([A-Za-z]{16}\.[0-9]+)"', response.body)
    assert found is not None, response
    return found[1]


@pytest.mark.release
def test_users_and_roles(reference: Kind, candidate: Kind, tmp_path: Path) -> None:
    with pair(reference, candidate, tmp_path, ("--bcrypt-cost=4",)) as servers:
        for path, body in AUTH_SCRIPT:
            check_same(servers, "/v3/" + path, body)
        assert check_same(servers, "/v3/auth/enable").status == 200
        assert check_same(servers, "/v3/kv/range", RANGE).status == 400
        assert check_same(servers, "/v3/kv/range", RANGE, Authorization="wrong").status == 401
        assert check_same(servers, "/v3/auth/authenticate", '{"name":"root","password":"no"}').status == 400
        assert check_same(servers, "/v3/auth/authenticate", '{"name":"kim","password":"pw"}').status == 500
        tokens = [read_token(server) for server in servers]
        for path, body in AS_ROOT_SCRIPT:
            expected, response = (
                send_request(server, "/v3/" + path, body, Authorization=token)
                for server, token in zip(servers, tokens, strict=True)
            )
            assert response == expected, (path, body)
        assert check_same(servers, "/v3/kv/range", RANGE).status == 200


@pytest.mark.release
def test_bearer_token_is_accepted(candidate: Kind, tmp_path: Path) -> None:
    """Since etcd 3.6, `Authorization: Bearer <token>` is accepted."""
    with Server(candidate, tmp_path, ("--bcrypt-cost=4",)) as server:
        for path, body in (*AUTH_SCRIPT, ("auth/enable", "{}")):
            send_request(server, "/v3/" + path, body)
        token = read_token(server)
        for header in (token, f"Bearer {token}"):
            assert send_request(server, "/v3/kv/range", RANGE, Authorization=header).status == 200
            assert send_request(server, "/v3/kv/range", RANGE, Grpc_Metadata_Token=header).status == 200
        assert send_request(server, "/v3/kv/range", RANGE, Authorization=f"bearer{token}").status == 401
