"""HTTP errors: error codes of the v2 API, wrong methods and paths, and statuses of the JSON gateway."""

import json
from contextlib import ExitStack, closing
from dataclasses import dataclass, field
from typing import TYPE_CHECKING

import pytest

from etcdpy.api.rpc.grpc.errors import Code as GrpcCode
from etcdpy.api.rpc.http.gateway import HTTP_STATUS
from etcdpy.api.v2.store.errors import MESSAGES, V2Code
from etcdpy.proto import rpc_pb2 as pb
from tests.differential.gateway_requests import send_request
from tests.state.auth.conftest import QUICK_PASSWORDS, make_root
from tests.support.client import Client
from tests.support.programs import built_kind
from tests.support.scrape import fetch
from tests.support.server import Server, pair
from tests.support.v2_client import V2Client

if TYPE_CHECKING:
    from collections.abc import Iterator

    from tests.support.programs import Kind

pytestmark = pytest.mark.release


Servers = tuple[Server, Server]


@pytest.fixture(scope="module")
def servers(reference: Kind, candidate: Kind, tmp_path_factory: pytest.TempPathFactory) -> Iterator[Servers]:
    with pair(reference, candidate, tmp_path_factory.mktemp("http"), [QUICK_PASSWORDS]) as both:
        yield both


@pytest.fixture(scope="module")
def v2_servers(candidate: Kind, tmp_path_factory: pytest.TempPathFactory) -> Iterator[Servers]:
    """The store has a file `/f`, a directory `/d` with a file, and more events than the history keeps."""
    with pair(built_kind("3.5"), candidate, tmp_path_factory.mktemp("v2"), ["--enable-v2"]) as both:
        for server in both:
            with closing(V2Client(server.endpoint)) as client:
                client.keys("PUT", "/f", value="1")
                client.keys("PUT", "/d/f", value="1")
                for number in range(1001):
                    client.keys("PUT", "/often", value=str(number))
        yield both


@dataclass(frozen=True)
class V2Request:
    """A request to `/v2/keys`."""

    method: str
    key: str
    form: dict[str, str] = field(default_factory=dict)


REFUSED: dict[str, tuple[V2Code, int, V2Request]] = {
    "no key": (V2Code.KEY_NOT_FOUND, 404, V2Request("GET", "/nothing")),
    "no key to update": (V2Code.KEY_NOT_FOUND, 404, V2Request("PUT", "/nothing", {"prevExist": "true"})),
    "no key to delete": (V2Code.KEY_NOT_FOUND, 404, V2Request("DELETE", "/nothing")),
    "another value": (V2Code.TEST_FAILED, 412, V2Request("PUT", "/f", {"value": "2", "prevValue": "9"})),
    "another index": (V2Code.TEST_FAILED, 412, V2Request("PUT", "/f", {"value": "2", "prevIndex": "999999"})),
    "another value to delete": (V2Code.TEST_FAILED, 412, V2Request("DELETE", "/f", {"prevValue": "9"})),
    "a value for a directory": (V2Code.NOT_FILE, 403, V2Request("PUT", "/d", {"value": "1"})),
    "delete a directory": (V2Code.NOT_FILE, 403, V2Request("DELETE", "/d")),
    "below a file": (V2Code.NOT_DIRECTORY, 400, V2Request("PUT", "/f/x", {"value": "1"})),
    "there already": (V2Code.NODE_EXISTS, 412, V2Request("PUT", "/f", {"value": "1", "prevExist": "false"})),
    "the root": (V2Code.ROOT_READ_ONLY, 400, V2Request("PUT", "/", {"value": "1"})),
    "delete the root": (V2Code.ROOT_READ_ONLY, 400, V2Request("DELETE", "/", {"recursive": "true"})),
    "not empty": (V2Code.DIRECTORY_NOT_EMPTY, 403, V2Request("DELETE", "/d", {"dir": "true"})),
    "empty condition": (V2Code.PREV_VALUE_REQUIRED, 400, V2Request("PUT", "/f", {"prevValue": ""})),
    "time to live": (V2Code.TTL_NOT_A_NUMBER, 400, V2Request("PUT", "/f", {"value": "1", "ttl": "x"})),
    "index of before": (V2Code.INDEX_NOT_A_NUMBER, 400, V2Request("PUT", "/f", {"prevIndex": "x"})),
    "index to wait for": (
        V2Code.INDEX_NOT_A_NUMBER,
        400,
        V2Request("GET", "/f", {"wait": "true", "waitIndex": "-1"}),
    ),
    "a switch": (V2Code.INVALID_FIELD, 400, V2Request("GET", "/f", {"recursive": "x"})),
    "a switch of its own": (V2Code.INVALID_FIELD, 400, V2Request("PUT", "/f", {"prevExist": "x"})),
    "waiting to write": (V2Code.INVALID_FIELD, 400, V2Request("PUT", "/f", {"wait": "true"})),
    "a broken escape": (V2Code.INVALID_FORM, 400, V2Request("GET", "/f?a=%zz")),
    "a value on refresh": (
        V2Code.REFRESH_VALUE,
        400,
        V2Request("PUT", "/f", {"refresh": "true", "value": "1", "ttl": "9"}),
    ),
    "no time on refresh": (V2Code.REFRESH_TTL_REQUIRED, 400, V2Request("PUT", "/f", {"refresh": "true"})),
    "history": (V2Code.EVENT_INDEX_CLEARED, 400, V2Request("GET", "/f", {"wait": "true", "waitIndex": "1"})),
}
NEVER_SENT = {
    V2Code.UNAUTHORIZED: "there is no /v2/auth; changes of members have another text",
    V2Code.RAFT_INTERNAL: "a cluster without a quorum: tests/api/v2/test_v2_api.py",
}


