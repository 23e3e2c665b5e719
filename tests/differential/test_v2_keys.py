"""The v2 API: random requests have equal responses on etcd and etcdpy.

The tests compare bodies, statuses, indexes, the order of JSON keys, and the events of waits and streams. The
response of etcd 3.4 to updates of directories differs, so this request is not sent to it.
"""

import random
import re
import subprocess
from contextlib import closing
from dataclasses import replace
from typing import TYPE_CHECKING

import pytest

from etcdpy.proto import rpc_pb2 as pb
from tests.support.client import Client
from tests.support.programs import (
    Kind,
    built_kind,
    clean_environment,
    etcdctl_programs,
    system_etcd_kind,
)
from tests.support.server import Server
from tests.support.v2_client import V2Client, V2Response, Wait, read_all_events
from tests.support.waiting import eventually

if TYPE_CHECKING:
    from collections.abc import Iterator
    from pathlib import Path

pytestmark = pytest.mark.release


@pytest.fixture(scope="module")
def reference() -> Kind:
    """The last release with the v2 API."""
    return built_kind("3.5")


KEYS = (
    "/a",
    "/b",
    "/d",
    "/d/a",
    "/d/b",
    "/d/e",
    "/d/e/f",
    "/_h",
    "/_h/a",
    "/d/_h",
    "/d/_h/x",
    "/ab",
    "/",
    "",
)
VALUES = ("", "1", "2", "<&>", "äöü", "a b+c%")
QUIET_S = 0.3
STEPS = 400
WAITS = 8


class ServerPair:
    """Sends the same requests to two servers and compares the responses."""

    def __init__(self, reference: Server, candidate: Server) -> None:
        self.clients = (V2Client(reference.endpoint), V2Client(candidate.endpoint))
        self.history: list[object] = []
        self._open: list[Wait] = []

    def keys(self, method: str, key: str, **form: str) -> V2Response:
        return self.call(method, "/v2/keys" + key, form)

    def call(self, method: str, path: str, form: dict[str, str] | None = None, **headers: str) -> V2Response:
        self.history.append((method, path, form))
        left, right = (client.call(method, path, form, **headers) for client in self.clients)
        assert right == convert_redirect(left), self.history[-10:]
        return left

    def wait(self, key: str, **form: str) -> list[Wait]:
        waits = [client.wait(key, **form) for client in self.clients]
        self._open += waits
        return waits

    def close(self) -> None:
        for client in self.clients:
            client.close()
        for wait in self._open:
            wait.close()


@pytest.fixture(scope="module")
def servers(
    tmp_path_factory: pytest.TempPathFactory, reference: Kind, candidate: Kind
) -> Iterator[tuple[Server, Server]]:
    yield from start_servers(tmp_path_factory.mktemp("v2"), reference, candidate)


def start_servers(directory: Path, *kinds: Kind) -> Iterator[tuple[Server, Server]]:
    left, right = (Server(kind, directory / kind.name, ["--enable-v2"]) for kind in kinds)
    with left, right:
        for server in (left, right):
            with closing(V2Client(server.endpoint)) as client:
                # The first events are the member, its name and the cluster version.
                eventually(lambda client=client: client.keys("GET", "/").index == "3")  # type: ignore[misc]
        yield left, right


@pytest.fixture
def pair(servers: tuple[Server, Server]) -> Iterator[ServerPair]:
    pair = ServerPair(*servers)
    yield pair
    pair.close()


# Fields of requests: name, methods that accept it, probability and values.
FIELDS = (
    ("value", "PUT POST", 0.8, VALUES),
    ("dir", "PUT POST", 0.2, ("true",)),
    ("ttl", "PUT POST", 0.2, ("1000", "", "5000", "x", "-1")),
    ("refresh", "PUT POST", 0.1, ("true", "false")),
    ("noValueOnSuccess", "PUT POST DELETE", 0.1, ("true", "f", "x")),
    ("prevValue", "PUT DELETE", 0.15, VALUES),
    ("prevExist", "PUT", 0.3, ("true", "false", "maybe")),
    ("recursive", "GET HEAD DELETE", 0.4, ("true", "false")),
    ("sorted", "GET HEAD", 0.3, ("true", "0")),
    ("quorum", "GET", 0.2, ("true",)),
    ("dir", "DELETE", 0.3, ("true", "false")),
    ("wait", "PUT DELETE", 0.02, ("true",)),
)
METHODS = ("GET", "GET", "HEAD", "PUT", "PUT", "PUT", "PUT", "POST", "DELETE", "DELETE")


def random_request(rng: random.Random, index: int, *, dir_updates: bool) -> tuple[str, str, dict[str, str]]:
    method, key = rng.choice(METHODS), rng.choice(KEYS)
    form = {
        name: rng.choice(values)
        for name, methods, probability, values in FIELDS
        if method in methods.split() and rng.random() < probability
    }
    if method in ("PUT", "DELETE") and rng.random() < 0.15:
        form["prevIndex"] = str(max(0, index - rng.randrange(8)))
    if not dir_updates and form.get("prevExist") == "true" and not form.get("value"):
        form["value"] = "1"  # an update of a directory fails in 3.5 but succeeds in 3.4
    return method, key, form


