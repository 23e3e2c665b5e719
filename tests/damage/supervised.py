"""A cluster with data in every table, whose members are restarted when they die, as under systemd."""

import contextlib
import itertools
import socket
from collections import Counter
from random import Random
from typing import TYPE_CHECKING, Any

import grpc

from etcdpy.proto import auth_pb2
from etcdpy.proto import rpc_pb2 as pb
from etcdpy.testing.ports import free_ports
from tests.damage.pages import Image
from tests.damage.reads import CALL_SECONDS_MAX, EVERYTHING
from tests.support.client import Client, Refusal
from tests.support.programs import candidate_kind
from tests.support.quorum import MixedCluster
from tests.support.scrape import fetch, scrape
from tests.support.v2_client import V2Client
from tests.support.waiting import eventually

if TYPE_CHECKING:
    from collections.abc import Callable, Iterable, Iterator, Sequence
    from pathlib import Path

    from google.protobuf.message import Message

    from etcdpy.testing.cluster import ClusterMember

OURS = candidate_kind("etcdpy")
FLAGS = (
    "--enable-v2",
    "--bcrypt-cost=4",
    "--backend-batch-interval=10ms",
    "--snapshot-count=20",
    "--strict-reconfig-check=false",
)
RESTARTS_MAX = 2
LEASES = (1, 2, 3)
LEASE_TTL_S = 1_000_000
LONG = b"0123456789" * 110
# Keys whose values never change, and keys that `churn` overwrites.
STEADY = [b"steady/%03d" % number for number in range(100)] + [b"steady/%s%d" % (LONG, n) for n in range(3)]
CHURNED = [b"churned/%03d" % number for number in range(70)] + [b"churned/%s%d" % (LONG, n) for n in range(3)]
LAST_PASS = "etcdpy_scrub_last_pass_timestamp_seconds"
DAMAGED = "etcdpy_db_damaged"


