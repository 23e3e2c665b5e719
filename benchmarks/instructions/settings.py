"""The settings in which calls are counted: a member alone, with TLS and auth, and as one of three.

Each setting starts its members and yields its cases. The first member runs under callgrind.
"""

import time
from contextlib import ExitStack, closing, contextmanager
from dataclasses import dataclass
from functools import partial
from typing import TYPE_CHECKING

from etcdpy.proto import auth_pb2
from etcdpy.proto import rpc_pb2 as pb
from etcdpy.testing.cluster import Cluster, MemberFailed
from etcdpy.testing.ports import free_ports
from tests.support.pki import Authority

from .callgrind import MEMBER_PROGRAM, Callgrind, wait_until_idle
from .connection import Connection
from .loads import PREFIX, PREFIX_END, Loads

if TYPE_CHECKING:
    import ssl
    from collections.abc import Callable, Iterator
    from pathlib import Path

    from google.protobuf.message import Message

    from etcdpy.testing.cluster import ClusterMember

# Little may depend on time: ticks are rare, the log is not synced, and only `MEMBER_PROGRAM` flushes.
FLAGS = (
    "--heartbeat-interval=2000",
    "--election-timeout=30000",
    "--unsafe-no-fsync",
    "--backend-batch-interval=1h",
    "--backend-batch-limit=1000000",
    "--snapshot-count=1000000",
    "--scrub-period=0",
    "--warning-apply-duration=1h",
    "--warning-unary-request-duration=1h",
)
# Under valgrind, a start on a busy machine takes longer than one wait of `Cluster`.
START_WAITS = 10
# A multiple of the intervals of the periodic tasks, and much longer than starting and stopping a count takes.
IDLE_SECONDS = 60


@dataclass(frozen=True)
class Case:
    """`load` makes the calls. So does `count`, which returns the instructions per call and the profile."""

    name: str
    load: Callable[[], int]
    count: Callable[[], tuple[int, Path]]


class Members:
    """Running members, and the connections to them."""

    def __init__(self, cluster: Cluster, callgrind: Callgrind, stack: ExitStack) -> None:
        self.cluster, self._callgrind, self._stack = cluster, callgrind, stack
        self.counted = cluster.members[0]
        assert self.counted.process is not None
        self._pid = self.counted.process.pid

    def connect(self, port: int, tls: ssl.SSLContext | None = None) -> Connection:
        """Open a connection, which is closed with the members."""
        return self._stack.enter_context(closing(Connection(port, tls)))

    def loads(self, port: int, tls: ssl.SSLContext | None = None) -> Loads:
        """Return the loads for the client port of any member."""
        return Loads(partial(self.connect, port, tls), partial(wait_until_idle, self._pid))

    def cases(self, setting: str, *loads: Callable[[], int]) -> Iterator[Case]:
        """Yield one case for each load."""
        count = partial(self._callgrind.count, self._pid)
        for load in loads:
            yield Case(f"{setting}: {load.__name__.replace('_', ' ')}", load, partial(count, load))

    def move_leader(self, target: ClusterMember) -> None:
        """Make a member the leader."""
        self._call_leader("Maintenance/MoveLeader", pb.MoveLeaderRequest(targetID=self._id_of(target)))

    def remove(self, member: ClusterMember) -> None:
        """Remove a follower. If it were only killed, the others would dial it ten times a second."""
        self._call_leader("Cluster/MemberRemove", pb.MemberRemoveRequest(ID=self._id_of(member)))
        self.cluster.kill(member)

    def _id_of(self, member: ClusterMember) -> int:
        connection = self.connect(member.client_port)
        (status,) = connection.call("/etcdserverpb.Maintenance/Status", [pb.StatusRequest()])
        return pb.StatusResponse.FromString(status).header.member_id

    def _call_leader(self, method: str, request: Message) -> None:
        self.connect(self.cluster.leader().client_port).call(f"/etcdserverpb.{method}", [request])