def run_random_requests(pair: ServerPair, seed: int, *, dir_updates: bool = True) -> None:
    rng = random.Random(seed)
    index = 3
    for _ in range(WAITS):
        watched = [rng.choice(KEYS) for _ in range(4)]
        options = [{name: "true" for name in ("recursive", "stream") if rng.random() < 0.6} for _ in watched]
        waits = [pair.wait(key, **option) for key, option in zip(watched, options, strict=True)]
        for _ in range(STEPS // WAITS):
            method, key, form = random_request(rng, index, dir_updates=dir_updates)
            answer = pair.keys(method, key, **form)
            index = max(index, int(answer.index or 0))
        read_all_events([wait for both in waits for wait in both], QUIET_S)
        for number, (left, right) in enumerate(waits):
            assert (left.status, left.headers.get("x-etcd-index")) == (
                right.status,
                right.headers.get("x-etcd-index"),
            )
            assert right.events == left.events, (seed, watched[number], options[number], pair.history[-60:])


def convert_redirect(answer: V2Response) -> V2Response:
    """Convert a redirect of older Go versions, which used status 301 before Go 1.26, to status 307."""
    if answer.status != 301:
        return answer
    assert isinstance(answer.body, bytes)
    body = answer.body.replace(b"Moved Permanently", b"Temporary Redirect")
    return replace(answer, status=307, body=body)


@pytest.mark.parametrize("seed", [1, 2])
def test_random_requests(pair: ServerPair, seed: int) -> None:
    run_random_requests(pair, seed)


def test_random_requests_compared_with_3_4(tmp_path: Path, candidate: Kind) -> None:
    older = system_etcd_kind()
    if older is None:
        pytest.skip("no etcd 3.4 on this machine")
    for servers in start_servers(tmp_path, older, candidate):
        pair = ServerPair(*servers)
        run_random_requests(pair, 4, dir_updates=False)
        pair.close()


def test_waits_return_the_last_thousand_events(pair: ServerPair) -> None:
    first = int(pair.keys("PUT", "/past/key", value="first").index or 0)
    for number in range(1, 1001):
        pair.keys("PUT", f"/past/{number % 7}", value=str(number))
    assert pair.keys("GET", "/past/key", wait="true", waitIndex=str(first)).status == 400
    for index in (first + 1, first + 500, first + 1000):
        for recursive in ("true", "false"):
            for key in ("/past", "/past/3", "/"):
                form = {"waitIndex": str(index), "recursive": recursive}
                left, right = waits = pair.wait(key, **form)
                read_all_events(waits, QUIET_S / 10)
                assert right.events == left.events, form
                assert right.has_ended == left.has_ended, form


def test_stream_with_slow_reader_receives_all_events(pair: ServerPair) -> None:
    """The client starts a stream and reads it only after 90 events. It receives all of them."""
    left, right = waits = pair.wait("/slow", stream="true", recursive="true")
    for number in range(90):
        pair.keys("PUT", f"/slow/{number}", value="x")
    read_all_events(waits, QUIET_S)
    assert len(left.events) == 90
    assert right.events == left.events


def test_keys_expire(pair: ServerPair) -> None:
    waits = pair.wait("/ttl", stream="true", recursive="true")
    pair.keys("PUT", "/ttl/dir", dir="true", ttl="1")
    pair.keys("PUT", "/ttl/dir/below", value="x")
    pair.keys("PUT", "/ttl/refreshed", value="x", ttl="1")
    pair.keys("PUT", "/ttl/refreshed", ttl="1000", refresh="true")
    pair.keys("PUT", "/ttl/stays", value="x", ttl="1")
    pair.keys("PUT", "/ttl/stays", value="y")
    for wait in waits:
        while "expire" not in str(wait.events[-1:]):
            assert wait.read_event()
    assert waits[0].events == waits[1].events
    pair.keys("GET", "/ttl", recursive="true")
    pair.keys("GET", "/ttl/dir/below")


def test_other_v2_endpoints(pair: ServerPair) -> None:
    form = {"Content-Type": "application/json"}
    for method, path in (
        ("POST", "/v2/members"),
        ("PUT", "/v2/members"),
        ("DELETE", "/v2/members/"),
        ("DELETE", "/v2/members/x"),
        ("PUT", "/v2/members/x"),
        ("POST", "/v2/members/leader"),
        ("GET", "/v2/members/x"),
        ("PATCH", "/v2/members"),
        ("POST", "/v2/machines"),
        ("POST", "/v2/stats/self"),
        ("GET", "/v2/"),
        ("GET", "/v2/keys%zz"),
        ("PATCH", "/v2/keys/a"),
        ("GET", "/v2/keys//doubled"),
        ("PUT", "/v2/keys/../keys/dots"),
        ("GET", "/v2/keys/a?wait=%zz"),
    ):
        pair.call(method, path, None, **form)
    shapes = [without_values(client.call("GET", "/v2/stats/self").body) for client in pair.clients]
    assert shapes[0] == shapes[1]
    for path in ("/v2/members", "/v2/members/leader"):
        left, right = (without_values(client.call("GET", path).body) for client in pair.clients)
        assert right == left


def without_values(body: object) -> object:
    """Return a JSON body in which the values are replaced by their types."""
    if isinstance(body, dict):
        return {name: without_values(value) for name, value in body.items()}
    return [without_values(one) for one in body] if isinstance(body, list) else type(body)


def test_v2_store_survives_restarts(reference: Kind, candidate: Kind, tmp_path: Path) -> None:
    """The tree, the index and the history are restored after a clean stop and after a kill."""
    for servers in start_servers(tmp_path, reference, candidate):
        with closing(ServerPair(*servers)) as pair:
            send_random_requests(pair, 5)
        for end in (Server.stop, Server.kill):
            for server in servers:
                # A kill of etcd would lose acknowledged requests that are not yet written.
                (end if server.kind.name == candidate.name else Server.stop)(server)
                server.start()
            with closing(ServerPair(*servers)) as pair:
                pair.keys("GET", "/", recursive="true")
                for index in (1, 4, 50, 100):
                    waits = pair.wait("/", recursive="true", waitIndex=str(index))
                    read_all_events(waits, QUIET_S)
                    assert waits[0].events == waits[1].events
                send_random_requests(pair, 6)


def send_random_requests(pair: ServerPair, seed: int) -> None:
    rng = random.Random(seed)
    for index in range(150):
        method, key, form = random_request(rng, index, dir_updates=True)
        pair.keys(method, key, **form)


ETCDCTL_COMMANDS = """
set /one 1
set /one 2 --swap-with-value 1
set /one 3 --swap-with-value 1
get /one
-o extended get /one
-o json get /one
mk /one x
mk /two 2 --ttl 1000
mkdir /dir
mkdir /dir
mk --in-order /dir first
setdir /dir2 --ttl 1000
update /one 5
update /none 5
ls --sort --recursive -p /
rm /dir
rmdir /dir
rm --recursive /dir
rm --with-value 7 /one
rm --with-index 999 /one
rm /one
get /one
get --quorum /two
watch --after-index 3 /one
watch --recursive --after-index 8 /
""".strip().splitlines()


def test_output_of_etcdctl_with_v2(servers: tuple[Server, Server], tmp_path: Path) -> None:
    program = etcdctl_programs().get("3.4")
    if program is None:
        pytest.skip("no etcdctl 3.4 on this machine")
    for fresh in start_servers(tmp_path, servers[0].kind, servers[1].kind):
        sessions = [
            [(line, run_etcdctl(program, server.endpoint, line)) for line in ETCDCTL_COMMANDS]
            for server in fresh
        ]
        assert sessions[1] == sessions[0]
        assert sum(code for _, (code, _, _) in sessions[0]) > 0
        listed = [run_etcdctl(program, server.endpoint, "member list") for server in fresh]
        assert [(code, "isLeader=true" in out) for code, out, _ in listed] == [(0, True), (0, True)]


def run_etcdctl(program: str, endpoint: str, line: str) -> tuple[int, str, str]:
    done = subprocess.run(
        [program, "--endpoints", f"http://{endpoint}", *line.split()],
        capture_output=True,
        text=True,
        timeout=60,
        check=False,
        env=clean_environment(ETCDCTL_API="2"),
    )
    hidden = re.compile(re.escape(endpoint) + r"|\b20\d\d-[-0-9T:.Z]+|ttl: \d+|TTL: \d+")
    return done.returncode, hidden.sub("*", done.stdout), hidden.sub("*", done.stderr)


def test_v2_membership_is_read_only_with_auth(candidate: Kind, tmp_path: Path) -> None:
    headers = {"Content-Type": "application/json"}
    with Server(candidate, tmp_path, ["--enable-v2"]) as server, closing(V2Client(server.endpoint)) as client:
        with Client(server.endpoint) as v3:
            v3.ask(pb.AuthUserAddRequest(name="root", password="r"), pb.AuthUserAddResponse)
            v3.ask(pb.AuthUserGrantRoleRequest(user="root", role="root"), pb.AuthUserGrantRoleResponse)
            v3.ask(pb.AuthEnableRequest(), pb.AuthEnableResponse)
        body = '{"peerURLs":["http://127.0.0.1:9"]}'
        assert client.call("POST", "/v2/members", None, body, **headers).status == 401
        assert client.call("GET", "/v2/members").status == 200
