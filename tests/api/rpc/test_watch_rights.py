"""A stream gets nothing that is written after its user has lost the right to it."""

from types import SimpleNamespace

import pytest

from etcdpy.api.rpc.grpc.errors import Code
from etcdpy.api.rpc.services import Health, make_router
from etcdpy.api.rpc.services.long_calls import STEP_CALLS_MAX
from etcdpy.api.rpc.services.maintenance import Maintenance
from etcdpy.api.rpc.services.range_stream import FIRST_CHUNK_KEYS
from etcdpy.api.rpc.services.usage import Usage
from etcdpy.api.rpc.services.watch import PENDING_BYTES_MAX, Watch
from etcdpy.api.rpc.services.watch_packs import PACKS_METADATA, decode_user_label
from etcdpy.api.rpc.services.watch_rights import RESTING_STREAMS_MIN, STEP_WATCHERS_MAX, WITHDRAWN
from etcdpy.proto import election_pb2, lock_pb2, usage_pb2
from etcdpy.proto import rpc_pb2 as pb
from etcdpy.proto.auth_pb2 import Permission
from etcdpy.server.interfaces.scheduler import Scheduler
from etcdpy.state.auth import AuthStore, passwords
from etcdpy.state.auth.errors import InvalidAuthToken
from etcdpy.state.auth.jwt_tokens import JwtTokens, Keys
from etcdpy.state.auth.tokens import SimpleTokens
from tests.api.rpc.fakes import FakeConfig, FakeMember, FakeSnapshot, RecordingCall, Stream

TTL_S = 300
RANGE_STREAM = "/etcdserverpb.KV/RangeStream"


class MemberWithUsers:
    """A member whose scheduler runs only when told to. alice and bob may read and write from `a` to `c`."""

    def __init__(self, login):
        self.login = login
        self.clock = SimpleNamespace(now=0.0)
        self.steps = []
        self.member = FakeMember(config=FakeConfig(client_cert_auth=login == "certificate"))
        self.member.work = Scheduler(self.steps.append, slice_s=0.0)
        self.hub = self.member.state.hub
        self.service = Watch(self.member)
        if login == "jwt":
            self.auth.tokens = JwtTokens("HS256", Keys(b"key", b"key"), TTL_S, lambda: self.clock.now)
        else:
            self.auth.tokens = SimpleTokens(TTL_S, lambda: self.clock.now)
        for name in ("alice", "bob"):
            self.auth.role_add(pb.AuthRoleAddRequest(name=name))
            self.grant(name, Permission.READWRITE)
        for name in ("root", "alice", "bob"):
            self.add_user(name)
        self.auth.enable(pb.AuthEnableRequest())
        self.settle()

    @property
    def auth(self):
        return self.member.state.auth

    def add_user(self, name, hashed="eA=="):
        self.auth.user_add(pb.AuthUserAddRequest(name=name, hashedPassword=hashed))
        self.auth.user_grant_role(pb.AuthUserGrantRoleRequest(user=name, role=name))

    def grant(self, role, kind, key=b"a", range_end=b"c"):
        permission = Permission(permType=kind, key=key, range_end=range_end)
        self.auth.role_grant_permission(pb.AuthRoleGrantPermissionRequest(name=role, perm=permission))

    def call(self, user):
        call = CertifiedCall()
        if self.login == "certificate":
            call.name = user
        elif user:
            call.metadata["token"] = self.auth.authenticate(user, user, 1).token
        return call

    def watch(self, user, *keys, **fields):
        stream = UserStream(self.service, self.call(user))
        for key in keys or [b"a"]:
            stream.create(key, **fields)
        assert not any(response.canceled for response in stream.receive())
        return stream

    def step(self):
        self.steps.pop(0)()

    def settle(self):
        while self.hub.catch_up() or self.steps:
            if self.steps:
                self.step()

    def install_snapshot(self, change):
        """Replace the accounts with those of a member that has also applied `change`."""
        state = self.member.state
        replaced = state.auth
        state.auth = AuthStore(state.backend, replaced.tokens)
        change(self)
        state.auth = AuthStore(state.backend, replaced.tokens, replaced=replaced)
        state.auth.end_sessions()


