"""A member whose fetches, admissions and scheduled steps happen only when the test says so."""

from itertools import count

from etcdpy.api.rpc.grpc.backpressure import Backpressure, Client, Need
from etcdpy.api.rpc.grpc.errors import FAULTS
from etcdpy.api.rpc.services.kv import KV
from etcdpy.proto import rpc_pb2 as pb
from etcdpy.server.interfaces.scheduler import Scheduler
from tests.api.rpc.fakes import FakeMember, RecordingCall

MEMORY_BYTES = 64 << 20
KEY_COUNT = 20
KEYS = {"key": b"k", "range_end": b"l"}


class Bench:
    """The keys k0 to k19, and one call. Each item of `scheduled` runs one step."""

    def __init__(self, guard, value_bytes=100_000):
        self.member = FakeMember(guard=guard)
        self.scheduled = []
        self.fetches = []
        self.member.work = Scheduler(self.scheduled.append, count().__next__)
        shared = Backpressure(self.member.work, lambda: True)
        shared.set_limits(MEMORY_BYTES, MEMORY_BYTES)
        self.others = Client(shared, "others")
        self.call = RecordingCall()
        self.call.client = Client(shared, "caller")
        for number in range(KEY_COUNT):
            self.member.write(b"k%d" % number, bytes(value_bytes))

    def start(self, call, method, request):
        try:
            getattr(KV(self.member), method)(call, request.SerializeToString())
        except FAULTS as fault:
            call.fail_with(fault)

    def send(self, method, request):
        self.start(self.call, method, request)
        self.run()

    def run(self):
        while self.scheduled:
            self.scheduled.pop(0)()

    def make_cold(self, *, can_fetch=True):
        def fetch(queue, lookups, done):
            if can_fetch:
                self.fetches.append(done)
            return can_fetch

        self.member.state.backend.is_cold = True
        self.member.state.backend.fetch = fetch

    def end_fetch(self):
        (done,) = self.fetches
        assert not self.call.sent
        self.member.state.backend.fetch = lambda *arguments: False  # later steps find their pages
        done()
        self.run()

    def fill_memory(self):
        self.others.reserve(MEMORY_BYTES)

    def admit(self):
        assert Need.READ in self.call.client.waiting
        self.others.reserve(-MEMORY_BYTES)
        self.run()

    def enable_auth(self):
        auth = self.member.state.auth
        auth.user_add(pb.AuthUserAddRequest(name="root", options={"no_password": True}))
        auth.user_grant_role(pb.AuthUserGrantRoleRequest(user="root", role="root"))
        auth.enable(pb.AuthEnableRequest())
