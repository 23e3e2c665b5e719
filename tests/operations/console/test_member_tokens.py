"""The token that stands in for a user's at other members ends with the user's own."""

import pytest

from etcdpy.operations.console.member_tokens import MemberTokens
from etcdpy.proto import rpc_pb2 as pb
from etcdpy.proto.raft_internal_pb2 import InternalAuthenticateRequest
from etcdpy.server.interfaces.proposals import Result
from etcdpy.state.auth import passwords
from etcdpy.state.auth.errors import AuthFailed, InvalidAuthToken
from tests.api.rpc.fakes import FakeMember
from tests.support.inprocess import run

pytestmark = pytest.mark.land


def new_hash():
    return passwords.encode_hash(passwords.hash_password(b"secret", 4))


def add_user(auth, name="alice"):
    auth.user_add(pb.AuthUserAddRequest(name=name, hashedPassword=new_hash()))


def change_password(auth):
    auth.user_change_password(pb.AuthUserChangePasswordRequest(name="alice", hashedPassword=new_hash()))


def delete_user(auth):
    auth.user_delete(pb.AuthUserDeleteRequest(name="alice"))


def replace_user(auth):
    delete_user(auth)
    add_user(auth)


@pytest.mark.parametrize("is_before_login", [False, True])
@pytest.mark.parametrize("withdraw", [change_password, delete_user, replace_user])
def test_no_token_outlives_the_users_own(monkeypatch, withdraw, is_before_login):
    async def scenario():
        member = FakeMember()
        auth = member.state.auth
        add_user(auth)
        add_user(auth, "root")
        auth.user_grant_role(pb.AuthUserGrantRoleRequest(user="root", role="root"))
        auth.enable(pb.AuthEnableRequest())
        token = auth.authenticate("alice", "prefix", 1).token

        def apply_login(kind, data, done):
            if is_before_login:
                withdraw(auth)
            login = InternalAuthenticateRequest.FromString(data)
            try:
                done(Result(auth.authenticate(login.name, login.simple_token, 5)))
            except AuthFailed as error:
                done(Result(error=error))

        monkeypatch.setattr(member, "propose", apply_login)
        tokens = MemberTokens(member)
        await tokens.renew(token)
        if not is_before_login:
            assert tokens.for_others(token) != token
            assert auth.identify(tokens.for_others(token)).username == "alice"
            withdraw(auth)
        with pytest.raises(InvalidAuthToken):
            auth.identify(tokens.for_others(token))

    run(scenario())
