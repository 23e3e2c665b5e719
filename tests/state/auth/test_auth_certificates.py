"""Users that are identified by a client certificate, and the exception for gateways."""

import asyncio
import http.client
import ssl
from contextlib import asynccontextmanager
from typing import TYPE_CHECKING

import grpc
import pytest

from etcdpy import embed
from etcdpy.config.logs.logger import Logger
from etcdpy.config.settings import Config
from etcdpy.proto import auth_pb2
from etcdpy.proto import rpc_pb2 as pb
from etcdpy.state.cluster.urls import Url
from tests.support.client import Client, Refusal
from tests.support.inprocess import run
from tests.support.pki import Authority

from .conftest import BAD_TOKEN, DENIED, READWRITE, USER_EMPTY, grant, make_root

if TYPE_CHECKING:
    from collections.abc import AsyncIterator, Callable
    from pathlib import Path

    from google.protobuf.message import Message

    from tests.support.pki import Identity

pytestmark = pytest.mark.land

IGNORED = "CommonName of client sending a request against gateway will be ignored and not used as expected\n"


@asynccontextmanager
async def member(tmp_path: Path, authority: Authority, *, client_cert_auth: bool) -> AsyncIterator[str]:
    """Run a member that requires client certificates, and yield its endpoint."""
    config = Config.for_test(tmp_path / "data")
    server = authority.server()
    config.listen_client_urls = config.advertise_client_urls = (Url("https://127.0.0.1:0"),)
    config.cert_file, config.key_file = str(server.cert), str(server.key)
    config.trusted_ca_file = str(authority.ca)
    config.client_cert_auth = client_cert_auth
    config.bcrypt_cost = 4
    running = await embed.start(config, Logger.silent())
    try:
        yield running.client_urls[0].removeprefix("https://")
    finally:
        await running.stop()


def client(endpoint: str, authority: Authority, identity: Identity) -> Client:
    credentials = grpc.ssl_channel_credentials(
        authority.ca.read_bytes(), identity.key.read_bytes(), identity.cert.read_bytes()
    )
    return Client(endpoint, credentials=credentials)


def make_users(root: Client) -> None:
    """Create the users root and ann (without a password), and enable auth."""
    root.call(pb.AuthUserAddRequest(name="ann", options=auth_pb2.UserAddOptions(no_password=True)))
    root.call(pb.AuthRoleAddRequest(name="ann"))
    root.call(pb.AuthUserGrantRoleRequest(user="ann", role="ann"))
    root.call(grant("ann", READWRITE, b"ann/", b"ann0"))
    make_root(root)


def run_with_member(
    tmp_path: Path, test: Callable[[str, Authority], None], *, client_cert_auth: bool = True
) -> None:
    """Call `test` in a thread, with the endpoint of a running member and its certificate authority."""
    authority = Authority(tmp_path / "ca")

    async def scenario() -> None:
        async with member(tmp_path, authority, client_cert_auth=client_cert_auth) as endpoint:
            await asyncio.to_thread(test, endpoint, authority)

    run(scenario())


def test_common_name_of_a_certificate_is_the_user(tmp_path: Path) -> None:
    def test(endpoint: str, authority: Authority) -> None:
        identities = [authority.client(name) for name in ("root", "ann", "stranger")]
        root, ann, stranger = (client(endpoint, authority, identity) for identity in identities)
        with root, ann, stranger:
            make_users(root)
            root.put(b"secret")
            ann.put(b"ann/1")
            lease = ann.ask(pb.LeaseGrantRequest(TTL=60), pb.LeaseGrantResponse).ID
            assert not isinstance(ann.keep_alive(lease), Refusal)
            assert ann.outcome(pb.RangeRequest(key=b"secret")) == DENIED
            assert ann.outcome(pb.AuthUserListRequest()) == DENIED
            assert stranger.outcome(pb.RangeRequest(key=b"secret")) == DENIED
            not_found = Refusal("FAILED_PRECONDITION", "etcdserver: user name not found")
            assert stranger.outcome(pb.AuthUserListRequest()) == not_found
            # A token takes precedence over the certificate, even if it is invalid.
            ann.log_in("root", "rootpw").put(b"secret")
            ann.token = "wrong.1"
            assert ann.outcome(pb.PutRequest(key=b"ann/1")) == BAD_TOKEN
            # The permissions of the user are looked up for each request.
            root.call(pb.AuthRoleRevokePermissionRequest(role="ann", key=b"ann/", range_end=b"ann0"))
            ann.token = ""
            assert ann.outcome(pb.PutRequest(key=b"ann/1")) == DENIED

    run_with_member(tmp_path, test)


def test_certificate_identifies_a_user_only_with_client_cert_auth(tmp_path: Path) -> None:
    """--trusted-ca-file alone requires certificates, but does not use them to identify users."""

    def test(endpoint: str, authority: Authority) -> None:
        with client(endpoint, authority, authority.client("root")) as root:
            make_users(root)
            assert root.outcome(pb.RangeRequest(key=b"k")) == USER_EMPTY

    run_with_member(tmp_path, test, client_cert_auth=False)


def test_cve_2018_16886_certificate_of_a_gateway_is_ignored(tmp_path: Path) -> None:
    """A gateway forwards the requests of others. They are recognised by the metadata that it adds."""

    def test(endpoint: str, authority: Authority) -> None:
        identity = authority.client("root")
        with client(endpoint, authority, identity) as root:
            make_users(root)
            root.put(b"k")
            root.metadata = (("grpcgateway-accept", "*/*"),)
            requests: list[Message] = [
                pb.RangeRequest(key=b"k"),
                pb.PutRequest(key=b"k"),
                pb.AuthUserListRequest(),
            ]
            for request in requests:
                assert root.outcome(request) == USER_EMPTY
        # The built-in gateway responds that the client's certificate is ignored.
        response = post(endpoint, authority, identity, "/v3/kv/range", '{"key":"aw=="}')
        assert response == (400, IGNORED)

    run_with_member(tmp_path, test)


def post(endpoint: str, authority: Authority, identity: Identity, path: str, body: str) -> tuple[int, str]:
    host, _, port = endpoint.partition(":")
    tls = ssl.create_default_context(cafile=str(authority.ca))
    tls.load_cert_chain(identity.cert, identity.key)
    connection = http.client.HTTPSConnection(host, int(port), context=tls, timeout=60)
    try:
        connection.request("POST", path, body.encode())
        response = connection.getresponse()
        return response.status, response.read().decode()
    finally:
        connection.close()
