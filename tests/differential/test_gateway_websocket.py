"""The JSON gateway over WebSocket, tested on etcd and on etcdpy."""

import asyncio
import json
from typing import TYPE_CHECKING, Any

import aiohttp
import pytest

from etcdpy.proto import rpc_pb2 as pb
from tests.support.client import Client
from tests.support.server import Server

if TYPE_CHECKING:
    from pathlib import Path

    from tests.support.programs import Kind

pytestmark = pytest.mark.land


SECONDS_MAX = 60.0


def exchange(server: Server, path: str, texts: list[str], count: int, **options: Any) -> list[Any]:
    """Send texts and receive `count` messages.

    If the connection is closed, the last item is the close code.
    """

    async def conversation() -> list[Any]:
        async with (
            aiohttp.ClientSession() as session,
            session.ws_connect(f"http://{server.endpoint}{path}", **options) as socket,
        ):
            for text in texts:
                await socket.send_str(text)
            received: list[Any] = []
            while len(received) < count:
                message = await asyncio.wait_for(socket.receive(), SECONDS_MAX)
                if message.type is not aiohttp.WSMsgType.TEXT:
                    received.append(message.data)
                    break
                received.append(without_headers(json.loads(message.data)))
            return received

    return asyncio.run(conversation())


def without_headers(value: Any) -> Any:
    if isinstance(value, dict):
        return {name: without_headers(one) for name, one in value.items() if name != "header"}
    return [without_headers(item) for item in value] if isinstance(value, list) else value


@pytest.fixture(scope="module")
def key(either_server: Server) -> str:
    with Client(either_server.endpoint) as client:
        client.put(b"foo", b"bar")
    return "Zm9v"


def test_watches(either_server: Server, key: str) -> None:
    create = f'{{"create_request":{{"key":"{key}","start_revision":"2"}}}}'
    first, event, second = exchange(
        either_server, "/v3/watch", [create, f'{{"create_request":{{"key":"{key}"}}}}'], 3
    )
    assert first == {"result": {"created": True}}
    both = [event, second]
    assert {"result": {"watch_id": "1", "created": True}} in both
    kv = {"key": key, "create_revision": "2", "mod_revision": "2", "version": "1", "value": "YmFy"}
    assert {"result": {"events": [{"kv": kv}]}} in both


def test_large_event_is_one_message(either_server, key):  # `key` has to be revision 2
    with Client(either_server.endpoint) as client:
        revision = max(client.put(b"big", bytes(1_350_000)).header.revision for _ in range(2))
    create = f'{{"create_request":{{"key":"Ymln","start_revision":"{revision}","prev_kv":true}}}}'
    _, found = exchange(either_server, "/v3/watch", [create], 2)
    (event,) = found["result"]["events"]
    assert [event[field]["value"] for field in ("kv", "prev_kv")] == ["A" * 1_800_000] * 2


def test_request_in_several_messages(either_server: Server, key: str) -> None:
    pieces = ['{"create_request":', f'{{"key":"{key}"', "}}"]
    assert exchange(either_server, "/v3/watch", pieces, 1) == [{"result": {"created": True}}]


def test_leases_are_renewed(either_server: Server) -> None:
    with Client(either_server.endpoint) as client:
        lease = client.ask(pb.LeaseGrantRequest(ID=77, TTL=60), pb.LeaseGrantResponse)
    assert lease.ID == 77
    texts = ['{"ID":"77"}', '{"ID":"78"}']
    expected = [{"result": {"ID": "77", "TTL": "60"}}, {"result": {"ID": "78"}}]
    assert exchange(either_server, "/v3/lease/keepalive", texts, 2) == expected


def test_first_subprotocol_is_selected(either_server: Server) -> None:
    async def chosen() -> str | None:
        async with (
            aiohttp.ClientSession() as session,
            session.ws_connect(
                f"http://{either_server.endpoint}/v3/watch", protocols=("Bearer", "no-token")
            ) as socket,
        ):
            return socket.protocol

    assert asyncio.run(chosen()) == "Bearer"


@pytest.fixture
def ours(candidate: Kind, tmp_path: Path) -> Server:
    return Server(candidate, tmp_path, ["--bcrypt-cost=4"])


def test_unary_calls_over_websocket(ours: Server) -> None:
    """etcd does not respond before the client closes the connection, so the test runs on etcdpy only."""
    with ours as server:
        assert exchange(server, "/v3/kv/put", ['{"key":"Zm9v"}'], 2) == [{}, 1000]
        refusal = {"code": 3, "message": "etcdserver: key is not provided"}
        assert exchange(server, "/v3/kv/range", ["{}"], 2) == [refusal, 1000]
        (malformed, end) = exchange(server, "/v3/watch", ["nonsense"], 2)
        assert (malformed["code"], end) == (3, 1000)
        *blobs, last, code = exchange(server, "/v3/maintenance/snapshot", ["{}"], 1000)
        assert all("blob" in line["result"] for line in [*blobs, last])
        assert code == 1000


def test_token_by_subprotocol_cookie_or_header(ours: Server) -> None:
    with ours as server, Client(server.endpoint) as client:
        client.ask(pb.AuthUserAddRequest(name="root", password="r"), pb.AuthUserAddResponse)
        client.ask(pb.AuthUserGrantRoleRequest(user="root", role="root"), pb.AuthUserGrantRoleResponse)
        client.ask(pb.AuthEnableRequest(), pb.AuthEnableResponse)
        request = pb.AuthenticateRequest(name="root", password="r")
        token = client.ask(request, pb.AuthenticateResponse).token
        put = ['{"key":"Zm9v"}']
        refused = exchange(server, "/v3/kv/put", put, 1)
        assert refused == [{"code": 3, "message": "etcdserver: user name is empty"}]
        assert exchange(server, "/v3/kv/put", put, 1, protocols=("Bearer", token)) == [{}]
        assert exchange(server, "/v3/kv/put", put, 1, headers={"Cookie": f"token={token}"}) == [{}]
        assert exchange(server, "/v3/kv/put", put, 1, headers={"Authorization": token}) == [{}]
