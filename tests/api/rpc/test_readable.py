"""Each kind of read, in each of its waits, against each thing that can change meanwhile."""

import gc
import re
from itertools import count
from pathlib import Path

import pytest

import etcdpy
from etcdpy.api.rpc.grpc.errors import Code
from etcdpy.api.rpc.services.lease import Lease
from etcdpy.api.rpc.services.long_read import LongRead
from etcdpy.proto import auth_pb2
from etcdpy.proto import rpc_pb2 as pb
from etcdpy.server.interfaces.damage import PhaseTrigger
from etcdpy.server.interfaces.proposals import Result
from etcdpy.server.repair.damage_guard import DamageGuard, Guard
from etcdpy.state.mvcc.errors import Finding
from tests.api.rpc.bench import KEYS, MEMORY_BYTES, Bench
from tests.api.rpc.fakes import RecordingCall
from tests.support.collector import without_collector

pytestmark = [pytest.mark.land, pytest.mark.patches]

KEY = b"k9"
SECRET = b"written after the change"
ONE = {"key": KEY}
OLD = {**KEYS, "revision": 22}
EXIST = pb.Compare(**KEYS, target="VERSION", result="GREATER")
READS = {
    "get": ("range", pb.RangeRequest(**ONE)),
    "list": ("range", pb.RangeRequest(**KEYS)),
    "old list": ("range", pb.RangeRequest(**OLD)),
    "stream": ("range_stream", pb.RangeRequest(**KEYS)),
    "txn": ("txn", pb.TxnRequest(success=[{"request_range": KEYS}])),
    "old list in a txn": (
        "txn",
        pb.TxnRequest(success=[{"request_txn": {"success": [{"request_range": OLD}]}}]),
    ),
    "range compare": ("txn", pb.TxnRequest(compare=[EXIST], success=[{"request_range": ONE}])),
}


class WaitingRead(Bench):
    """A read of the user ann, which takes several steps and meets one kind of wait."""

    def __init__(self, read, wait, has_auth):
        super().__init__(Guard(), value_bytes=10)
        self.member.write(KEY, bytes(100_000))  # small responses pass a full memory
        self.member.guard = DamageGuard(self.member)
        self.member.state.store.rows_max = 4
        self.auth = self.member.state.auth
        self.auth.user_add(pb.AuthUserAddRequest(name="ann", options={"no_password": True}))
        self.auth.role_add(pb.AuthRoleAddRequest(name="reader"))
        self.auth.user_grant_role(pb.AuthUserGrantRoleRequest(user="ann", role="reader"))
        permission = auth_pb2.Permission(permType="READ", **KEYS)
        self.auth.role_grant_permission(pb.AuthRoleGrantPermissionRequest(name="reader", perm=permission))
        if has_auth:
            self.enable_auth()
            self.call.metadata["token"] = self.auth.tokens.assign("ann", self.auth.revision, "a", 0, "")
        self.read = READS[read]
        self.ends_of_waits = []
        wait(self)
        self.start(self.call, *self.read)

    def step(self):
        """Run one step, or end one wait."""
        (self.scheduled or self.fetches or self.ends_of_waits).pop(0)()

    def finish(self):
        while not self.call.closed:
            self.step()

    def wait_for_turn(self):
        self.member.work.add(lambda: None)

    def wait_for_confirmation(self):
        self.member.delays_responses = True
        self.ends_of_waits.append(self.member.release)

    def wait_for_fetch(self):
        self.make_cold()

    def wait_for_admission(self):
        self.fill_memory()
        self.ends_of_waits.append(lambda: self.others.reserve(-MEMORY_BYTES))

    def wait_for_identical_read(self):
        other = RecordingCall(metadata=self.call.metadata)
        other.client = self.others
        self.start(other, *self.read)
        return other

    def wait_for_cancelled_read(self):
        other = self.wait_for_identical_read()
        self.member.work.add(lambda: self.member.work.add(other.cancel))

    def revoke_permission(self):
        self.auth.role_revoke_permission(pb.AuthRoleRevokePermissionRequest(role="reader", **KEYS))

    def delete_user(self):
        self.auth.user_delete(pb.AuthUserDeleteRequest(name="ann"))

    def find_damage(self):
        self.member.state.damage.add(Finding("a wrong index entry", KEY))
        self.member.state.damage.move(PhaseTrigger.NO_HEALTHY_PEER)
        self.member.guard.check_keys([])  # the check of the next write would note the entry

    def compact(self):
        self.member.state.store.compact(self.member.state.store.revision)


