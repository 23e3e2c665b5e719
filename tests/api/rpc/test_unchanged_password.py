"""Setting a user's password ends that user's streams on all members, but only if the password is another."""

from itertools import count
from unittest.mock import Mock

import bcrypt
import pytest

from etcdpy.api.rpc.grpc.errors import Code
from etcdpy.api.rpc.services.auth import Auth
from etcdpy.api.rpc.services.watch import Watch
from etcdpy.proto import rpc_pb2 as pb
from etcdpy.state.auth import passwords
from etcdpy.state.auth.errors import InvalidAuthToken
from tests.api.rpc.fakes import RecordingCall
from tests.server.three_members import ThreeMembers

pytestmark = [pytest.mark.land, pytest.mark.patches]  # the simulator puts its own disk under the member


class Accounts(ThreeMembers):
    """A cluster with authentication. root and alice are admins, and bob has no role."""

    def __init__(self):
        super().__init__(bcrypt_cost=4)
        self.first = self.elect()
        self.second, self.third = self.others(self.first)
        self.prefixes = map(str, count())
        for name in ("root", "alice", "bob"):
            self.propose(self.first, "auth_user_add", pb.AuthUserAddRequest(name=name, **hashed("old")))
        certified = pb.AuthUserAddRequest(name="certified", options={"no_password": True})
        self.propose(self.first, "auth_user_add", certified)
        for name in ("root", "alice"):
            self.propose(
                self.first, "auth_user_grant_role", pb.AuthUserGrantRoleRequest(user=name, role="root")
            )
        self.propose(self.first, "auth_enable", pb.AuthEnableRequest())
        self.run_for(0.5)

    def call(self, process, user):
        token = process.member.state.auth.authenticate(user, next(self.prefixes), 1).token
        return RecordingCall(metadata={"token": token})

    def watch_everywhere(self):
        calls = [self.call(process, "alice") for process in self.processes]
        for process, call in zip(self.processes, calls, strict=True):
            Watch(process.api).watch(call, b"")
            call.on_message(pb.WatchRequest(create_request={"key": b"key"}).SerializeToString())
        return calls

    def send(self, process, name="alice", user="root", **password):
        call = self.call(process, user)
        request = pb.AuthUserChangePasswordRequest(name=name, **password)
        process.run_pending(lambda: Auth(process.api).user_change_password(call, request.SerializeToString()))
        return call

    def finish(self, *calls):
        """Wait for the calls and for all members, and return the code of each call's error."""
        self.run_until(lambda: all(call.closed for call in calls))
        self.run_for(0.5)
        return [call.error and call.error.code for call in calls]

    def stored(self, name="alice"):
        (stored,) = {process.member.state.auth.stored_password(name) for process in self.processes}
        return stored


def hashed(password, cost=4):
    return {"hashedPassword": passwords.encode_hash(passwords.hash_password(password.encode(), cost))}


def ended(calls):
    (has_ended,) = {call.closed for call in calls}
    return has_ended


@pytest.fixture
def cluster():
    return Accounts()


def test_the_same_password_ends_tokens_and_only_another_ends_streams(cluster):
    watches = cluster.watch_everywhere()
    revision = cluster.first.member.state.auth.revision
    same = [cluster.send(process, password="old") for process in cluster.processes]
    same.append(cluster.send(cluster.first, hashedPassword=passwords.encode_hash(cluster.stored())))
    assert cluster.finish(*same) == [None] * 4
    assert not ended(watches)
    for process, watch in zip(cluster.processes, watches, strict=True):
        assert process.member.state.auth.revision == revision + 4
        with pytest.raises(InvalidAuthToken):
            process.member.state.auth.identify(watch.metadata["token"])
    assert cluster.finish(cluster.send(cluster.second, password="new")) == [None]
    assert ended(watches)
    assert passwords.password_matches("new", cluster.stored())


@pytest.mark.parametrize("password", ["old", "new"])
def test_a_member_that_lags_compares_with_the_committed_password(cluster, password):
    cluster.is_held = lambda message: message.to == cluster.third.member.member_id and message.entries
    assert cluster.finish(cluster.send(cluster.first, password="new")) == [None]
    auth = cluster.first.member.state.auth
    login = auth.login_of("alice")
    assert cluster.third.member.state.auth.login_of("alice") != login
    call = cluster.send(cluster.third, password=password)
    cluster.run_for(0.3)
    cluster.is_held = lambda message: False
    assert cluster.finish(call) == [None]
    assert auth.accepts(login) == (password == "new")
    assert passwords.password_matches(password, cluster.stored())


def test_a_change_between_the_comparison_and_its_entry_is_overwritten(cluster, monkeypatch):
    jobs = []
    monkeypatch.setattr(cluster.third, "run", lambda job, done: jobs.append((job, done)))
    late = cluster.send(cluster.third, password="old")
    cluster.run_until(lambda: jobs)
    ((job, done),) = jobs
    monkeypatch.undo()
    assert cluster.finish(cluster.send(cluster.first, password="new")) == [None]
    watches = cluster.watch_everywhere()
    cluster.third.run(job, done)
    assert cluster.finish(late) == [None]
    assert ended(watches)
    assert passwords.password_matches("old", cluster.stored())


def test_each_new_hash_ends_the_jwts_and_only_another_password_changes_the_origin():
    """Both depend only on the stored hash, so they hold after a restart and a snapshot."""
    hashes = [passwords.hash_password(b"old", 4)]
    for cost in (4, 5, 4):
        hashes.append(passwords.hash_password(b"old", cost, hashes[-1]))
    assert all(passwords.password_matches("old", stored) for stored in hashes)
    assert len(set(map(passwords.password_id, hashes))) == len(hashes)
    (origin,) = set(map(passwords.origin_of, hashes))
    changed = passwords.hash_password(b"new", 4, hashes[-1])
    fixed_salt = bcrypt.hashpw(b"new", hashes[0][:29])
    assert origin not in map(passwords.origin_of, (changed, fixed_salt))


def test_only_a_comparison_that_root_has_requested_at_an_affordable_cost_is_made(cluster, monkeypatch):
    """Its duration would test a guess for anyone, and a high cost could keep root from resetting a hash."""
    cluster.finish(
        cluster.send(
            cluster.first, name="bob", hashedPassword=passwords.encode_hash(passwords.dummy_hash(31))
        )
    )
    compare = Mock()
    monkeypatch.setattr(passwords, "password_matches", compare)
    calls = [cluster.send(cluster.first, user="bob", password="old")]
    calls += [cluster.send(cluster.first, name, password="old") for name in ("bob", "certified", "missing")]
    assert cluster.finish(*calls) == [Code.PERMISSION_DENIED, None, None, Code.FAILED_PRECONDITION]
    assert not compare.called
    assert (cluster.stored("bob")[:7], cluster.stored("certified")) == (b"$2a$04$", None)