class SupervisedCluster(MixedCluster):
    """A cluster that remembers its acknowledged writes. Its waits restart the members that have died.

    Attributes:
        acknowledged: the value of each key.
        restarts: how often each member has died, by name.
    """

    def __init__(self, directory: Path, size: int, *flags: str) -> None:
        super().__init__(directory, [OURS] * size, (*FLAGS, *flags))
        self.voters = list(self.members)
        self.acknowledged: dict[bytes, bytes] = {}
        self.restarts: Counter[str] = Counter()
        self._numbers = itertools.count()

    # Processes and files.

    def wait(self, condition: Callable[[], object]) -> None:
        """Wait for a condition. Fail at once if a member dies again and again."""

        def is_over() -> object:
            self.supervise()
            return max(self.restarts.values(), default=0) > RESTARTS_MAX or condition()

        is_over.__name__ = getattr(condition, "__qualname__", "")
        eventually(is_over)
        assert max(self.restarts.values(), default=0) <= RESTARTS_MAX, f"a loop of restarts: {self.restarts}"

    def supervise(self) -> None:
        for member in self.members:
            if member.process is not None and not member.is_running:
                self.restarts[member.name] += 1
                self.launch(member)

    def keep_whole_log(self) -> None:
        """Restart without further Raft snapshots. A damaged leader can send entries, but not its database."""
        self.flags = (*self.flags, "--snapshot-count=100000")
        self.kill_all()
        self.start_all()

    def database(self, member: ClusterMember) -> Path:
        return self.directory / member.name / "member" / "snap" / "db"

    def repair_log(self, member: ClusterMember) -> Path:
        """Return the file that limits the rate of repairs."""
        return self.directory / member.name / "member" / "wal" / "repairs"

    @contextlib.contextmanager
    def paused(self, member: ClusterMember) -> Iterator[None]:
        self.pause(member)
        try:
            yield
        finally:
            self.resume(member)

    def image(self, member: ClusterMember) -> Image:
        """Parse a member's database. Raises Unsound."""
        path = self.database(member)
        data = path.read_bytes()
        # A transaction may have reused pages while they were read.
        while (again := path.read_bytes()) != data:
            data = again
        return Image(data)

    @staticmethod
    def is_serving(member: ClusterMember) -> bool:
        """Return whether a member answers. Its port accepts connections earlier."""
        with (
            contextlib.suppress(OSError),
            socket.create_connection((member.host, member.client_port), 1) as probe,
        ):
            probe.sendall(b"GET /version HTTP/1.0\r\n\r\n")
            return bool(probe.recv(1))
        return False

    @staticmethod
    def metric(member: ClusterMember, name: str) -> float:
        return scrape(member.endpoint).values[name, ()]

    def wait_for_passes(self, member: ClusterMember, count: int, unless: Callable[[], object] = bool) -> None:
        """Wait until so many passes of the scrubber have ended. The first may have begun before this call."""
        ends: set[float] = set()

        def have_ended() -> bool:
            ends.add(self.metric(member, LAST_PASS))
            return len(ends) > count

        self.wait(lambda: unless() or have_ended())

    # Writes.

    def call(self, request: Message, members: Sequence[ClusterMember] = ()) -> Any:
        """Send a request to one voter after another until it succeeds, and return the response."""
        responses, turns = [], itertools.cycle(members or self.voters)

        def succeeds() -> bool:
            with Client(next(turns).endpoint) as client:
                responses.append(client.call(request, CALL_SECONDS_MAX))
            return True

        self.wait(succeeds)
        return responses[0]

    def write(self, puts: Iterable[pb.PutRequest], members: Sequence[ClusterMember] = ()) -> int:
        """Write keys in one transaction, and return its revision."""
        request = pb.TxnRequest(success=[pb.RequestOp(request_put=put) for put in puts])
        revision = self.call(request, members).header.revision
        puts = [one.request_put for one in request.success]
        self.acknowledged |= {put.key: put.value for put in puts if not put.ignore_value}
        return revision

    def put(self, key: bytes, members: Sequence[ClusterMember] = ()) -> bytes:
        """Give a key a value that no key has had, and return it."""
        value = b"value number %06d" % next(self._numbers)
        self.write([pb.PutRequest(key=key, value=value)], members)
        return value

    def fill(self) -> None:
        """Write to every table but `alarm`, and wait for a Raft snapshot on each member.

        Until then, a member would rebuild a lost database from its own log.
        """
        added = self.call(
            pb.MemberAddRequest(peerURLs=[f"http://127.0.0.1:{free_ports(1)[0]}"], isLearner=True)
        )
        self.attempt(pb.MemberRemoveRequest(ID=added.member.ID))
        for lease in LEASES:
            self.attempt(pb.LeaseGrantRequest(ID=lease, TTL=LEASE_TTL_S))
        for name in ("alice", "bob"):
            permission = auth_pb2.Permission(permType=auth_pb2.Permission.READ, key=name.encode())
            self.attempt(pb.AuthUserAddRequest(name=name, password="secret"))
            self.attempt(pb.AuthRoleAddRequest(name=name))
            self.attempt(pb.AuthRoleGrantPermissionRequest(name=name, perm=permission))
            self.attempt(pb.AuthUserGrantRoleRequest(user=name, role=name))
        self.write(_puts(STEADY, Random(0)))
        self.churn(Random(0))
        self.wait(lambda: all("saved snapshot" in one.log_path.read_text() for one in self.running()))

    def churn(self, rng: Random) -> int:
        """Change keys, leases, users and v2 keys, and return the last revision."""
        number = next(self._numbers)
        self.attempt(pb.LeaseRevokeRequest(ID=100))
        self.attempt(pb.LeaseGrantRequest(ID=100, TTL=LEASE_TTL_S + number))
        self.attempt(pb.AuthUserChangePasswordRequest(name="bob", password=str(number)))
        self.attempt(pb.AuthRoleDeleteRequest(role="churned"))
        permission = auth_pb2.Permission(permType=auth_pb2.Permission.READ, key=b"%d" % number)
        self.attempt(pb.AuthRoleAddRequest(name="churned"))
        self.attempt(pb.AuthRoleGrantPermissionRequest(name="churned", perm=permission))
        with contextlib.closing(V2Client(self.voters[0].endpoint)) as v2:
            self.wait(lambda: v2.keys("PUT", f"/directory/{number % 5}", value=str(number)).status < 300)
        self.call(pb.DeleteRangeRequest(key=CHURNED[0], range_end=CHURNED[10]))
        for key in CHURNED[:10]:
            self.acknowledged.pop(key, None)
        return self.write(_puts(CHURNED[rng.randrange(10) :], rng))

    def attempt(self, request: Message) -> None:
        """Send a request that is refused if it is repeated, until its outcome is known."""

        def is_decided() -> bool:
            with Client(self.voters[0].endpoint) as client:
                outcome = client.outcome(request)
            return not isinstance(outcome, Refusal) or outcome.code in ("NOT_FOUND", "FAILED_PRECONDITION")

        self.wait(is_decided)

    # Checks.

    def settle(self) -> list[Image]:
        """Wait until the running members have stored the same records, and return their databases."""
        images: list[Image] = []

        def are_equal() -> bool:
            applied = max(self.status(member).raftIndex for member in self.running())
            images[:] = [self.image(member) for member in self.running()]
            stored = {int.from_bytes(one.tables["meta"][b"consistent_index"], "big") for one in images}
            assert min(stored) >= applied, f"the files are at {stored}, the log at {applied}"
            return all(one.tables["key"] == images[0].tables["key"] for one in images)

        self.wait(are_equal)
        return images

    def check_whole(self) -> None:
        """Check that the running members are ready and equal, and have each acknowledged write."""
        voters = [member for member in self.running() if member in self.voters]
        for member in voters:
            self.wait(lambda member=member: fetch(member.endpoint, "/readyz").status == 200)
        self.put(b"last", voters)
        self.settle()
        for member in self.running():
            found = self.call(pb.RangeRequest(key=b"\0", range_end=b"\0", serializable=True), [member])
            values = {one.key: one.value for one in found.kvs}
            lost = [key[:20] for key, value in self.acknowledged.items() if values.get(key) != value]
            assert not lost, f"{member.name} has lost or changed {lost}"
            assert found.count == len(values), f"{member.name} counts {found.count} of {len(values)} keys"
        request = pb.HashKVRequest(revision=found.header.revision)
        assert len({self.call(request, [member]).hash for member in voters}) == 1
        assert not self.call(pb.AlarmRequest(), voters).alarms

    def values(self, member: ClusterMember) -> dict[bytes, bytes] | None:
        """Return a member's keys and values, or None if it refuses."""
        with Client(member.endpoint) as client, contextlib.suppress(grpc.RpcError):
            return {one.key: one.value for one in client.range(*EVERYTHING, serializable=True).kvs}
        return None


def _puts(keys: Sequence[bytes], rng: Random) -> list[pb.PutRequest]:
    """Return puts of random values. Some need overflow pages, and some have a lease."""
    return [
        pb.PutRequest(
            key=key,
            value=rng.randbytes(5000 if number % 40 == 20 else 20).hex().encode(),
            lease=rng.choice(LEASES) if number % 8 == 0 else 0,
        )
        for number, key in enumerate(keys)
    ]