class UserStream(Stream):
    def __init__(self, service, call):
        self.call = call
        service.watch(call, b"")


class CertifiedCall(RecordingCall):
    name = None

    @property
    def certificate_name(self):
        return self.name


@pytest.fixture(params=["simple", "jwt", "certificate"])
def scene(request):
    return MemberWithUsers(request.param)


def values(stream):
    return [event.kv.value for response in stream.receive() for event in response.events]


def has_ended(stream):
    error = stream.call.error
    return error is not None and (error.code, error.message) == (Code.UNAVAILABLE, WITHDRAWN)


def revoke_permission(scene):
    request = pb.AuthRoleRevokePermissionRequest(role="alice", key=b"a", range_end=b"c")
    scene.auth.role_revoke_permission(request)


def replace_permission(scene):
    scene.grant("alice", Permission.WRITE)


def revoke_role(scene):
    scene.auth.user_revoke_role(pb.AuthUserRevokeRoleRequest(name="alice", role="alice"))


def delete_role(scene):
    scene.auth.role_delete(pb.AuthRoleDeleteRequest(role="alice"))


def delete_user(scene):
    scene.auth.user_delete(pb.AuthUserDeleteRequest(name="alice"))


def replace_user(scene):
    delete_user(scene)
    scene.add_user("alice", "eQ==")


def change_password(scene):
    scene.auth.user_change_password(pb.AuthUserChangePasswordRequest(name="alice", hashedPassword="eQ=="))


def revoke_while_disabled(scene):
    scene.auth.disable(pb.AuthDisableRequest())
    revoke_role(scene)
    scene.settle()
    scene.auth.enable(pb.AuthEnableRequest())


WITHDRAWALS = [
    revoke_permission,
    replace_permission,
    revoke_role,
    delete_role,
    delete_user,
    replace_user,
    revoke_while_disabled,
]


@pytest.mark.land
@pytest.mark.parametrize("in_snapshot", [False, True], ids=["entry", "snapshot"])
@pytest.mark.parametrize("is_checked", [False, True], ids=["same-batch", "later"])
@pytest.mark.parametrize("withdraw", WITHDRAWALS)
def test_only_the_stream_that_has_lost_its_right_ends(scene, withdraw, is_checked, in_snapshot):
    alice, bob = scene.watch("alice"), scene.watch("bob")
    scene.clock.now += TTL_S + 1  # an expired token ends nothing
    scene.install_snapshot(withdraw) if in_snapshot else withdraw(scene)
    if is_checked:
        scene.settle()
        assert has_ended(alice)
    scene.member.write(b"a", b"secret")
    scene.settle()
    scene.member.write(b"a", b"later")
    assert (values(alice), values(bob)) == ([], [b"secret", b"later"])
    assert has_ended(alice)
    assert not bob.call.closed
    assert (scene.hub.streams, scene.hub.synced_watchers, scene.hub.slow_watchers) == (1, 1, 0)
    assert len(scene.service.streams) == 1


@pytest.mark.parametrize("lag", ["past", "future", "slow"])
def test_a_watcher_that_is_not_synced_gets_nothing(scene, lag):
    scene.member.write(b"a", b"old")
    alice = scene.watch("alice", start_revision={"past": 1, "future": 4, "slow": 0}[lag])
    if lag == "slow":
        alice.call.is_writable = False
        scene.member.write(b"a", bytes(2 * PENDING_BYTES_MAX))
    scene.member.write(b"a", b"old")
    revoke_role(scene)
    scene.member.write(b"a", b"secret")
    alice.call.is_writable = True
    alice.call.flush()
    while scene.hub.catch_up():
        pass
    assert b"secret" not in values(alice)
    scene.settle()
    assert has_ended(alice)


