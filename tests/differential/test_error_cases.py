"""All errors that a single member can return, provoked on etcd and on etcdpy: codes and texts.

The cases in `CASES_WITHOUT_AUTH` run on a member with a learner that has never started, those in
`CASES_WITH_AUTH` on one with authentication. If etcd returns no error or crashes, a case runs on etcdpy only
and states the reason. These tables are in `error_cases.py`; `test_error_coverage.py` compares them with the
list of all errors.
"""

from contextlib import ExitStack, contextmanager
from typing import TYPE_CHECKING

import pytest

from etcdpy.proto import auth_pb2
from etcdpy.proto import rpc_pb2 as pb
from tests.differential.error_cases import (
    CASES_WITH_AUTH,
    CASES_WITHOUT_AUTH,
    OTHER_URL,
    PEER_URLS,
    PUT,
    TXN_PUT,
    Case,
    Context,
    add_learner,
    change,
)
from tests.state.auth.conftest import QUICK_PASSWORDS, READ, grant, make_root, make_user
from tests.support.client import Client, Refusal
from tests.support.programs import BOTH_KINDS
from tests.support.server import Server
from tests.support.waiting import eventually

if TYPE_CHECKING:
    from collections.abc import Iterator

    from tests.support.programs import Kind

pytestmark = pytest.mark.land


@contextmanager
def start_server(kind: Kind, directory: pytest.TempPathFactory) -> Iterator[Context]:
    with ExitStack() as stack:
        server = stack.enter_context(Server(kind, directory.mktemp(kind.name), (QUICK_PASSWORDS,)))
        client, ann, anonymous = (stack.enter_context(Client(server.endpoint)) for _ in range(3))
        me = client.ask(pb.MemberListRequest(), pb.MemberListResponse).members[0]
        yield Context(server, client, ann, anonymous, me, pb.Member())


@pytest.fixture(scope="module", params=BOTH_KINDS)
def server_without_auth(
    request: pytest.FixtureRequest, tmp_path_factory: pytest.TempPathFactory
) -> Iterator[Context]:
    with start_server(request.getfixturevalue(request.param), tmp_path_factory) as context:
        context.learner = add_learner(context.client)
        yield context


@pytest.fixture(scope="module", params=BOTH_KINDS)
def server_with_auth(
    request: pytest.FixtureRequest, tmp_path_factory: pytest.TempPathFactory
) -> Iterator[Context]:
    with start_server(request.getfixturevalue(request.param), tmp_path_factory) as context:
        make_root(context.client)
        context.client.log_in("root", "rootpw")
        options = auth_pb2.UserAddOptions(no_password=True)
        context.client.call(pb.AuthUserAddRequest(name="silent", options=options))
        make_user(context.client, "ann", grant("ann", READ, b"ann"))
        context.ann.log_in("ann", "annpw")
        yield context


def check_case(context: Context, case: Case, reference: Kind) -> None:
    if context.server.kind == reference and case.differs_in_etcd:
        return
    assert case.call(context) == Refusal(case.code, case.text)
    assert not isinstance(context.client.outcome(pb.StatusRequest()), Refusal), "the server has crashed"


@pytest.mark.parametrize("name", CASES_WITHOUT_AUTH)
def test_errors_without_auth(server_without_auth: Context, reference: Kind, name: str) -> None:
    check_case(server_without_auth, CASES_WITHOUT_AUTH[name], reference)


@pytest.mark.parametrize("name", CASES_WITH_AUTH)
def test_errors_with_auth(server_with_auth: Context, reference: Kind, name: str) -> None:
    check_case(server_with_auth, CASES_WITH_AUTH[name], reference)


def test_errors_during_a_downgrade(
    reference: Kind, candidate: Kind, tmp_path_factory: pytest.TempPathFactory
) -> None:
    for kind in (reference, candidate):
        with start_server(kind, tmp_path_factory) as context:
            minor = int(context.client.ask(pb.StatusRequest(), pb.StatusResponse).version.split(".")[1])
            enable = pb.DowngradeRequest(action=pb.DowngradeRequest.ENABLE, version=f"3.{minor - 1}.0")
            expected = Refusal("FAILED_PRECONDITION", "etcdserver: cluster has a downgrade job in progress")
            # This requires a cluster version.
            eventually(lambda: context.client.outcome(enable, 1.0) == expected)  # noqa: B023
            for action in (pb.DowngradeRequest.ENABLE, pb.DowngradeRequest.VALIDATE):
                enable.action = action
                assert context.client.outcome(enable) == expected


@pytest.mark.release
def test_errors_about_root_role_and_unstarted_members(
    reference: Kind, candidate: Kind, tmp_path_factory: pytest.TempPathFactory
) -> None:
    for kind in (reference, candidate):
        with start_server(kind, tmp_path_factory) as context:
            context.client.call(pb.AuthUserAddRequest(name="root", password="p"))
            expected = Refusal("FAILED_PRECONDITION", "etcdserver: root user does not have root role")
            assert context.client.outcome(pb.AuthEnableRequest()) == expected
            assert not isinstance(
                change(context.client, pb.MemberAddRequest(peerURLs=[next(PEER_URLS)])), Refusal
            )
            expected = Refusal(
                "UNKNOWN", "etcdserver: re-configuration failed due to not enough started members"
            )
            assert change(context.client, pb.MemberAddRequest(peerURLs=[OTHER_URL])) == expected


def test_jwt_from_before_an_auth_change_is_refused(
    candidate: Kind, tmp_path_factory: pytest.TempPathFactory
) -> None:
    """A JWT contains the revision of the auth store."""
    directory = tmp_path_factory.mktemp("signed")
    (directory / "key").write_bytes(b"secret")
    flags = (QUICK_PASSWORDS, f"--auth-token=jwt,sign-method=HS256,priv-key={directory / 'key'}")
    with Server(candidate, directory / "server", flags) as server, Client(server.endpoint) as client:
        make_root(client)
        client.log_in("root", "rootpw")
        with Client(server.endpoint) as other:
            other.log_in("root", "rootpw").call(pb.AuthRoleAddRequest(name="new"))
        outdated = Refusal("INVALID_ARGUMENT", "etcdserver: revision of auth store is old")
        for request in (PUT, pb.RangeRequest(key=b"k"), pb.DeleteRangeRequest(key=b"k"), TXN_PUT):
            assert client.outcome(request) == outdated
        stream = client.watch_stream()
        stream.create(key=b"k")
        assert stream.wait(lambda: bool(stream.responses))
        stream.close()
        assert stream.responses[0].cancel_reason == (
            "rpc error: code = InvalidArgument desc = etcdserver: revision of auth store is old"
        )
