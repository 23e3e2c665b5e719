"""Backpressure: under overload, RPCs are queued instead of being refused.

All entry points of a server (gRPC, the JSON gateway and its WebSockets) share one `Backpressure`, and each
connection has a `Client`. Before a service does something that takes much memory or delays others, it calls
`Client.admits`. If that returns False, it calls `Client.wait` and continues in the callback.

Memory is divided by *dynamic thresholds* (Choudhury and Hahne, 1998): a client's own usage counts twice
against it. A single client can therefore use only half of the total, which leaves memory for new clients.
The thresholds, as fractions of the response memory budget, are:

    below 1/4   no memory pressure: everything is admitted, and large responses are built in one pass
    below 1/2   large responses and events are admitted
    below 5/8   overdue large responses are admitted, so that smaller ones cannot starve them
    below 3/4   small responses, writes and further chunks of responses in progress are admitted
    above 1     reached only by responses that cannot be delayed; see `Port.enforce_response_limit`

Reads, sorts and messages wait in one queue for each size class (`rpc.grpc.size_classes`). A class's spare
slots admit a few reads beyond the limits of a connection, and beyond these thresholds.

A client may read its responses in any order without causing a deadlock. If a connection could send data but
all of its queued streams are blocked, one more read is admitted and fetched from the store in small chunks.
"""

from collections import OrderedDict
from enum import Enum
from functools import partial
from typing import TYPE_CHECKING, Final

from etcdpy.api.rpc.grpc.errors import FAULTS, Code, RpcError
from etcdpy.api.rpc.grpc.size_classes import ReadSteps, SpareSlots, class_of
from etcdpy.foundation.memory import scale_to_memory
from etcdpy.net.http2 import QueueMemory
from etcdpy.server.interfaces.scheduler import CALLS, LONG_CALLS, Lane, Scheduler, Work
from etcdpy.server.repair.damage_guard import Guard

if TYPE_CHECKING:
    from collections.abc import Callable, Sequence

    from etcdpy.api.rpc.grpc.call import Call
    from etcdpy.api.rpc.grpc.traffic import Traffic
    from etcdpy.net.http2 import Engine
    from etcdpy.proto.overload_pb2 import SlowedClient
    from etcdpy.state.mvcc.watch import WatchConnection

# Responses up to this size are never delayed, because the stream's own state takes about as much memory.
TINY_BYTES: Final = 1024
SMALL_BYTES: Final = 32 * 1024
# The memory that a read is assumed to need while its actual size is unknown.
READ_BYTES: Final = 1 << 20
# A connection with this many unsent bytes starts no more large reads, since they would only add to its queue.
BACKLOG_BYTES_MAX: Final = 16 << 20
# Maximum number of large reads that run concurrently on one connection.
RUNNING_READS_MAX: Final = 16
# With this many steps of RPCs in the scheduler, reads of unknown or large size queue, even if there is memory
# for all. Otherwise a read takes its first steps, of milliseconds each, before its size is known.
CROWDED_STEPS: Final = 48
# The spare slots of one size class are sized for this fraction of a connection's backlog, and of the budget.
SPARE_BACKLOG_DIVISOR: Final = 16
SPARE_BUDGET_DIVISOR: Final = 128
# Budget for in-flight proposals (about 512 small writes), shared equally by all clients. It limits how long
# one client's writes can delay other clients.
WRITE_BYTES_MAX: Final = 2 << 20
WRITE_OVERHEAD_BYTES: Final = 4096
# The assumed size of a write's response on a new connection. Such a response cannot be delayed, so its
# expected size is added to the cost of the write.
FIRST_REPLY_BYTES: Final = 128 * 1024
# Per-connection limit on the bytes of large requests that are being received or waiting to be proposed.
RECEIVING_BYTES_MAX: Final = 8 << 20
# All connections together get this fraction of the request budget for such requests and for proposals. The
# budget does not shrink below 64 MiB, so a small container needs a smaller fraction.
RECEIVING_DIVISOR: Final = scale_to_memory(8, 4)
# The stream window while requests are backlogged. Requests up to this size need no admission, and do not
# count towards `receiving_bytes`. Otherwise a flood of small requests would lock out all larger requests.
NARROW_WINDOW_BYTES: Final = 4096
# Under memory pressure, a client must read part of a response, or finish sending a request, within this time.
STALL_S: Final = 15.0