@pytest.mark.parametrize("name", REFUSED)
def test_errors_of_v2_keys(v2_servers: Servers, name: str) -> None:
    code, status, request = REFUSED[name]
    responses = []
    for server in v2_servers:
        with closing(V2Client(server.endpoint)) as client:
            responses.append(client.keys(request.method, request.key, **request.form))
    theirs, ours = responses
    assert ours == theirs
    body = json.loads(ours.raw)
    assert (ours.status, body["errorCode"], body["message"]) == (status, code, MESSAGES[code])


def test_every_v2_error_has_a_test_or_a_reason() -> None:
    assert {code for code, _, _ in REFUSED.values()} | set(NEVER_SENT) == set(V2Code)
    assert not {code for code, _, _ in REFUSED.values()} & set(NEVER_SENT)


MEMBERS: list[tuple[str, str, str | None, dict[str, str], int]] = [
    ("POST", "/v2/members", '{"peerURLs":["http://127.0.0.1:9"]}', {"Content-Type": "text/plain"}, 415),
    ("POST", "/v2/members", '{"peerURLs":["x"]}', {"Content-Type": "application/json"}, 400),
    ("POST", "/v2/members/x", "{}", {"Content-Type": "application/json"}, 400),
    (
        "PUT",
        "/v2/members/zz",
        '{"peerURLs":["http://127.0.0.1:9"]}',
        {"Content-Type": "application/json"},
        404,
    ),
    ("DELETE", "/v2/members/zz", None, {}, 404),
    ("DELETE", "/v2/members", None, {}, 405),
    ("PATCH", "/v2/members", None, {}, 405),
    ("GET", "/v2/members/99", None, {}, 404),
    ("POST", "/v2/machines", "", {}, 405),
    ("POST", "/v2/stats/self", "", {}, 405),
    ("POST", "/v2/stats/leader", "", {}, 405),
    ("POST", "/v2/stats/store", "", {}, 405),
    ("PATCH", "/v2/keys/f", None, {}, 405),
    ("GET", "/v2/nothing", None, {}, 404),
    ("GET", "/v2", None, {}, 404),
]