@pytest.mark.parametrize(
    ("user", "key", "range_end", "reason"),
    [
        ("alice", b"a", b"c", ""),
        ("alice", b"", b"", ""),
        ("alice", b"a", b"d", "permission denied"),
        ("alice", b"a", b"\0", "permission denied"),
        (None, b"a", b"", "user name is empty"),
    ],
)
def test_a_new_watch_needs_the_right_to_its_whole_range(scene, user, key, range_end, reason):
    scene.grant("alice", Permission.READ, b"\0", b"")
    stream = UserStream(scene.service, scene.call(user))
    stream.create(key, range_end=range_end)
    assert [each.cancel_reason.rpartition(": ")[2] for each in stream.receive()] == [reason]


def test_a_stale_jwt_is_refused_with_the_error_that_makes_a_client_log_in_again():
    scene = MemberWithUsers("jwt")
    alice = UserStream(scene.service, scene.call("alice"))
    scene.grant("bob", Permission.READ)
    alice.create()
    assert "revision of auth store is old" in alice.receive()[0].cancel_reason


def test_a_withdrawal_concerns_a_watch_that_waits_but_none_that_has_ended(scene):
    for _ in range(3):
        scene.member.write(b"a")
    scene.member.state.store.compact(3)
    waiting, compacted = scene.watch("alice", start_revision=9), scene.watch("alice", start_revision=1)
    scene.settle()
    revoke_role(scene)
    scene.settle()
    assert (has_ended(waiting), compacted.call.closed) == (True, False)


def test_the_proxy_learns_which_watches_have_the_same_user(scene):
    def open_stream(user, is_proxy=True):
        call = scene.call(user)
        if is_proxy:
            call.metadata[PACKS_METADATA] = "true"
        return UserStream(scene.service, call)

    def label(stream):
        stream.create()
        return decode_user_label(stream.receive()[0])

    streams = [open_stream("alice"), open_stream("alice"), open_stream("bob"), open_stream("bob", False)]
    alice, again, bob, direct = map(label, streams)
    assert b"" != alice == again != bob
    scene.auth.disable(pb.AuthDisableRequest())
    assert (direct, label(streams[0])) == (None, b"")


def test_enabling_authentication_checks_the_whole_range():
    scene = MemberWithUsers("certificate")
    scene.auth.disable(pb.AuthDisableRequest())
    bob = scene.watch("bob", range_end=b"d")
    scene.auth.enable(pb.AuthEnableRequest())
    scene.member.write(b"c", b"secret")
    scene.settle()
    assert (values(bob), has_ended(bob)) == ([], True)


def test_enabling_authentication_ends_the_streams_without_a_permitted_user(scene):
    scene.auth.disable(pb.AuthDisableRequest())
    certified = ["bob", "stranger"] if scene.login == "certificate" else []
    streams = {user: scene.watch(user) for user in [None, *certified]}
    scene.auth.enable(pb.AuthEnableRequest())
    scene.member.write(b"a", b"secret")
    scene.settle()
    for user, stream in streams.items():
        assert (values(stream), has_ended(stream)) == (([b"secret"], False) if user == "bob" else ([], True))


def test_a_watch_ends_if_part_of_its_range_is_withdrawn(scene):
    scene.grant("alice", Permission.READ, b"c", b"\0")
    wide, narrow = scene.watch("alice", range_end=b"\0"), scene.watch("alice", range_end=b"c")
    scene.grant("alice", Permission.WRITE, b"c", b"\0")
    scene.settle()
    assert (has_ended(wide), narrow.call.closed) == (True, False)