REQUEST_TOO_SLOW: Final = RpcError(
    Code.RESOURCE_EXHAUSTED, "grpc: timed out receiving the request while the server is low on memory"
)


class Need(Enum):
    """The resource that an RPC is waiting for. The values are labels in metrics and log lines."""

    CHUNK = "chunk"  # memory for the next part of a response in progress
    MESSAGE = "message"  # memory for one message, such as a value or events
    READ = "read"  # admission of a large read
    SORT = "sort"  # admission of a read that sorts many keys in memory
    WRITE = "write"  # admission of a Raft proposal
    REQUEST = "request"  # memory for receiving a large request


class Waiter:
    """A waiting RPC and the callback that resumes it."""

    def __init__(self, call: Call, size: int, size_class: int, resume: Callable[[], None]) -> None:
        self.call = call
        self.size = size
        self.size_class = size_class
        self.resume = resume
        self.is_overdue = False  # set if it is first in its queue when `tick` runs


class Client(Lane):
    """The resource usage and the waiting RPCs of one connection.

    Attributes:
        engine: the HTTP/2 engine, which holds the connection's unread responses.
        reserved_bytes: memory for responses that are not in the engine.
        running_reads: the number of large reads that have a step scheduled.
        write_bytes: the total cost of proposals that have not been applied yet.
        reply_bytes: the expected size of the next write's response.
        receiving_bytes: the size of large requests that are being received or waiting to be proposed.
        waiting: the waiting RPCs for each resource.
        logins: the number of logins without a result yet.
        watches: None until the connection opens a Watch stream.
    """

    def __init__(self, shared: Backpressure, address: str) -> None:
        super().__init__()
        self.shared = shared
        self.memory = shared.memory
        self.address = address
        self.engine: Engine | None = None
        self.reserved_bytes = 0
        self.running_reads = 0
        self.write_bytes = 0
        self.reply_bytes = FIRST_REPLY_BYTES
        self.receiving_bytes = 0
        self.waiting: dict[Need, dict[Waiter, None]] = {}
        self.logins = 0
        self.watches: WatchConnection | None = None
        self._spare_slots: SpareSlots | None = None  # created on first use; most connections never need them

    @property
    def held_bytes(self) -> int:
        """The size of this client's responses in memory, including data shared with other clients."""
        engine = self.engine
        return self.reserved_bytes + (0 if engine is None else engine.sender.queued_bytes)

    @property
    def may_buffer(self) -> bool:
        """Whether a response may be read from the store faster than the client receives it."""
        return not self.shared.is_short and self.held_bytes < self.shared.backlog_bytes_max

    @property
    def may_keep_buffering(self) -> bool:
        """Whether a response that is being buffered may grow.

        Many reads can be admitted while their first chunks are small. If they filled the memory, the read
        that the client wants first could not start.
        """
        return not self.shared.is_short and self.held_bytes < self.shared.short_bytes // 2

    def reserve(self, size: int) -> None:
        """Reserve memory for a response that is not in the engine. A negative size releases memory."""
        self.reserved_bytes += size
        self.memory.used += size
        if size < 0:
            assert self.reserved_bytes >= 0, f"released {-self.reserved_bytes} bytes that were not reserved"
            self.shared.wake()

    def admits(self, need: Need, size: int = 0) -> bool:
        """Return whether an RPC may proceed now. Reads, writes and requests may not jump their queues."""
        if need in self.waiting and need is not Need.MESSAGE and need is not Need.CHUNK:
            return False
        if need is Need.READ and size >= READ_BYTES and self.shared.is_crowded:
            return False
        return self.has_room(need, size)

    def has_room(self, need: Need, size: int, is_overdue: bool = False) -> bool:
        """Return whether there is capacity for an RPC, ignoring any RPCs that are already waiting."""
        shared = self.shared
        if need is Need.MESSAGE:
            return self._has_memory(size, is_overdue)
        if need is Need.SORT:
            return shared.sorter is None or not shared.is_short
        if need is Need.CHUNK:
            return self.engine is None or self._has_memory(0)  # HTTP/1.1 has one response at a time
        if need is Need.WRITE:
            return shared.allows_write(self.write_bytes) and self._has_memory(0)
        if need is Need.REQUEST:
            own = self.receiving_bytes
            room = shared.request_bytes_max // RECEIVING_DIVISOR
            free = room - shared.write_bytes
            if not shared.receiving_bytes:
                return free > 0  # admit one request even if it exceeds the whole budget
            # Slow requests are ended only once they fill half of the room, so a larger request could wait
            # for them for ever.
            return own < RECEIVING_BYTES_MAX and shared.receiving_bytes + own + min(size, room // 2) <= free
        if self.running_reads >= RUNNING_READS_MAX or not self._has_memory(size, is_overdue):
            return False
        if self.held_bytes < shared.backlog_bytes_max:
            return True
        return not self.running_reads and self.engine is not None and self.engine.sender.is_starved

    def _has_memory(self, size: int, is_overdue: bool = False) -> bool:
        used = self.memory.used
        limit = self.shared.response_bytes_max
        if used < self.shared.short_bytes:
            return True
        held = min(self.held_bytes, used)
        if size <= SMALL_BYTES:
            # Always admit a client with no unread data, even if its own large reads hold all the memory.
            unread = self.reserved_bytes if self.engine is None else self.engine.sender.queued_bytes
            return not unread or used + held < limit // 4 * 3
        if is_overdue and size < limit // 8:
            return used + held < limit // 8 * 5
        # Count large responses twice, to leave memory for smaller ones.
        return used + held + 2 * size <= limit // 2

    def can_resume(self, need: Need, waiter: Waiter) -> bool:
        """Return whether there is capacity for the first waiter of a queue. A read may use spare slots."""
        if self.has_room(need, waiter.size, waiter.is_overdue):
            return True
        if need is not Need.READ:
            return False
        shared = self.shared
        slots = self._spare_slots
        class_bytes = shared.backlog_bytes_max // SPARE_BACKLOG_DIVISOR
        if slots is not None and not slots.has_free(waiter.size_class, class_bytes):
            return False
        return self._has_memory(waiter.size, waiter.is_overdue) or shared.has_spare_memory(waiter)

    def take_spare_slots(self, waiter: Waiter) -> None:
        """Take the spare slots, if any, on which `can_resume` has relied for a read."""
        if self.has_room(Need.READ, waiter.size, waiter.is_overdue):
            return
        if self._spare_slots is None:
            self._spare_slots = SpareSlots()
        self._spare_slots.take(waiter.size_class, waiter.call)
        if not self._has_memory(waiter.size, waiter.is_overdue):
            self.shared.spare_slots.take(waiter.size_class, waiter.call)

    def free_spare_slots(self) -> None:
        """Free the spare slots of finished reads. Until then, the client and its calls form a cycle."""
        if self._spare_slots is not None:
            self._spare_slots.drop_finished()
            self.shared.spare_slots.drop_finished()

    def wait(self, call: Call, need: Need, size: int, resume: Callable[[], None]) -> None:
        """Call `resume` once there is capacity, unless the RPC has ended. An exception fails the RPC."""
        if need is Need.READ:
            self.wait_to_read(call, size, size, resume)
        else:
            is_by_size = need is Need.MESSAGE or need is Need.SORT
            self._add_waiter(need, Waiter(call, size, class_of(size) if is_by_size else 0, resume))

    def wait_to_read(self, call: Call, size: int, memory: int, resume: Callable[[], None]) -> None:
        """Like `wait`, for a read of about `size` bytes that needs `memory` bytes to begin."""
        if self._spare_slots is not None:  # a read waits again if it was larger than expected
            self._spare_slots.release(call)
            self.shared.spare_slots.release(call)
        # A smaller amount would be admitted like a small response, but a running read also holds its rows.
        self._add_waiter(Need.READ, Waiter(call, max(memory, SMALL_BYTES + 1), class_of(size), resume))
        self.shared.wake()  # its class may have capacity

    def _add_waiter(self, need: Need, waiter: Waiter) -> None:
        self.shared.queues.add(self, need, waiter)
        if need is Need.WRITE and waiter.size > NARROW_WINDOW_BYTES:
            self.add_receiving(waiter.size)

    def read_in_turn(
        self,
        call: Call,
        read: Callable[[Callable[[], None]], None],
        size: int = READ_BYTES,
        need: Need = Need.READ,
    ) -> None:
        """Run a read that produces its whole response at once. Wait for admission first if necessary.

        `read` must call the completion callback that it receives. Until then, `size` bytes stay reserved.
        Because `size` is only an estimate, at most `READ_BYTES` is charged to this client.
        """
        turn = _Turn(self, size, need)
        if self.admits(need, size):
            turn.run(read)
        else:
            self.wait(call, need, size, partial(turn.run, read))

    def add_step(self, work: Scheduler, step: Callable[[], None], size: int) -> None:
        """Run a step of a read of `size` bytes later, when its size class has its turn."""
        # `UNLIMITED` belongs to no member, and so has no scheduler.
        if self.shared is UNLIMITED or not self.shared.has_waiting_reads:
            work.add(step, self)
        else:
            self.shared.read_steps.add(step, self, size)

    def start_write(self, size: int) -> int:
        """Account for a new proposal of `size` bytes. Return its cost, to be passed to `end_write`."""
        shared = self.shared
        cost = size + WRITE_OVERHEAD_BYTES
        if self.write_bytes:
            cost += self.reply_bytes
        else:
            cost += shared.reply_bytes
            shared.writers += 1
        self.write_bytes += cost
        shared.write_bytes += cost
        return cost

    def end_write(self, cost: int) -> None:
        """Release the cost of a proposal that was applied or has failed. Call this before responding."""
        shared = self.shared
        assert cost <= self.write_bytes, f"a write of {cost} bytes has ended twice; {self.write_bytes} remain"
        self.write_bytes -= cost
        shared.write_bytes -= cost
        if not self.write_bytes:
            shared.writers -= 1
        self.reply_bytes >>= 1  # decay the estimates; `note_reply` raises them again
        shared.reply_bytes >>= 1
        if shared.queues.size:
            shared.wake()

    def note_reply(self, size: int) -> None:
        """Raise the estimated response size for future writes to at least `size`."""
        self.reply_bytes = max(self.reply_bytes, size)
        self.shared.reply_bytes = max(self.shared.reply_bytes, size)

    def remove_waiter(self, need: Need, waiter: Waiter) -> None:
        """Remove a waiter from its queue, and release the memory that its request holds."""
        self.shared.queues.remove(self, need, waiter)
        if need is Need.WRITE and waiter.size > NARROW_WINDOW_BYTES:
            self.add_receiving(-waiter.size)

    def drop_ended_calls(self) -> None:
        """Remove the waiters whose calls have ended, and free their spare slots."""
        for need, waiters in list(self.waiting.items()):
            for waiter in [waiter for waiter in waiters if waiter.call.closed]:
                self.remove_waiter(need, waiter)
        self.free_spare_slots()

    def add_receiving(self, size: int) -> None:
        """Add `size`, which may be negative, to this client's and the server's `receiving_bytes`."""
        self.receiving_bytes += size
        self.shared.receiving_bytes += size


class _Turn:
    """The memory and the `running_reads` slot that one `Client.read_in_turn` call holds."""

    def __init__(self, client: Client, size: int, need: Need) -> None:
        self._client = client
        self._size = size
        self._reads = 1 if need is Need.READ else 0
        self._is_running = False

    def run(self, read: Callable[[Callable[[], None]], None]) -> None:
        self._is_running = True
        self._count(1)
        try:
            read(self.end)
        except FAULTS:
            self.end()
            raise

    def end(self) -> None:
        if self._is_running:
            self._is_running = False
            self._count(-1)

    def _count(self, sign: int) -> None:
        client = self._client
        own = min(self._size, READ_BYTES)
        client.running_reads += sign * self._reads
        client.memory.used += sign * (self._size - own)
        client.reserve(sign * own)


class WaitQueues:
    """The waiting RPCs of all clients. It keeps its indexes, and each `Client.waiting`, consistent.

    Attributes:
        by_need: the RPCs by resource, size class and client. Classes and clients are in round-robin order,
            and RPCs in arrival order.
        clients: for each resource, the clients with waiting RPCs.
        size: the number of entries in `clients`, summed over all resources.
        waits: for each resource, how many times an RPC had to wait.
    """

    def __init__(self) -> None:
        self.by_need: dict[Need, dict[int, dict[Client, OrderedDict[Waiter, None]]]] = {
            need: {} for need in Need
        }
        self.clients: dict[Need, dict[Client, None]] = {need: {} for need in Need}
        self.size = 0
        self.waits = dict.fromkeys(Need, 0)

    def add(self, client: Client, need: Need, waiter: Waiter) -> None:
        """Append a waiter to its client's queue for its resource and size class."""
        if need not in client.waiting:
            client.waiting[need] = {}
            self.clients[need][client] = None
            self.size += 1
        client.waiting[need][waiter] = None
        queues = self.by_need[need].setdefault(waiter.size_class, {})
        if client not in queues:
            queues[client] = OrderedDict()
        queues[client][waiter] = None
        self.waits[need] += 1

    def remove(self, client: Client, need: Need, waiter: Waiter) -> None:
        """Remove a waiter, and move its client and its size class to the end of their round-robin orders."""
        classes = self.by_need[need]
        queues = classes.pop(waiter.size_class)
        queue = queues.pop(client)
        del queue[waiter]
        if queue:
            queues[client] = queue
        if queues:
            classes[waiter.size_class] = queues
        waiters = client.waiting[need]
        del waiters[waiter]
        if not waiters:
            del client.waiting[need], self.clients[need][client]
            self.size -= 1

    def mark_overdue(self) -> None:
        """Mark the first waiter of each queue as overdue."""
        for classes in self.by_need.values():
            for queues in classes.values():
                for queue in queues.values():
                    next(iter(queue)).is_overdue = True


class Backpressure:
    """The server-wide backpressure state. It resumes waiting RPCs round-robin across clients.

    Args:
        can_commit: returns whether writes can be committed. While they cannot, they are not queued here, so
            that queueing does not delay their timeouts.

    Attributes:
        guard: the member's guard, through which each call can report damage (`Call.fail_with`).
        memory: the memory used by all responses.
        request_bytes: the size of all unanswered requests.
        socket_bytes: the bytes in transport write buffers that the sockets have not accepted yet.
        writers: the number of clients with proposals that have not been applied yet.
        reply_bytes: the expected response size for a client's first in-flight write.
        sorter: the only read that may sort many keys under memory pressure.
        read_steps: schedules the later steps of reads.
        spare_slots: the reads that were admitted although memory is low.
        busiest_user: returns the user who has made most of the given calls, or "" if that is unknown.
        queues: the waiting RPCs.
        slowed: the throttled clients that are reported to the operator; set by `rpc.port.overload_report`.
        traffic: counts the RPCs while somebody runs `etcdpyctl top`, and is None otherwise.
    """

    def __init__(self, scheduler: Scheduler, can_commit: Callable[[], bool]) -> None:
        self.scheduler = scheduler
        self._can_commit = can_commit
        self.guard: Guard = Guard()
        self.memory = QueueMemory()
        self.response_bytes_max = 1 << 60
        self.request_bytes_max = 1 << 60
        self.short_bytes = 1 << 60
        self.backlog_bytes_max = BACKLOG_BYTES_MAX
        self.request_bytes = 0
        self.socket_bytes = 0
        self.write_bytes = 0
        self.writers = 0
        self.reply_bytes = 0
        self.sorter: object = None
        self.receiving_bytes = 0
        kinds = {work.name: work for work in scheduler.kinds}
        self._first_steps = kinds[CALLS]
        self._later_steps = kinds[LONG_CALLS]
        self.read_steps = ReadSteps(scheduler)
        self.spare_slots = SpareSlots()
        self.busiest_user: Callable[[Sequence[Call]], str] = _unknown_user
        self.queues = WaitQueues()
        self.slowed: list[SlowedClient] = []
        self.traffic: Traffic | None = None
        self._lines = list(self.queues.by_need.items())
        self._work = Work("waiting_calls", lambda: sum(map(self.waiting_calls, Need)))
        # The size of each large request being received, and the time when a tick first saw the request.
        self._receiving: dict[Call, int] = {}
        self._receiving_since: dict[Call, float] = {}
        self._promised_bytes = 0

    def set_limits(self, request_bytes_max: int, response_bytes_max: int) -> None:
        """Set the server-wide memory budgets for requests and for responses."""
        self.request_bytes_max = request_bytes_max
        self.response_bytes_max = response_bytes_max
        self.short_bytes = response_bytes_max // 4
        self.backlog_bytes_max = min(BACKLOG_BYTES_MAX, response_bytes_max // 16)

    @property
    def is_short(self) -> bool:
        """Whether the server is under memory pressure: responses use a quarter of their budget or more."""
        return self.memory.used >= self.short_bytes

    @property
    def has_waiting_reads(self) -> bool:
        """Whether a running read waits for CPU time. If none does, the next needs no queue by size."""
        return self._later_steps.size > 0

    @property
    def is_crowded(self) -> bool:
        """Whether many RPCs are waiting for CPU time."""
        return self._first_steps.size + self._later_steps.size >= CROWDED_STEPS

    def waiting_calls(self, need: Need) -> int:
        """Return the number of RPCs that are waiting for the given resource."""
        return sum(len(client.waiting[need]) for client in self.queues.clients[need])

    def has_spare_memory(self, waiter: Waiter) -> bool:
        """Return whether a read may exceed the memory thresholds, in a spare slot of its size class."""
        limit = self.response_bytes_max
        if self.memory.used + waiter.size > (limit if waiter.size <= READ_BYTES else limit // 4 * 3):
            return False
        return self.spare_slots.has_free(waiter.size_class, limit // SPARE_BUDGET_DIVISOR)

    def allows_write(self, own_bytes: int) -> bool:
        """Return whether a client with `own_bytes` of in-flight proposals may propose another write."""
        has_memory = (
            self.reply_bytes <= SMALL_BYTES
            or not self.write_bytes
            or self.memory.used + self.write_bytes < self.response_bytes_max // 2
        )
        return (has_memory and own_bytes * self.writers < WRITE_BYTES_MAX) or not self._can_commit()

    # Large requests.

    def start_receiving(self, call: Call, size: int) -> None:
        """Reserve memory for an admitted large request, until `stop_receiving` is called."""
        self._receiving[call] = size
        call.client.add_receiving(size)

    def stop_receiving(self, call: Call) -> None:
        """Release the memory that `start_receiving` reserved for this RPC, if any."""
        size = self._receiving.pop(call, 0)
        if size:
            self._receiving_since.pop(call, None)
            call.client.add_receiving(-size)
            self.wake()

    def overdue_requests(self, now: float) -> list[Call]:
        """Return the RPCs whose requests arrive too slowly while other clients wait. Call every second."""
        since = self._receiving_since
        overdue = [call for call in self._receiving if now >= since.setdefault(call, now) + STALL_S]
        if self.receiving_bytes < self.request_bytes_max // RECEIVING_DIVISOR // 2:
            return []
        waiting = self.queues.clients[Need.REQUEST]
        return [call for call in overdue if any(client is not call.client for client in waiting)]

    # Resuming waiting RPCs.

    def tick(self) -> None:
        """Drop waiters whose RPCs have ended, and mark each queue's head as overdue. Call every second."""
        for client in {client: None for clients in self.queues.clients.values() for client in clients}:
            client.drop_ended_calls()
            if client.waiting:
                # A proxy's connection has many users. It belongs to the one whose calls fill its queues.
                calls = [waiter.call for waiters in client.waiting.values() for waiter in waiters]
                client.user = self.busiest_user(calls) or client.user
        self.queues.mark_overdue()
        self.wake()

    def wake(self) -> None:
        """Schedule a check of the waiting RPCs, because capacity may have become available."""
        if self.queues.size and not self._work.size:
            self.scheduler.enqueue(self._work, self._resume_next)

    def _resume_next(self) -> None:
        """Resume one waiting RPC for each resource that has capacity. This is one scheduler step."""
        has_resumed = False
        try:
            for need, classes in self._lines:
                turn = self._find_turn(need, classes) if classes else None
                if turn is not None:
                    has_resumed = True
                    self._resume(need, turn[0], turn[1])
        finally:
            if has_resumed:
                self.wake()
            if not self._work.size:
                self._promised_bytes = 0

    def _find_turn(
        self, need: Need, classes: dict[int, dict[Client, OrderedDict[Waiter, None]]]
    ) -> tuple[Client, Waiter] | None:
        # A resumed watcher does not allocate its memory until a few steps later, so count those bytes now.
        # Otherwise one free megabyte would resume all watchers, and each would read the store for nothing.
        promised = self._promised_bytes if need is Need.MESSAGE else 0
        self.memory.used += promised
        found: tuple[Client, Waiter] | None = None
        for size_class, queues in classes.items():
            if found is None and not self._is_blocked(need, size_class):
                found = _first_resumable(need, queues)
        self.memory.used -= promised
        return found

    def _is_blocked(self, need: Need, size_class: int) -> bool:
        """Return whether memory is too low for a whole class, which saves a search of all its clients."""
        limit = self.response_bytes_max
        if self.memory.used < limit // 8 * 5:
            return False
        if need is Need.READ:
            return not self.spare_slots.has_free(size_class, limit // SPARE_BUDGET_DIVISOR)
        return need is Need.MESSAGE and size_class > 0

    def _resume(self, need: Need, client: Client, waiter: Waiter) -> None:
        client.remove_waiter(need, waiter)
        if waiter.call.closed:
            return
        if need is Need.READ:
            client.take_spare_slots(waiter)
        if need is Need.MESSAGE:
            self._promised_bytes += waiter.size
        try:
            waiter.resume()
        except FAULTS as fault:
            waiter.call.fail_with(fault)


def _first_resumable(
    need: Need, queues: dict[Client, OrderedDict[Waiter, None]]
) -> tuple[Client, Waiter] | None:
    for client, queue in queues.items():
        first = next(iter(queue))
        if first.call.closed or client.can_resume(need, first):
            return client, first
    return None


def _unknown_user(calls: Sequence[Call]) -> str:
    return ""


# Backpressure without limits, for calls that do not come from a transport.
UNLIMITED: Final = Backpressure(Scheduler(lambda step: None), lambda: False)