@contextmanager
def _started(directory: Path, python: str, ports: list[int], *flags: str) -> Iterator[Members]:
    """Start one member for each two ports: that for clients and that for peers."""
    command = (python, "-c", MEMBER_PROGRAM)
    cluster = Cluster(directory, len(ports) // 2, flags=(*FLAGS, *flags), command=command, ports=ports)
    callgrind = Callgrind(directory)
    cluster.members[0].command_prefix = callgrind.prefix
    with ExitStack() as stack:
        stack.callback(cluster.stop)
        for member in cluster.members:
            member.working_directory = directory  # not the source tree, which would be imported
            cluster.launch(member)
        for member in cluster.members:
            _wait_ready(cluster, member)
        yield Members(cluster, callgrind, stack)


def _wait_ready(cluster: Cluster, member: ClusterMember) -> None:
    for waits_left in reversed(range(START_WAITS)):
        try:
            return cluster.wait_ready(member)
        except MemberFailed:
            if not waits_left or not member.is_running:
                raise
    return None


def alone(directory: Path, python: str) -> Iterator[Case]:
    """One member, without TLS and auth."""
    with _started(directory, python, free_ports(2)) as members:
        loads = members.loads(members.counted.client_port)
        loads.fill()
        yield from members.cases(
            "alone", loads.put, loads.txn, loads.single_put, loads.get, loads.page, loads.event, loads.renewal
        )
        yield from members.cases("alone", loads.stream, loads.delete, loads.new_put, loads.create)


def audited(directory: Path, python: str) -> Iterator[Case]:
    """Like `alone`, with an audit log."""
    with _started(directory, python, free_ports(2), f"--audit-log-path={directory}/audit.log") as members:
        loads = members.loads(members.counted.client_port)
        loads.fill()
        yield from members.cases("audited", loads.put, loads.txn, loads.single_put, loads.get)


def secured(directory: Path, python: str) -> Iterator[Case]:
    """One member with TLS and auth. The user is named by a certificate, and has the rights for a prefix."""
    authority = Authority(directory / "pki")
    plain_port, peer_port, tls_port = free_ports(3)
    flags = (
        f"--listen-client-urls=http://127.0.0.1:{plain_port},https://127.0.0.1:{tls_port}",
        *authority.server().server_flags,
        "--client-cert-auth",
        f"--trusted-ca-file={authority.ca}",
    )
    with _started(directory, python, [plain_port, peer_port], *flags) as members:
        members.loads(plain_port).fill()
        root = members.connect(plain_port)
        for method, request in _enabling_auth("app"):
            root.call(f"/etcdserverpb.Auth/{method}", [request])
        loads = members.loads(tls_port, authority.trust(authority.client("app"), ["h2"]))
        yield from members.cases(
            "secured", loads.put, loads.txn, loads.get, loads.page, loads.event, loads.renewal, loads.delete
        )


def _enabling_auth(user: str) -> Iterator[tuple[str, Message]]:
    for name in ("root", user):
        yield "UserAdd", pb.AuthUserAddRequest(name=name, options=auth_pb2.UserAddOptions(no_password=True))
        yield "RoleAdd", pb.AuthRoleAddRequest(name=name)
        yield "UserGrantRole", pb.AuthUserGrantRoleRequest(user=name, role=name)
    permission = auth_pb2.Permission(permType=auth_pb2.Permission.READWRITE, key=PREFIX, range_end=PREFIX_END)
    yield "RoleGrantPermission", pb.AuthRoleGrantPermissionRequest(name=user, perm=permission)
    yield "AuthEnable", pb.AuthEnableRequest()


def three(directory: Path, python: str) -> Iterator[Case]:
    """One of three members: the leader, a follower of calls at the leader, and one that forwards calls."""
    with _started(directory, python, free_ports(6)) as members:
        counted, other, third = members.cluster.members
        members.move_leader(counted)
        here, there = members.loads(counted.client_port), members.loads(other.client_port)
        here.fill()
        yield from members.cases("leader", here.put, here.txn, here.single_put, here.get, here.renewal)
        members.move_leader(other)
        # Now each batch waits for the counted member, so it cannot fall behind and join two of them.
        members.remove(third)
        yield from members.cases("follower", there.put, there.txn, there.single_put)
        yield from members.cases(
            "forwarding", here.put, here.txn, here.get, here.renewal, here.page, here.event
        )
        yield from members.cases("follower", there.delete, there.create)
        yield from members.cases("forwarding", here.create)


def large(directory: Path, python: str) -> Iterator[Case]:
    """The leader of three members, with large values. Its own cluster keeps them out of the other counts."""
    with _started(directory, python, free_ports(6)) as members:
        members.move_leader(members.counted)
        yield from members.cases("leader", members.loads(members.counted.client_port).large_update)


def idle(directory: Path, python: str) -> Iterator[Case]:
    """The leader of three members without clients, with the default heartbeat interval."""

    def idle_second() -> int:
        time.sleep(IDLE_SECONDS)
        return IDLE_SECONDS

    with _started(directory, python, free_ports(6), "--heartbeat-interval=100") as members:
        members.move_leader(members.counted)
        yield from members.cases("leader", idle_second)


SETTINGS = {
    "alone": alone,
    "audited": audited,
    "secured": secured,
    "three": three,
    "large": large,
    "idle": idle,
}