@pytest.mark.parametrize("in_snapshot", [False, True], ids=["entry", "snapshot"])
@pytest.mark.parametrize("login", ["simple", "jwt"])
def test_a_new_password_ends_the_watches_of_the_old_one(login, in_snapshot):
    scene = MemberWithUsers(login)
    alice, bob = scene.watch("alice"), scene.watch("bob")
    scene.clock.now += TTL_S + 1
    scene.install_snapshot(change_password) if in_snapshot else change_password(scene)
    renewed = scene.watch("alice")
    scene.member.write(b"a", b"secret")
    scene.settle()
    assert (values(alice), values(bob), values(renewed)) == ([], [b"secret"], [b"secret"])
    assert [has_ended(stream) for stream in (alice, bob, renewed)] == [True, False, False]


def keep_password(scene):
    hashed = passwords.encode_hash(b"$2a$04$" + passwords.origin_of(scene.auth.stored_password("alice")))
    scene.auth.user_change_password(pb.AuthUserChangePasswordRequest(name="alice", hashedPassword=hashed))


def grant_again(scene):
    scene.grant("alice", Permission.READWRITE)
    scene.auth.user_grant_role(pb.AuthUserGrantRoleRequest(user="alice", role="alice"))


def move_permission(scene):
    scene.auth.role_add(pb.AuthRoleAddRequest(name="team"))
    scene.grant("team", Permission.READWRITE, b"a", b"b")
    scene.grant("team", Permission.READWRITE, b"b", b"c")
    scene.auth.user_grant_role(pb.AuthUserGrantRoleRequest(user="alice", role="team"))
    delete_role(scene)


def remove_another_user(scene):
    scene.grant("bob", Permission.WRITE)
    scene.auth.user_delete(pb.AuthUserDeleteRequest(name="bob"))


def enable_again(scene):
    scene.auth.enable(pb.AuthEnableRequest())
    scene.auth.disable(pb.AuthDisableRequest())
    scene.auth.enable(pb.AuthEnableRequest())


HARMLESS_CHANGES = [keep_password, grant_again, move_permission, remove_another_user, enable_again]


@pytest.mark.parametrize("in_snapshot", [False, True], ids=["entry", "snapshot"])
@pytest.mark.parametrize("change", HARMLESS_CHANGES)
def test_a_change_that_takes_nothing_from_a_user_ends_none_of_its_streams(scene, change, in_snapshot):
    scene.member.state.lessor.grant(1, 60)
    for number in range(3 * FIRST_CHUNK_KEYS):
        scene.member.write(b"a/%02d" % number, b"holder")
    watch = scene.watch("alice", range_end=b"c")
    router = make_router(scene.member, Health())
    requests = LONG_CALLS | {RANGE_STREAM: pb.RangeRequest(key=b"a", range_end=b"c")}
    calls = {path: scene.call("alice") for path in requests if "Snapshot" not in path}
    for path, call in calls.items():
        router.start(router.method(path), call, requests[path].SerializeToString())
        renew(call)
        if path != RANGE_STREAM:  # the last one, whose chunks follow the change
            scene.settle()
    assert not any(call.closed for call in calls.values())
    scene.install_snapshot(change) if in_snapshot else change(scene)
    scene.member.write(b"b", b"later")
    for call in calls.values():
        renew(call)
    scene.settle()
    assert b"later" in values(watch)
    assert {path: call.error for path, call in calls.items() if call.closed} == {RANGE_STREAM: None}


@pytest.mark.parametrize("login", ["simple", "jwt"])
def test_the_same_password_ends_the_earlier_tokens(login):
    scene = MemberWithUsers(login)
    token, other = (scene.call(user).metadata["token"] for user in ("alice", "bob"))
    keep_password(scene)
    assert scene.auth.identify(other).username == "bob"
    scene.install_snapshot(grant_again)
    with pytest.raises(InvalidAuthToken):
        scene.auth.identify(token)
    assert scene.auth.identify(scene.call("alice").metadata["token"]).username == "alice"


