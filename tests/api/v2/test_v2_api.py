"""The v2 API: rejected proposals, disconnected clients and malformed forms."""

import asyncio
import io
import random
from typing import TYPE_CHECKING

import pytest

from etcdpy import embed
from etcdpy.api.v2.extension import encode_entry, store_of
from etcdpy.api.v2.http import key_requests
from etcdpy.api.v2.store import V2Error
from etcdpy.config.logs.logger import Logger
from etcdpy.lifecycle import steps
from etcdpy.proto.etcdserver_pb2 import Request
from etcdpy.server.interfaces.errors import NotSupported
from etcdpy.server.interfaces.extension import Extension
from etcdpy.server.member import member
from etcdpy.state.cluster.v2_format import load_store
from tests.api.v2.running_member import with_member
from tests.support.inprocess import configurations, run
from tests.support.waiting import wait_until

if TYPE_CHECKING:
    from pathlib import Path

    import aiohttp

    from etcdpy.server.interfaces.proposals import Result


@pytest.mark.patches
def test_rejected_proposals_and_forms_get_v2_errors(tmp_path: Path, monkeypatch: pytest.MonkeyPatch) -> None:
    async def test(server: embed.Server, session: aiohttp.ClientSession) -> None:
        with monkeypatch.context() as patch:
            patch.setattr(member, "WAITING_BYTES_MAX", -1)
            async with session.put("/v2/keys/a", data={"value": "x"}) as response:
                assert response.status == 500
                expected = {
                    "errorCode": 300,
                    "message": "Raft Internal Error",
                    "cause": "etcdserver: too many requests",
                    "index": 0,
                }
                assert await response.json() == expected
        async with session.put("/v2/keys" + "/deep" * 100, data={"value": "x"}) as response:
            assert response.status == 201
        async with session.put("/v2/keys" + "/a" * 101, data={"value": "x"}) as response:
            assert (response.status, (await response.json())["errorCode"]) == (400, 210)
        form = {"Content-Type": "application/x-www-form-urlencoded"}
        large = io.BytesIO(b"value=" + b"x" * 3_000_000)
        async with session.put("/v2/keys/a", data=large, headers=form) as response:
            assert (response.status, len((await response.json())["node"]["value"])) == (201, 3_000_000)
        too_large = io.BytesIO(b"value=" + b"x" * 10_500_000)
        async with session.put("/v2/keys/a", data=too_large, headers=form) as response:
            assert (await response.json())["cause"] == "http: POST too large"

    with_member(tmp_path, test)


def test_watcher_is_removed_when_its_client_disconnects(tmp_path: Path) -> None:
    async def test(server: embed.Server, session: aiohttp.ClientSession) -> None:
        watchers = store_of(server.member.state).watchers
        for end in ("close", "eof"):
            reader, writer = await asyncio.open_connection("127.0.0.1", int(server.client_urls[0][17:]))
            writer.write(b"GET /v2/keys/a?wait=true HTTP/1.1\r\nHost: a\r\n\r\n")
            await reader.readuntil(b"\r\n\r\n")
            assert watchers.count == 1
            if end == "eof":
                writer.write_eof()
            else:
                writer.close()
            await wait_until(lambda: watchers.count == 0)
            writer.close()

    with_member(tmp_path, test)


@pytest.mark.patches
def test_member_works_without_the_v2_package(tmp_path: Path, monkeypatch: pytest.MonkeyPatch) -> None:
    """A member whose extension has no data refuses v2 requests and writes snapshots of its membership."""
    monkeypatch.setattr(steps, "V2Extension", Extension)

    async def scenario() -> None:
        (config,) = configurations(tmp_path, 1)
        server = await embed.start(config, Logger.silent())
        try:
            answered: asyncio.Future[Result] = asyncio.get_running_loop().create_future()
            write = Request(Method="PUT", Path="/1/a", Val="x")
            server.member.propose_entry(lambda id_: encode_entry(write, id_), answered.set_result)
            assert isinstance((await answered).error, NotSupported)
            snapshot = load_store(server.member.state.extension.snapshot_data())
            assert list(snapshot.members) == [server.member.member_id]
        finally:
            await server.stop()

    run(scenario())


def test_any_form_is_parsed_or_raises_v2_error() -> None:
    rng = random.Random(7)
    names = ("value", "ttl", "dir", "prevExist", "prevIndex", "prevValue", "refresh", "wait", "recursive")
    values = ("", "1", "true", "-1", "9" * 40, "%zz", "a;b", "\u0663", "1e3", "+1", " 1", "%C3%28", "&", "=")
    values += ("0" * 30 + "9" * 25, "0" * 5000)
    parsed_count = 0
    for _ in range(3000):
        fields = (f"{rng.choice(names)}={rng.choice(values)}" for _ in range(rng.randrange(4)))
        query, body = "&".join(fields), rng.choice(("", "value=x", "ttl=5&ttl=6", "%"))
        path = "/v2/keys" + rng.choice(("", "/", "/a", "//a/../..", "/%2e%2e/%00", "/\u00e9%ff"))
        method = rng.choice(("GET", "PUT", "POST", "DELETE", "HEAD"))
        try:
            parsed = key_requests.parse(method, path, query, body, 1_800_000_000 * 10**9)
        except V2Error:
            continue
        parsed_count += 1
        assert parsed.request.Path == "/1" or parsed.request.Path.startswith("/1/")
        assert parsed.request.SerializeToString()
    assert parsed_count > 300
