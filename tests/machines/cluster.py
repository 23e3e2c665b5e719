"""A cluster with one member on each machine, with a load, power cuts, and checks of its data."""

import contextlib
import itertools
from functools import partial
from typing import TYPE_CHECKING

from etcdpy.proto import rpc_pb2 as pb
from tests.machines.machine import CLIENT_PORT, cut_power
from tests.support.client import Client
from tests.support.false_alarms import ALARMS
from tests.support.waiting import eventually
from tests.support.writers import Writer

if TYPE_CHECKING:
    from collections.abc import Callable, Iterator, Sequence

    from tests.machines.machine import Machine

# Only guards against a hang. An emulated CPU is many times slower than the host's.
SECONDS_MAX = 600
CALL_SECONDS = 5
WRITERS_PER_MEMBER = 2
VALUE_BYTES = 1000
PREFIX, PREFIX_END = b"key/", b"key0"
FLAGS = (
    "--data-dir=/data/member",
    f"--listen-client-urls=http://0.0.0.0:{CLIENT_PORT}",
    "--heartbeat-interval=300",
    "--election-timeout=3000",
    # Small, so that members also start from a Raft snapshot, and catch up from the leader's database.
    "--snapshot-count=200",
    "--snapshot-catchup-entries=50",
)


class LostWrites(Exception):
    """A member has answered a linearizable read, and acknowledged writes were missing or changed.

    A timeout, or a member that exits, raises AssertionError instead.
    """

    def __init__(self, machine: Machine, keys: set[bytes], total: int) -> None:
        super().__init__(
            f"{machine.name} lacks {len(keys)} of {total} acknowledged writes, such as {min(keys)}"
        )
        self.keys = keys


class MachineCluster:
    """Boots the members, writes to them, cuts their power, and checks their data.

    Attributes:
        extra_flags: for the members that boot from now on.
        acknowledged: the revision of each acknowledged write, by its key. No key is written twice.
    """

    def __init__(self, machines: Sequence[Machine]) -> None:
        self.machines = machines
        self.extra_flags: tuple[str, ...] = ()
        self.acknowledged: dict[bytes, int] = {}
        self._numbers = itertools.count()

    @property
    def running(self) -> list[Machine]:
        return [machine for machine in self.machines if machine.has_power]

    def boot(self, machines: Sequence[Machine]) -> None:
        """Boot the machines, and wait until all running members serve linearizable reads."""
        initial_cluster = ",".join(f"{machine.name}={_peer_url(machine)}" for machine in self.machines)
        for machine in machines:
            machine.boot(
                *("-m", "etcdpy", *FLAGS, *self.extra_flags),
                f"--name={machine.name}",
                f"--advertise-client-urls=http://{machine.address}:{CLIENT_PORT}",
                f"--listen-peer-urls={_peer_url(machine)}",
                f"--initial-advertise-peer-urls={_peer_url(machine)}",
                f"--initial-cluster={initial_cluster}",
            )
        self._wait("linearizable reads", lambda: all(map(_revision, self.running)))

    def leader(self) -> Machine:
        """Wait until a member reports that it is the leader, and return its machine."""
        leaders = []

        def is_found() -> bool:
            leaders[:] = filter(_is_leader, self.running)
            return len(leaders) == 1

        self._wait("a leader", is_found)
        return leaders[0]

    def cut_power_under_load(self, choose_victims: Callable[[Machine], Sequence[Machine]]) -> Machine:
        """Cut the power while clients write to all members, and return the machine that was the leader.

        `choose_victims` is called with that machine. If some members remain, they must continue to serve.
        """
        with self._writing():
            self._wait_for_writes(200)
            leader = self.leader()
            cut_power(choose_victims(leader))
            if self.running:
                self._wait_for_writes(100)
        return leader

    def check(self) -> None:
        """Check that each running member has all acknowledged writes, and that their hashes agree.

        Raises LostWrites.
        """
        for machine in self.running:
            self._check_writes(machine)
        # A write that has timed out can still be applied, so the hashes are taken at a fixed revision.
        revision = _revision(self.running[0])
        hashes = {machine.name: _hash(machine, revision) for machine in self.running}
        assert len(set(hashes.values())) == 1, f"the hashes differ at revision {revision}: {hashes}"
        # A member that differs or is damaged repairs itself from a peer, after which the hashes would agree.
        for machine in self.machines:
            assert not [alarm for alarm in ALARMS if alarm in machine.console], machine.name

    def _check_writes(self, machine: Machine) -> None:
        found = {}

        def has_answered() -> bool:
            with Client(machine.endpoint) as client:
                found.update(
                    (kv.key, (kv.value, kv.mod_revision)) for kv in client.range(PREFIX, PREFIX_END).kvs
                )
            return True

        self._wait(f"the keys of {machine.name}", has_answered)
        lost = {
            key for key, revision in self.acknowledged.items() if found.get(key) != (_value(key), revision)
        }
        if lost:
            raise LostWrites(machine, lost, len(self.acknowledged))

    @contextlib.contextmanager
    def _writing(self) -> Iterator[None]:
        with contextlib.ExitStack() as stack:
            for machine in self.running:
                client = stack.enter_context(Client(machine.endpoint))
                for _ in range(WRITERS_PER_MEMBER):
                    stack.enter_context(Writer(partial(self._put, client)))
            yield

    def _put(self, client: Client, _number: int) -> None:
        key = PREFIX + b"%d" % next(self._numbers)
        response = client.ask(pb.PutRequest(key=key, value=_value(key)), pb.PutResponse, CALL_SECONDS)
        self.acknowledged[key] = response.header.revision

    def _wait_for_writes(self, count: int) -> None:
        goal = len(self.acknowledged) + count
        self._wait(f"{count} writes", lambda: len(self.acknowledged) >= goal)

    def _wait(self, what: str, condition: Callable[[], object]) -> None:
        """Wait for the condition. After a timeout or a member's exit, fail and show the consoles."""

        def halted() -> list[str]:
            return [machine.name for machine in self.machines if machine.has_halted]

        try:
            eventually(lambda: halted() or condition(), SECONDS_MAX)
            assert not halted(), f"the members {halted()} have exited"
        except AssertionError as error:
            error.add_note(f"The test was waiting for {what}.")
            for machine in self.machines:
                error.add_note(f"--- {machine.name}\n{machine.console[-3000:]}")
            raise


def _peer_url(machine: Machine) -> str:
    return f"http://{machine.address}:2380"


def _value(key: bytes) -> bytes:
    return (key * VALUE_BYTES)[:VALUE_BYTES]


def _revision(machine: Machine) -> int:
    with Client(machine.endpoint) as client:
        return client.revision()


def _is_leader(machine: Machine) -> bool:
    with Client(machine.endpoint) as client:
        status = client.ask(pb.StatusRequest(), pb.StatusResponse)
    return status.leader == status.header.member_id


def _hash(machine: Machine, revision: int) -> int:
    with Client(machine.endpoint) as client:
        client.revision()  # returns when the member has applied that revision
        return client.hash_kv(revision).hash