@pytest.mark.parametrize("request_", MEMBERS, ids=lambda request: f"{request[0]} {request[1]}")
def test_errors_of_other_v2_endpoints(
    v2_servers: Servers, request_: tuple[str, str, str | None, dict[str, str], int]
) -> None:
    method, path, body, headers, status = request_
    responses = []
    for server in v2_servers:
        with closing(V2Client(server.endpoint)) as client:
            response = client.call(method, path, None, body, **headers)
            responses.append((response.status, response.content_type, response.body))
    assert responses[1] == responses[0]
    assert responses[1][0] == status


@pytest.mark.parametrize("path", ["/health", "/version", "/debug/vars"])
@pytest.mark.parametrize("method", ["POST", "PUT", "DELETE", "PATCH"])
def test_wrong_methods(servers: Servers, path: str, method: str) -> None:
    theirs, ours = (fetch(server.endpoint, path, method) for server in servers)
    assert (ours.status, ours.text) == (theirs.status, theirs.text)
    assert ours.headers.get("allow") == theirs.headers.get("allow")


@pytest.mark.parametrize(
    "path", ["/", "/nothing", "/health/", "/v3", "/v4/kv/range", "/metrics/x", "/debug", "/debug/pprof"]
)
@pytest.mark.parametrize("method", ["GET", "POST"])
def test_unknown_paths(servers: Servers, path: str, method: str) -> None:
    theirs, ours = (fetch(server.endpoint, path, method) for server in servers)
    assert (ours.status, ours.text) == (theirs.status, theirs.text)


UNUSUAL_REQUESTS = (
    *(("HEAD", path) for path in ("/health", "/version", "/debug/vars", "/nothing", "/v2/keys/x")),
    *(("POST", "/metrics"), ("TRACE", "/health"), ("OPTIONS", "/nothing")),
    *(("GET", path) for path in ("//health", "/./health", "/health/../version", "/health%2f", "/%68ealth")),
    *(("GET", path) for path in ("/health?exclude=", "/health?serializable=x", "/health;x")),
    *(("GET", "/debug/requests"), ("GET", "/debug/events"), ("GET", "/v2/keys/f"), ("GET", "/v2/members")),
)
UNUSUAL_V2_REQUESTS = (
    *(("HEAD", "/v2/keys/x"), ("HEAD", "/v2/machines"), ("HEAD", "/v2/members"), ("GET", "/v2/keysx")),
    *(("GET", "/v2/stats/nothing"), ("PUT", "/v2/stats/self")),
)
VARYING_HEADERS = (
    "date",
    "content-length",
    "x-etcd-cluster-id",
    "x-raft-index",
    "x-raft-term",
    "transfer-encoding",
)


@pytest.mark.parametrize(("method", "path"), UNUSUAL_REQUESTS)
def test_unusual_requests(servers: Servers, method: str, path: str) -> None:
    check_same_page(servers, method, path)


@pytest.mark.parametrize(("method", "path"), UNUSUAL_V2_REQUESTS)
def test_unusual_v2_requests(v2_servers: Servers, method: str, path: str) -> None:
    check_same_page(v2_servers, method, path)


def check_same_page(servers: Servers, method: str, path: str) -> None:
    """Compare statuses and headers, and the bodies of errors."""
    theirs, ours = (fetch(server.endpoint, path, method) for server in servers)
    assert ours.status == theirs.status
    first, second = (
        {name: value for name, value in page.headers.items() if name not in VARYING_HEADERS}
        for page in (theirs, ours)
    )
    assert second == first
    if ours.status >= 300:
        assert ours.text == theirs.text