WAITS = {
    "turn": WaitingRead.wait_for_turn,
    "confirmation": WaitingRead.wait_for_confirmation,
    "fetch": WaitingRead.wait_for_fetch,
    "admission": WaitingRead.wait_for_admission,
    "identical read": WaitingRead.wait_for_identical_read,
    "cancelled read": WaitingRead.wait_for_cancelled_read,
}
# A get needs no turn, and is not shared.
each_read_and_wait = pytest.mark.parametrize(
    ("read", "wait"),
    [
        (read, wait)
        for read in READS
        for wait in WAITS
        if read != "get" or wait in ("confirmation", "fetch", "admission")
    ],
)


def unfinished(read, wait, has_auth=True):
    """Yield the same scene after each number of steps that leaves its read unfinished."""
    for steps in count():
        scene = WaitingRead(read, WAITS[wait], has_auth)
        try:
            for _ in range(steps):
                scene.step()
            if scene.call.closed:
                assert steps, "the read has not waited"
                assert scene.call.error is None
                return
            yield scene
        finally:
            scene.member.state.backend.abandon()  # hundreds of open files would use up the address space


@pytest.mark.parametrize("change", ["enable_auth", "revoke_permission", "delete_user"])
@each_read_and_wait
def test_a_read_shows_nothing_that_was_written_after_its_permission_ended(read, wait, change):
    for scene in unfinished(read, wait, has_auth=change != "enable_auth"):
        getattr(scene, change)()
        scene.member.write(KEY, SECRET)
        scene.compact()  # a range compare then starts over
        scene.finish()
        assert SECRET not in b"".join(scene.call.sent)


def test_a_stream_sends_no_further_chunk_after_its_permission_has_ended():
    for scene in unfinished("stream", "turn"):
        sent = list(scene.call.sent)
        scene.revoke_permission()
        scene.finish()
        assert scene.call.sent == sent
        assert scene.call.error.code == Code.PERMISSION_DENIED


@each_read_and_wait
def test_a_read_fails_once_one_of_its_keys_is_known_to_be_damaged(read, wait):
    for scene in unfinished(read, wait):
        scene.find_damage()
        scene.finish()
        assert scene.call.error.code == Code.DATA_LOSS


@pytest.mark.parametrize("read", READS)
def test_a_write_makes_only_the_new_value_of_a_damaged_key_readable(read):
    scene = WaitingRead(read, WaitingRead.wait_for_confirmation, has_auth=False)
    scene.find_damage()
    scene.member.write(KEY, b"new")
    scene.finish()
    if read.startswith("old"):
        assert scene.call.error.code == Code.DATA_LOSS
    else:
        assert (scene.call.error, b"new" in b"".join(scene.call.sent)) == (None, True)


@each_read_and_wait
def test_a_read_is_served_while_other_accounts_change(read, wait):
    for scene in unfinished(read, wait):
        scene.auth.role_add(pb.AuthRoleAddRequest(name="another"))
        scene.finish()
        assert scene.call.error is None


@pytest.mark.parametrize("wait", ["fetch", "admission", "identical read"])
@pytest.mark.parametrize("read", ["list", "stream", "txn", "range compare"])
def test_a_cancelled_read_leaves_nothing_behind(read, wait):
    calls = []
    with without_collector():
        for scene in unfinished(read, wait, has_auth=False):
            scene.call.cancel()
            while scene.scheduled or scene.fetches or scene.ends_of_waits:
                scene.step()
            client = scene.call.client
            assert (client.reserved_bytes, client.running_reads, client.waiting) == (0, 0, {})
            assert not scene.member.state.store.compactor._holds
            calls.append(scene.call)
        assert not [holder for holder in gc.get_referrers(*calls) if isinstance(holder, LongRead)]


def test_the_keys_of_a_lease_are_not_listed_if_auth_is_enabled_during_the_wait_for_the_leader():
    bench = Bench(Guard(), value_bytes=10)
    answers = []
    bench.member.lease_time_to_live = lambda request, done: answers.append(done)
    request = pb.LeaseTimeToLiveRequest(ID=1, keys=True)
    Lease(bench.member).time_to_live(bench.call, request.SerializeToString())
    bench.run()
    bench.enable_auth()
    answers.pop()(Result(pb.LeaseTimeToLiveResponse(keys=[SECRET])))
    assert (bench.call.error.code, bench.call.sent) == (Code.INVALID_ARGUMENT, [])


def test_no_handler_reads_keys_from_a_store_that_it_has_not_checked():
    package = Path(etcdpy.__file__).parent
    handlers = [*package.glob("api/rpc/services/*.py"), *package.glob("operations/console/*.py")]
    unchecked = re.compile(r"state\.store\.(get|get_at|current|range|open_range|versions)\(")
    assert handlers
    assert [path.name for path in handlers if unchecked.search(path.read_text())] == []