def test_a_keep_alive_outlives_a_jwt_from_before_the_change_of_another_user():
    scene = MemberWithUsers("jwt")
    scene.member.state.lessor.grant(1, 60)
    router, call = make_router(scene.member, Health()), scene.call("alice")
    remove_another_user(scene)
    router.start(router.method("/etcdserverpb.Lease/LeaseKeepAlive"), call)
    renew(call)
    scene.clock.now += TTL_S + 1
    renew(call)
    scene.settle()
    assert (call.error, len(call.sent)) == (None, 2)


def test_a_new_password_ends_no_watch_of_a_certificate():
    scene = MemberWithUsers("certificate")
    alice = scene.watch("alice")
    change_password(scene)
    scene.settle()
    scene.member.write(b"a", b"1")
    assert values(alice) == [b"1"]


def test_a_new_user_does_not_inherit_the_watches_of_a_certificate():
    scene = MemberWithUsers("certificate")
    alice = scene.watch("alice")
    delete_user(scene)
    scene.add_user("alice")
    alice.create(b"b")
    scene.member.write(b"a", b"secret")
    scene.settle()
    assert (values(alice), has_ended(alice)) == ([], True)


def test_a_stream_without_watches_serves_the_new_user_of_its_certificate():
    scene = MemberWithUsers("certificate")
    alice = scene.watch("alice")
    alice.send(cancel_request={"watch_id": 0})
    replace_user(scene)
    alice.create()
    scene.settle()
    scene.member.write(b"a", b"1")
    assert (values(alice), alice.call.closed) == ([b"1"], False)


def test_no_progress_is_reported_past_a_withheld_event(scene):
    alice = scene.watch("alice")
    revoke_role(scene)
    scene.member.write(b"a", b"secret")
    scene.auth.user_grant_role(pb.AuthUserGrantRoleRequest(user="alice", role="alice"))
    alice.send(progress_request={})
    scene.member.write(b"a", b"later")
    scene.settle()
    assert (alice.receive(), has_ended(alice)) == ([], True)


@pytest.mark.parametrize("steps", range(4))
@pytest.mark.parametrize("place", [0, -1])
@pytest.mark.parametrize("later_steps", [0, 1, 2])
def test_a_withdrawal_during_the_check_of_another_is_not_missed(steps, later_steps, place):
    scene = MemberWithUsers("simple")
    scene.grant("alice", Permission.READ, b"x", b"")
    keys = [b"a"] * (2 * STEP_WATCHERS_MAX + 1)
    keys[place] = b"x"
    alice = scene.watch("alice", *keys)
    scene.auth.role_delete(pb.AuthRoleDeleteRequest(role="bob"))
    for _ in range(steps):
        scene.step()
    scene.grant("alice", Permission.WRITE, b"x", b"")
    for _ in range(later_steps):
        scene.step()
    if later_steps:
        scene.member.write(b"x", b"secret")
    while not alice.call.closed and scene.steps:
        scene.step()
    assert (values(alice), has_ended(alice)) == ([], True)


def test_withdrawals_in_a_row_share_a_pass_over_many_streams_and_leak_nothing_meanwhile(monkeypatch):
    timers = []

    def call_later(rest_s, callback):
        assert rest_s < 0.1, "the rest of a few streams is short"
        timers.append(callback)

    loop = SimpleNamespace(call_later=call_later)
    monkeypatch.setattr("asyncio.get_running_loop", lambda: loop)
    scene = MemberWithUsers("certificate")
    alice = scene.watch("alice")
    others = [scene.watch("bob") for _ in range(RESTING_STREAMS_MIN)]
    scene.grant("bob", Permission.READ)
    scene.settle()
    revoke_role(scene)
    assert not scene.steps
    scene.member.write(b"a", b"secret")
    scene.settle()
    assert (values(alice), values(others[0])) == ([], [b"secret"])
    timers.pop()()
    scene.settle()
    assert has_ended(alice)
    timers.pop()()
    assert (timers, scene.steps) == ([], [])


