"""A deposed leader serves no stale read when a follower of etcd 3.5.1 repeats a ReadIndex request.

That release repeats the request after 500 ms, with the same context. Here the messages to the leader are only
delayed, and keep their order. The leadership moves by a transfer, so that no step depends on a timeout.
"""

import asyncio
import contextlib
from concurrent.futures import ThreadPoolExecutor

import pytest

from etcdpy.api.peer.codec import MessageDecoder, MessageEncoder
from etcdpy.proto import rpc_pb2 as pb
from etcdpy.raft.messages import MessageType
from tests.operations.doctor.stage import RelayedCluster
from tests.support.client import Client, Refusal
from tests.support.programs import Kind, old_kind
from tests.support.quorum import local_revision
from tests.support.relay import Relay
from tests.support.scrape import scrape
from tests.support.waiting import eventually

pytestmark = pytest.mark.explore

# With these flags, a member neither campaigns nor steps down by itself during the test.
LONG_TIMEOUT = ("--election-timeout=20000", "--heartbeat-interval=250")
READ_RETRIES = "etcd_server_slow_read_indexes_total"
ENCODER = MessageEncoder()


def write_chunk(writer, data):
    writer.write(b"%x\r\n%b\r\n" % (len(data), data))


class DelayingRelay(Relay):
    """A relay in front of a peer port that can hold back the messages of that member to one other member.

    Attributes:
        receiver: the id of the other member.
        passed: the messages that were sent on to it.
        held: the messages that wait, oldest first.
    """

    def __init__(self, port, target_port):
        super().__init__(port, target_port)
        self.receiver, self.is_holding = None, False
        self.passed, self.held = [], []
        self._stream = None

    def release(self, count=None):
        """Send the oldest held messages. Without `count`, send all and stop holding."""

        async def send():
            self.is_holding = count is not None
            for message in self.held[:count]:
                self._send(message)
            del self.held[:count]

        asyncio.run_coroutine_threadsafe(send(), self._loop).result()

    def _send(self, message):
        write_chunk(self._stream, ENCODER.encode(message))
        self.passed.append(message)

    async def _pass_connection(self, reader, writer):
        with contextlib.suppress(OSError, EOFError, asyncio.CancelledError), contextlib.closing(writer):
            head = await reader.readuntil(b"\r\n\r\n")
            if b"/raft/stream/msgapp/" in head:
                # Without this stream, appends use the other one and cannot overtake its messages.
                await reader.read()
                return
            responses, target = await asyncio.open_connection("127.0.0.1", self.target_port)
            with contextlib.closing(target):
                if b"/raft/stream/message/" in head:
                    target.write(head)
                    await self._copy_stream(responses, writer)
                else:
                    await asyncio.gather(
                        self._copy(head, reader, target, 0, bytes),
                        self._copy(b"", responses, writer, 0, bytes),
                    )

    async def _copy_stream(self, responses, writer):
        head = await responses.readuntil(b"\r\n\r\n")
        writer.write(head)
        decoder = MessageDecoder()
        while head.startswith(b"HTTP/1.1 200") and (size := int(await responses.readuntil(b"\r\n"), 16)):
            for message in decoder.feed((await responses.readexactly(size + 2))[:size]):
                if message.to != self.receiver:
                    write_chunk(writer, ENCODER.encode(message))
                    continue
                self._stream = writer
                (self.held.append if self.is_holding else self._send)(message)
            write_chunk(writer, ENCODER.heartbeat)  # the receiver would close a silent stream
            await writer.drain()


@pytest.fixture
def cluster(tmp_path, candidate):
    """Yield a cluster of the leader, a follower of etcd 3.5.1, and a third member with the usual timeouts."""
    kinds = [Kind(kind.name, (*kind.command, *LONG_TIMEOUT)) for kind in (candidate, old_kind())]
    cluster = RelayedCluster(tmp_path, [*kinds, candidate], ["--unsafe-no-fsync"])
    with contextlib.ExitStack() as stack:
        for name, relay in cluster.relays.items():
            cluster.relays[name] = stack.enter_context(DelayingRelay(relay.port, relay.target_port))
        stack.enter_context(cluster)
        leader = cluster.members[0]
        eventually(lambda: cluster.move_leader(leader) is None)
        # A new leader proposes this entry. Later, it would block the transfer, which needs equal logs.
        eventually(lambda: "setting the cluster version" in leader.log_path.read_text())
        yield cluster


def positions(messages, kind):
    return [position for position, message in enumerate(messages) if message.type is kind]


def test_a_repeated_read_index_and_a_late_heartbeat_response_do_not_confirm_a_deposed_leader(cluster):
    leader, follower, third = cluster.members
    leader_id, follower_id = cluster.id_of(leader), cluster.id_of(follower)
    from_follower, from_third = cluster.relays[follower.name], cluster.relays[third.name]
    from_follower.receiver = from_third.receiver = leader_id
    eventually(lambda: from_follower.passed and from_third.passed)
    with (
        ThreadPoolExecutor() as pool,
        Client(leader.endpoint) as at_leader,
        Client(follower.endpoint) as at_follower,
    ):
        revision = at_leader.put(b"k", b"old").header.revision
        eventually(lambda: local_revision(at_follower) == revision)

        # The follower repeats its request. Only the first copy arrives, and the third member confirms it.
        from_follower.is_holding = True
        first_read = pool.submit(at_follower.range, b"k")
        eventually(lambda: len(positions(from_follower.held, MessageType.READ_INDEX)) >= 2)
        first, repeat = positions(from_follower.held, MessageType.READ_INDEX)[:2]
        assert from_follower.held[first].entries[0].data == from_follower.held[repeat].entries[0].data
        from_follower.release(repeat)
        assert first_read.result().kvs[0].value == b"old"

        # The follower becomes the leader and acknowledges a write. The old leader learns nothing of it.
        from_third.is_holding = True
        pool.submit(at_leader.outcome, pb.MoveLeaderRequest(targetID=follower_id))
        eventually(lambda: cluster.status(follower).leader == follower_id)
        at_follower.put(b"k", b"new")

        # A retry shows that the read waits in raft's queue.
        retries = scrape(leader.endpoint).value(READ_RETRIES)
        read = pool.submit(at_leader.outcome, pb.RangeRequest(key=b"k"))
        eventually(lambda: scrape(leader.endpoint).value(READ_RETRIES) > retries)
        status = cluster.status(leader)
        assert status.leader == leader_id
        late = [message for message in from_follower.held if message.term <= status.raftTerm]
        assert late[0].type is MessageType.READ_INDEX
        assert positions(late, MessageType.HEARTBEAT_RESP)
        from_follower.release()

        eventually(lambda: cluster.status(leader).leader == follower_id)
        outcome = read.result()
        assert isinstance(outcome, Refusal) or outcome.kvs[0].value == b"new"
