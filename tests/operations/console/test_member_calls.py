"""Calls that the console forwards to other members, here to one on TLS."""

import contextlib
from types import SimpleNamespace
from typing import TYPE_CHECKING, Any

import pytest

from etcdpy import embed
from etcdpy.api.rpc.grpc.errors import Code, RpcError
from etcdpy.client import AsyncClient, Tls, rpcs
from etcdpy.config.logs.logger import Logger
from etcdpy.config.settings import Config
from etcdpy.operations.console.member_calls import MemberCalls
from etcdpy.proto import rpc_pb2 as pb
from etcdpy.state.cluster.urls import Url
from etcdpy.testing.ports import free_ports
from tests.client.scripted_server import ScriptedServer, stop_during_call
from tests.support.inprocess import run
from tests.support.pki import Authority

if TYPE_CHECKING:
    from pathlib import Path

pytestmark = pytest.mark.land

STATUS = "maintenance/status"


def configure(directory: Path, kind: str) -> Config:
    config = Config.for_test(directory / "data")
    config.listen_client_urls = config.advertise_client_urls = (Url("https://127.0.0.1:0"),)
    config.bcrypt_cost = 4
    if kind == "auto-tls":
        config.auto_tls = True
        return config
    authority = Authority(directory)
    member = authority.member()
    config.cert_file, config.key_file = str(member.cert), str(member.key)
    if kind == "trusted CA":
        # Clients then need a certificate, also without --client-cert-auth.
        config.trusted_ca_file = str(authority.ca)
    else:
        config.peer_trusted_ca_file = str(authority.ca)
    return config


def calls_to(config: Config, *client_urls: str) -> MemberCalls:
    """Return calls whose member 7 has these client URLs."""
    member: Any = SimpleNamespace(member_list=lambda: [pb.Member(ID=7, clientURLs=client_urls)])
    return MemberCalls(config, member)


@pytest.mark.release
@pytest.mark.parametrize("kind", ["trusted CA", "trusted CA of the peer port", "auto-tls"])
def test_a_call_has_the_rights_of_its_token(tmp_path: Path, kind: str) -> None:
    async def scenario() -> None:
        config = configure(tmp_path, kind)
        server = await embed.start(config, Logger.silent())
        url = server.client_urls[0]
        calls = calls_to(config, f"https://127.0.0.1:{free_ports(1)[0]}", url)
        tls = Tls(verify=False, cert=config.cert_file or None, key=config.key_file or None)
        try:
            response, took_ms = await calls.forward("7", STATUS, b"{}", None)
            assert response.dbSize > 0
            assert took_ms > 0
            async with AsyncClient(url, tls=tls) as client:
                await client.role_add("root")
                await client.user_add("root", "secret")
                await client.user_grant_role("root", "root")
                await client.auth_enable()
                with pytest.raises(RpcError, match="user name is empty"):
                    await calls.forward("7", STATUS, b"{}", None)
                request = pb.AuthenticateRequest(name="root", password="secret")
                token = (await client.call(rpcs.AUTHENTICATE, request)).token
            assert (await calls.forward("7", STATUS, b"{}", token))[0].dbSize > 0
        finally:
            await calls.close()
            await server.stop()

    run(scenario())


@pytest.mark.parametrize(
    ("client_urls", "member_id", "code", "text"),
    [
        (["http://127.0.0.1:1"], "7", Code.UNAVAILABLE, "refused"),
        ([], "7", Code.UNAVAILABLE, "the member has not published its client URLs"),
        ([], "8", Code.NOT_FOUND, "member not found"),
    ],
)
def test_calls_that_fail(
    tmp_path: Path, client_urls: list[str], member_id: str, code: Code, text: str
) -> None:
    async def scenario() -> None:
        calls = calls_to(Config.for_test(tmp_path), *client_urls)
        with pytest.raises(RpcError, match=text) as raised:
            await calls.forward(member_id, STATUS, b"{}", None)
        assert raised.value.code is code

    run(scenario())


def test_client_urls_that_serve_grpc_only(tmp_path: Path) -> None:
    async def scenario() -> None:
        config = Config.for_test(tmp_path)
        config.listen_client_http_urls = (Url("http://127.0.0.1:0"),)
        server = await embed.start(config, Logger.silent())
        calls = calls_to(config, server.client_urls[0])
        try:
            assert (await calls.forward("7", STATUS, b"{}", None))[0].dbSize > 0
        finally:
            await calls.close()
            await server.stop()

    run(scenario())


@pytest.mark.parametrize(
    ("method", "is_repeated"),
    [(STATUS, True), ("maintenance/defragment", False), ("maintenance/transfer-leadership", False)],
)
def test_only_a_read_goes_to_the_next_url_after_it_was_sent(tmp_path, method, is_repeated):
    async def scenario():
        # Nothing listens at the first URL, so no call is sent there.
        endpoints = (f"127.0.0.1:{free_ports(1)[0]}", failing.endpoint, working.endpoint)
        calls = calls_to(Config.for_test(tmp_path), *(f"http://{one}" for one in endpoints))
        with contextlib.suppress(RpcError):
            await calls.forward("7", method, b"{}", None)
        await calls.close()

    failing, working = ScriptedServer(stop_during_call), ScriptedServer()
    try:
        run(scenario())
    finally:
        failing.stop()
        working.stop()
    assert (len(failing.calls), len(working.calls)) == (1, int(is_repeated))