def test_watchers_are_checked_and_removed_in_steps(monkeypatch):
    scene = MemberWithUsers("simple")
    count = 4 * STEP_WATCHERS_MAX
    alice = scene.watch("alice", *[b"a"] * count)
    checked, may_read = [], scene.auth.may_read
    monkeypatch.setattr(scene.auth, "may_read", lambda *request: checked.append(1) or may_read(*request))
    scene.auth.role_delete(pb.AuthRoleDeleteRequest(role="bob"))
    assert not checked
    scene.step()
    assert len(checked) == STEP_WATCHERS_MAX
    scene.settle()
    scene.member.write(b"a")
    assert len(checked) == len(values(alice)) == count  # a delivery needs no check anymore
    revoke_role(scene)
    scene.step()
    assert (has_ended(alice), scene.hub.synced_watchers) == (True, count - STEP_WATCHERS_MAX)
    scene.member.write(b"a", b"secret")
    scene.settle()
    assert (values(alice), scene.hub.synced_watchers, scene.hub.slow_watchers) == ([], 0, 0)


WAITING_CALLS = {
    "/v3electionpb.Election/Observe": election_pb2.LeaderRequest(name=b"a"),
    "/v3electionpb.Election/Campaign": election_pb2.CampaignRequest(name=b"a", lease=1),
    "/v3lockpb.Lock/Lock": lock_pb2.LockRequest(name=b"a", lease=1),
}


@pytest.mark.parametrize("path", WAITING_CALLS)
def test_a_call_that_waits_on_a_watch_ends(path):
    scene = MemberWithUsers("simple")
    scene.member.state.lessor.grant(1, 60)
    scene.member.write(b"a/0", b"leader")
    router, call = make_router(scene.member, Health()), scene.call("alice")
    router.start(router.method(path), call, WAITING_CALLS[path].SerializeToString())
    scene.settle()
    assert scene.hub.synced_watchers == 1
    replace_permission(scene)
    scene.member.write(b"a/0", b"secret")
    scene.settle()
    assert call.error is not None
    assert b"secret" not in b"".join(call.sent)
    assert scene.hub.streams == 0


LONG_CALLS = WAITING_CALLS | {
    "/etcdserverpb.Lease/LeaseKeepAlive": pb.LeaseKeepAliveRequest(),
    "/etcdserverpb.Maintenance/Snapshot": pb.SnapshotRequest(),
}


def start_long_calls(scene, path, users):
    """Start calls that wait: for the holder of the key `a/0`, for a renewal, or for their snapshot."""
    for user in set(users):
        scene.auth.user_grant_role(pb.AuthUserGrantRoleRequest(user=user, role="root"))
    scene.member.open_snapshot = lambda opened: None
    scene.member.state.lessor.grant(1, 60)
    scene.member.write(b"a/0", b"leader")
    router = make_router(scene.member, Health())
    calls = [scene.call(user) for user in users]
    for call in calls:
        router.start(router.method(path), call, LONG_CALLS[path].SerializeToString())
        renew(call)
    scene.settle()
    return calls


def renew(call):
    """Send a renewal if the call is a keep-alive, which checks its login only then."""
    if call.on_message is not None:
        call.on_message(pb.LeaseKeepAliveRequest(ID=1).SerializeToString())


@pytest.mark.land
@pytest.mark.parametrize("in_snapshot", [False, True], ids=["entry", "snapshot"])
@pytest.mark.parametrize("change", [change_password, delete_user, replace_user])
@pytest.mark.parametrize("path", LONG_CALLS)
@pytest.mark.parametrize("login", ["simple", "jwt"])
def test_a_long_call_ends_with_its_login(login, path, change, in_snapshot):
    scene = MemberWithUsers(login)
    alice, bob = start_long_calls(scene, path, ["alice", "bob"])
    scene.clock.now += TTL_S + 1
    scene.install_snapshot(change) if in_snapshot else change(scene)
    scene.member.write(b"a/0", b"secret")
    renew(alice)
    renew(bob)
    scene.settle()
    assert (alice.error.code, bob.closed) == (Code.UNAVAILABLE, False)
    assert b"secret" not in b"".join(alice.sent)