# A call for each status that a single member can return.
GATEWAY: dict[GrpcCode, tuple[str, str]] = {
    GrpcCode.OK: ("kv/range", '{"key":"a2V5"}'),
    GrpcCode.UNKNOWN: ("election/leader", '{"name":"a2V5"}'),
    GrpcCode.INVALID_ARGUMENT: ("kv/put", "{}"),
    GrpcCode.NOT_FOUND: ("lease/revoke", '{"ID":5}'),
    GrpcCode.FAILED_PRECONDITION: ("auth/authenticate", '{"name":"a","password":"b"}'),
    GrpcCode.OUT_OF_RANGE: ("kv/range", '{"key":"a2V5","revision":"999"}'),
    GrpcCode.RESOURCE_EXHAUSTED: ("kv/put", json.dumps({"key": "a2V5", "value": "A" * 4_000_000})),
}
GUARDED: dict[GrpcCode, tuple[str, str, str]] = {
    GrpcCode.PERMISSION_DENIED: ("kv/range", '{"key":"a2V5"}', "ann"),
    GrpcCode.UNAUTHENTICATED: ("kv/range", '{"key":"a2V5"}', "bad"),
}
ELSEWHERE = {
    GrpcCode.CANCELED: "the client has closed the connection",
    GrpcCode.DEADLINE_EXCEEDED: "test_gateway.py",
    GrpcCode.UNAVAILABLE: "tests/api/rpc/test_gateway.py",
    GrpcCode.UNIMPLEMENTED: "below",
    GrpcCode.DATA_LOSS: "below",
    GrpcCode.INTERNAL: "no JSON request causes it",
    GrpcCode.ALREADY_EXISTS: "etcd never returns it",
    GrpcCode.ABORTED: "etcd never returns it",
}


@pytest.mark.parametrize("code", GATEWAY, ids=lambda code: code.name)
def test_gateway_statuses(servers: Servers, code: GrpcCode) -> None:
    path, body = GATEWAY[code]
    theirs, ours = (send_request(server, f"/v3/{path}", body) for server in servers)
    assert ours.status == theirs.status == HTTP_STATUS[code]
    if code is not GrpcCode.OK:
        assert ours == theirs
        assert json.loads(ours.body)["code"] == code


def test_gateway_statuses_of_corrupt_alarm_and_wrong_method(servers: Servers) -> None:
    alarm = pb.AlarmRequest(action=pb.AlarmRequest.ACTIVATE, memberID=5, alarm=pb.CORRUPT)
    responses = []
    for server in servers:
        with Client(server.endpoint) as client:
            client.call(alarm)
            responses.append(send_request(server, "/v3/kv/put", '{"key":"a2V5"}'))
            alarm.action = pb.AlarmRequest.DEACTIVATE
            client.call(alarm)
            alarm.action = pb.AlarmRequest.ACTIVATE
    theirs, ours = responses
    assert ours == theirs
    assert ours.status == HTTP_STATUS[GrpcCode.DATA_LOSS]
    wrong = send_request(servers[1], "/v3/kv/range", method="GET")
    assert (wrong.status, json.loads(wrong.body)["code"]) == (501, GrpcCode.UNIMPLEMENTED)


def test_every_gateway_status_has_a_test_or_a_reason() -> None:
    assert set(GATEWAY) | set(GUARDED) | set(ELSEWHERE) == set(GrpcCode)


def test_gateway_statuses_with_auth(
    reference: Kind, candidate: Kind, tmp_path_factory: pytest.TempPathFactory
) -> None:
    flags = [QUICK_PASSWORDS]
    with ExitStack() as stack:
        both = stack.enter_context(pair(reference, candidate, tmp_path_factory.mktemp("guarded"), flags))
        tokens = []
        for server in both:
            client = stack.enter_context(Client(server.endpoint))
            make_root(client)
            client.log_in("root", "rootpw").call(pb.AuthUserAddRequest(name="ann", password="annpw"))
            tokens.append({"ann": client.log_in("ann", "annpw").token, "bad": "x"})
        for code, (path, body, caller) in GUARDED.items():
            theirs, ours = (
                send_request(server, f"/v3/{path}", body, Authorization=token[caller])
                for server, token in zip(both, tokens, strict=True)
            )
            assert ours == theirs
            assert ours.status == HTTP_STATUS[code]
