"""With authentication, etcd and etcdpy accept and refuse the same calls of each kind of user."""

from typing import TYPE_CHECKING, Any

import grpc
import pytest

from etcdpy.proto import auth_pb2
from etcdpy.proto import rpc_pb2 as pb
from tests.state.auth.conftest import QUICK_PASSWORDS, READWRITE, grant, make_root, make_user
from tests.support.client import Client, Refusal
from tests.support.pki import Authority
from tests.support.response_comparison import comparable, short_text
from tests.support.server import Server

if TYPE_CHECKING:
    from collections.abc import Callable
    from pathlib import Path

    from google.protobuf.message import Message

    from tests.support.programs import Kind

pytestmark = pytest.mark.release


SERVICES: Any = pb.DESCRIPTOR.services_by_name
CALLS = {
    f"/{service.full_name}/{method.name}": method
    for service in SERVICES.values()
    for method in service.methods
    if not method.client_streaming
}
# Responses with addresses, times or random numbers: the test compares only whether the calls succeed.
VARYING_RESPONSES = {
    "/etcdserverpb.KV/RangeStream",
    "/etcdserverpb.Cluster/MemberAdd",
    "/etcdserverpb.Cluster/MemberList",
    "/etcdserverpb.Lease/LeaseGrant",
    "/etcdserverpb.Lease/LeaseLeases",
    "/etcdserverpb.Maintenance/Hash",
    "/etcdserverpb.Maintenance/Snapshot",
    "/etcdserverpb.Maintenance/Status",
}
FIELDS = {
    "key": b"ann/1",
    "name": "ann",
    "user": "ann",
    "role": "ann",
    "perm": auth_pb2.Permission(key=b"k"),
    "peerURLs": ["http://127.0.0.1:1"],
    "isLearner": True,  # a voter that never starts would take the quorum
    "ID": 1,
}
Results = dict[tuple[str, str], "Message | Refusal"]


def harmless_request(path: str) -> Message:
    """Return a request that does not disturb the following ones, even if root sends it."""
    kind = CALLS[path].input_type
    fields = {name: value for name, value in FIELDS.items() if name in kind.fields_by_name}
    if path.endswith(("Delete", "RevokeRole", "ChangePassword", "Authenticate")):
        fields = {name: value for name, value in fields.items() if name not in ("name", "role")}
    request: Message = kind._concrete_class(**fields)
    if isinstance(request, pb.TxnRequest):
        request.compare.add(key=b"ann/1")
    return request


def call_everything(clients: dict[str, Client]) -> Results:
    results: Results = {}
    for path, method in CALLS.items():
        for caller, client in clients.items():
            if path.endswith("AuthDisable") and "root" in caller:
                continue
            request = harmless_request(path)
            outcome = client.stream(path, request, method.output_type._concrete_class)
            if isinstance(outcome, Refusal):
                results[path, caller] = outcome
            elif path in VARYING_RESPONSES:
                results[path, caller] = type(outcome[0])()
            else:
                results[path, caller] = comparable(request, outcome[0])
    for caller, client in clients.items():
        results["keep alive", caller] = comparable(None, client.keep_alive(9))
    return results


def make_users(client: Client) -> None:
    make_user(client, "ann", grant("ann", READWRITE, b"ann/", b"ann0"))
    client.put(b"ann/1")
    make_root(client)


def by_token(kind: Kind, directory: Path) -> Results:
    with Server(kind, directory, (QUICK_PASSWORDS,)) as server:
        clients = {name: Client(server.endpoint) for name in ("nobody", "wrong token", "ann", "root")}
        make_users(clients["nobody"])
        clients["wrong token"].token = "abcdefghijklmnop.3"
        clients["ann"].log_in("ann", "annpw")
        clients["root"].log_in("root", "rootpw")
        return call_everything(clients)


def by_certificate(kind: Kind, directory: Path) -> Results:
    authority = Authority(directory / "pki")
    certificate = authority.server()
    server = Server(kind, directory)
    server.use_tls(
        QUICK_PASSWORDS,
        *certificate.server_flags,
        f"--trusted-ca-file={authority.ca}",
        "--client-cert-auth",
    )

    def client(name: str) -> Client:
        identity = authority.client(name)
        credentials = grpc.ssl_channel_credentials(
            authority.ca.read_bytes(), identity.key.read_bytes(), identity.cert.read_bytes()
        )
        return Client(server.endpoint, credentials=credentials)

    with server:
        clients = {name: client(name) for name in ("ann", "root", "stranger", "")}
        make_users(clients["root"])
        clients["root, wrong token"] = client("root")
        clients["root, wrong token"].token = "abcdefghijklmnop.3"
        return call_everything(clients)


@pytest.mark.parametrize("run", [by_token, by_certificate])
def test_every_caller_has_equal_results(
    reference: Kind, candidate: Kind, run: Callable[[Kind, Path], Results], tmp_path: Path
) -> None:
    theirs, ours = (run(kind, tmp_path / kind.name) for kind in (reference, candidate))
    different = [
        f"{path} by {caller}: {short_text(answer)} != {short_text(ours[path, caller])}"
        for (path, caller), answer in theirs.items()
        if answer != ours[path, caller]
    ]
    assert not different, "\n".join(different)
