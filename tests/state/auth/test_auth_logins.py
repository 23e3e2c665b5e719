"""Logins: comparison of passwords, and tokens after a change of the password."""

from types import SimpleNamespace
from typing import TYPE_CHECKING, Any, cast

import pytest

from etcdpy.proto import rpc_pb2 as pb
from etcdpy.server.interfaces.proposals import Result
from etcdpy.server.requests.logins import Logins
from etcdpy.state.auth import AuthInfo, AuthStore
from etcdpy.state.auth.errors import AuthFailed, InvalidAuthToken
from etcdpy.state.auth.jwt_tokens import JwtTokens, Keys
from etcdpy.state.auth.tokens import SimpleTokens
from tests.support.worker import ImmediateWorker

if TYPE_CHECKING:
    from etcdpy.state.auth.tokens import Tokens
    from etcdpy.storage.backend import Backend

pytestmark = pytest.mark.land

ENTRY = 42


def store_with_root(backend: Backend, tokens: Tokens) -> AuthStore:
    auth = AuthStore(backend, tokens, bcrypt_cost=4)
    auth.user_add(pb.AuthUserAddRequest(name="root", password="pw"))
    auth.user_grant_role(pb.AuthUserGrantRoleRequest(user="root", role="root"))
    auth.enable(pb.AuthEnableRequest())
    return auth


def test_login_of_an_unknown_user_also_compares_a_password(backend: Backend) -> None:
    member = SimpleNamespace(
        state=SimpleNamespace(auth=store_with_root(backend, SimpleTokens(300, lambda: 0.0))),
        clock=lambda: 0.0,
        is_stopped=False,
        confirm_read=lambda done: done(None),
        failure_log=SimpleNamespace(failed_login=lambda *_: None),
    )
    worker, results = ImmediateWorker(), list[Result]()
    for name in ("root", "nobody"):
        request = pb.AuthenticateRequest(name=name, password="wrong")
        Logins(cast("Any", member), worker, 1).authenticate(request, results.append)
    assert [type(result.error) for result in results] == [AuthFailed] * 2
    assert worker.jobs == 3  # that of root also with a byte order mark


@pytest.mark.parametrize(
    ("change", "arguments", "error"),
    [
        ("role_add", pb.AuthRoleAddRequest(name="other"), None),
        ("user_change_password", pb.AuthUserChangePasswordRequest(name="ann", password="new"), AuthFailed),
        ("user_delete", pb.AuthUserDeleteRequest(name="ann"), AuthFailed),
    ],
)
def test_only_a_change_of_the_password_repeats_a_login(backend, change, arguments, error):
    auth = store_with_root(backend, SimpleTokens(300, lambda: 0.0))
    auth.user_add(pb.AuthUserAddRequest(name="ann", password="pw"))
    proposed = []
    member = SimpleNamespace(
        state=SimpleNamespace(auth=auth),
        clock=lambda: 0.0,
        is_stopped=False,
        confirm_read=lambda done: done(None),
        propose=lambda kind, data, done: proposed.append(done),
        failure_log=SimpleNamespace(failed_login=lambda *_: None),
    )
    worker, results = ImmediateWorker(), []
    Logins(member, worker, 1).authenticate(pb.AuthenticateRequest(name="ann", password="pw"), results.append)
    getattr(auth, change)(arguments)
    proposed[0](Result())
    assert [result.error and type(result.error) for result in results] == [error]
    assert worker.jobs == (2 if error else 1)


def test_signed_token_is_invalid_after_a_change_of_the_password(backend: Backend) -> None:
    tokens = JwtTokens("HS256", Keys(b"secret", b"secret"), 300, lambda: 0.0)
    auth = store_with_root(backend, tokens)
    before = auth.authenticate("root", "", ENTRY).token
    token_of_etcd = tokens.assign("root", auth.revision, "", ENTRY)
    auth.user_add(pb.AuthUserAddRequest(name="other", password="pw"))
    assert auth.identify(before) == AuthInfo("root", auth.revision - 1), "other changes do not invalidate it"

    auth.user_change_password(pb.AuthUserChangePasswordRequest(name="root", password="new"))
    restarted = AuthStore(backend, tokens)
    for store in (auth, restarted):
        with pytest.raises(InvalidAuthToken):
            store.identify(before)
        assert store.identify(store.authenticate("root", "", ENTRY).token).username == "root"
        assert store.identify(token_of_etcd).username == "root"
