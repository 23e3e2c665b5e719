"""Checks with large leases and roles: the same decisions as key by key, at a small cost."""

import random

import pytest

from etcdpy.proto import rpc_pb2 as pb
from etcdpy.proto.wire.kv_requests import MessageTxn
from etcdpy.server.apply.permissions import LEASE_PAGE_KEYS, PermissionChecks
from etcdpy.state.auth import AuthInfo
from etcdpy.state.auth.errors import AuthOldRevision, PermissionDenied
from etcdpy.state.auth.ranges import KeyRanges
from etcdpy.state.auth.tokens import EXPIRED_TOKENS_MAX, SimpleTokens
from etcdpy.state.lease import Lessor
from etcdpy.state.mvcc import Store
from etcdpy.storage.backend import Backend
from tests.state.auth.stores import add_user, enable, grant, open_store

pytestmark = pytest.mark.land

LEASE = 7


class State:
    def __init__(self, backend):
        self.auth, self.store, self.lessor = open_store(backend), Store(backend), Lessor(backend, 2)
        self.checks = PermissionChecks(self.auth, self.lessor, self.store)
        self.lessor.grant(LEASE, 60)
        enable(self.auth)

    def attach(self, keys, lease=LEASE):
        txn = self.store.begin()
        for key in keys:
            txn.put(key, b"", lease)
            self.lessor.move_key(key, lease)
        txn.end()

    def add_role(self, name, ranges):
        self.auth.role_add(pb.AuthRoleAddRequest(name=name))
        for keys in ranges:
            grant(self.auth, name, *keys)

    def info(self, name):
        return AuthInfo(name, self.auth.revision)


@pytest.fixture
def state(tmp_path):
    backend = Backend.open(tmp_path / "db", sync=False)
    yield State(backend)
    backend.close()


def is_allowed(check, *arguments):
    try:
        check(*arguments)
    except PermissionDenied:
        return False
    return True


def test_check_of_a_large_lease_skips_permitted_ranges(state):
    state.attach([b"%c/%04d" % (prefix, number) for prefix in b"ac" for number in range(1000)])
    state.add_role("agent", [(b"a/", b"a0"), (b"c/", b"c0")])
    add_user(state.auth, "agent", "agent")
    put = {"request_put": {"key": b"a/new", "lease": LEASE}}
    state.auth.visited = 0
    state.checks.check_txn(state.info("agent"), MessageTxn(pb.TxnRequest(success=[put] * 10)))
    assert state.auth.visited <= 3 * LEASE_PAGE_KEYS
    with pytest.raises(AuthOldRevision):
        state.checks.check_lease(AuthInfo("agent", 1), LEASE)
    state.attach([b"b"])
    assert not is_allowed(state.checks.check_lease, state.info("agent"), LEASE)
    state.attach([b"b"], 0)
    assert is_allowed(state.checks.check_lease, state.info("agent"), LEASE)


def test_check_of_a_lease_equals_that_of_each_key(state):
    rng = random.Random(1)
    keys = [b"%02d" % number + b"x" * 600 * (number % 7 == 0) for number in range(60)]
    outcomes = set()
    for number in range(100):
        state.attach(rng.sample(keys, 10), rng.choice([0, LEASE]))
        if number % 3 == 0:
            state.store.backend.flush_sync()
        gap, name = rng.randrange(1, 58), f"user{number}"
        last = (keys[gap + 1], rng.choice([b"\0", b"9", keys[-1]]), rng.choice([0, 1, 2, 2]))
        state.add_role(name, [(keys[0], keys[gap]), (keys[gap], b"", rng.randrange(3)), last])
        add_user(state.auth, name, name)
        info, attached = state.info(name), state.lessor.keys(LEASE)
        writes = all(is_allowed(state.auth.check_write, info, key) for key in attached)
        reads = all(is_allowed(state.auth.check_read, info, key) for key in attached)
        assert is_allowed(state.checks.check_lease, info, LEASE) == writes
        assert is_allowed(state.checks.check_lease_keys, info, [LEASE]) == reads
        outcomes.add((reads, writes))
    assert len(outcomes) == 4


def test_large_role_is_merged_once_for_all_users_until_it_changes(state):
    auth = state.auth
    state.add_role("large", [(b"%03d" % number, b"") for number in range(100)])
    for name in ("a", "b"):
        state.add_role(name, [(name.encode(), b"")])
        add_user(auth, name, name, "large")
    auth.check_read(state.info("a"), b"050")
    add_user(auth, "c")
    auth.visited = 0
    auth.check_read(state.info("b"), b"050")
    assert auth.visited == 3
    auth.role_revoke_permission(pb.AuthRoleRevokePermissionRequest(role="large", key=b"050"))
    assert not is_allowed(auth.check_read, state.info("b"), b"050")
    auth.user_revoke_role(pb.AuthUserRevokeRoleRequest(name="b", role="large"))
    assert [is_allowed(auth.check_read, state.info(name), b"051") for name in "ab"] == [True, False]
    auth.role_delete(pb.AuthRoleDeleteRequest(role="large"))
    assert not is_allowed(auth.check_read, state.info("a"), b"051")


def test_union_of_unions_equals_that_of_their_ranges():
    rng = random.Random(2)
    keys = [b"a", b"a\0", b"b", b"c", b"d", b"e", b"f"]
    ends = [b"", b"\0", *keys]
    for _ in range(200):
        ranges = [(rng.choice(keys), rng.choice(ends)) for _ in range(6)]
        flat, nested = (
            KeyRanges(ranges),
            KeyRanges([KeyRanges(ranges[:2]), *ranges[2:4], KeyRanges(ranges[4:])]),
        )
        assert all(flat.covers(key, end) == nested.covers(key, end) for key in keys for end in ends)


def test_login_removes_a_limited_number_of_expired_tokens():
    now = [0.0]
    tokens = SimpleTokens(10, lambda: now[0])
    tokens.enable()
    old = [tokens.assign("old", 1, f"p{number}", 5) for number in range(100)]
    now[0] = 11.0
    new = tokens.assign("new", 1, "q", 5)
    assert len(tokens) == 202 - EXPIRED_TOKENS_MAX
    assert tokens.identify(old[-1], 1) is None
    tokens.invalidate_user("old")
    assert (len(tokens), tokens.identify(new, 1)) == (2, AuthInfo("new", 1))