@pytest.mark.parametrize("change", [change_password, delete_user])
def test_the_long_calls_of_a_certificate_end_only_with_its_user(change):
    scene = MemberWithUsers("certificate")
    calls = start_long_calls(scene, "/etcdserverpb.Maintenance/Snapshot", ["alice"] * (STEP_CALLS_MAX + 1))
    change(scene)
    scene.settle()
    assert {call.closed for call in calls} == {change is delete_user}


@pytest.mark.parametrize("path", ["/v3electionpb.Election/Campaign", "/v3lockpb.Lock/Lock"])
def test_a_waiter_whose_password_has_changed_leaves_no_key(path):
    scene = MemberWithUsers("simple")
    start_long_calls(scene, path, ["alice"])
    assert scene.member.state.store.get(b"a/1") is not None
    change_password(scene)
    scene.settle()
    assert scene.member.state.store.get(b"a/1") is None


@pytest.mark.parametrize("is_expired", [True, False])
@pytest.mark.parametrize("path", ["/v3lockpb.Lock/Lock", "/etcdserverpb.Lease/LeaseKeepAlive"])
def test_a_long_call_outlives_its_token_and_other_passwords(scene, path, is_expired):
    (bob,) = start_long_calls(scene, path, ["bob"])
    scene.clock.now += is_expired * (TTL_S + 1)
    change_password(scene)
    bob.sent.clear()
    renew(bob)
    scene.member.propose("delete_range", pb.DeleteRangeRequest(key=b"a/0").SerializeToString(), id)
    scene.settle()
    assert (bob.error, len(bob.sent)) == (None, 1)


def test_a_usage_scan_ends_with_the_right_to_read_its_prefix():
    scene, waiting = MemberWithUsers("simple"), []
    scene.member.scan_usage = lambda _, caller: waiting.append(caller)
    calls = [scene.call(user) for user in ("alice", "bob", "root")]
    for call in calls:
        request = usage_pb2.UsageRequest(prefix=b"b", separator=b"/")
        Usage(scene.member).scan(call, request.SerializeToString())
    scene.auth.user_delete(pb.AuthUserDeleteRequest(name="alice"))
    report = usage_pb2.UsageReport(database={"size_bytes": 9, "revision": 2})
    waiting[0].progress(1)
    for caller in waiting:
        caller.finish(report)
    assert (calls[0].sent, calls[0].error.code) == ([], Code.PERMISSION_DENIED)
    shown = [usage_pb2.UsageResponse.FromString(call.sent[0]).report.database for call in calls[1:]]
    assert [(database.revision, database.size_bytes) for database in shown] == [(2, 0), (2, 9)]


@pytest.mark.parametrize("method", ["snapshot", "usage"])
def test_a_call_of_root_that_has_waited_is_checked_again(method):
    scene, waiting = MemberWithUsers("simple"), []
    scene.auth.user_grant_role(pb.AuthUserGrantRoleRequest(user="alice", role="root"))
    scene.member.open_snapshot = waiting.append
    scene.member.scan_usage = lambda _, caller: waiting.append(caller)
    call, snapshot = scene.call("alice"), FakeSnapshot(b"secret")
    if method == "snapshot":
        Maintenance(scene.member).snapshot(call, b"")
    else:
        Usage(scene.member).scan(call, usage_pb2.UsageRequest(separator=b"/", depth=1).SerializeToString())
    scene.auth.user_revoke_role(pb.AuthUserRevokeRoleRequest(name="alice", role="root"))
    waiting[0](snapshot, None) if method == "snapshot" else waiting[0].finish(usage_pb2.UsageReport())
    scene.settle()
    assert (call.sent, call.error.code) == ([], Code.PERMISSION_DENIED)
    assert snapshot.is_closed == (method == "snapshot")
