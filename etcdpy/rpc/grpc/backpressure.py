"""Backpressure: under overload, calls wait for their turn instead of being refused.

All ways into a server (gRPC, the JSON gateway and its WebSockets) share one `Backpressure`, and each
connection has a `Client`. Before a service does something that takes much memory or delays others, it calls
`Client.admits`. If that returns False, it calls `Client.wait` and continues in the callback.

Memory is divided by *dynamic thresholds* (Choudhury and Hahne, 1998): what a client holds counts twice
against it. So a client alone gets half of what all together get, and the next one always finds some left.
In shares of the limit for responses:

    below 1/4   memory is not short: everything is admitted, and large responses are built in one pass
    below 1/2   large responses and events are admitted
    below 5/8   those that are overdue are admitted, so that smaller ones cannot starve them
    below 3/4   small ones are admitted, and so are writes and the next chunks of responses that have begun
    above 1     only responses that cannot wait get this far; see `Port.enforce_response_limit`

Waiting does not deadlock if a client reads its responses in its own order. A connection that could carry
data and has none to send gets a further response, which is read from the store in small chunks.
"""

from __future__ import annotations

from collections import deque
from enum import Enum
from functools import partial
from typing import TYPE_CHECKING, Final

from etcdpy.http2 import QueueMemory
from etcdpy.rpc.grpc.errors import FAULTS, Code, RpcError, to_rpc_error
from etcdpy.server.scheduler import Lane, Scheduler, Work

if TYPE_CHECKING:
    from collections.abc import Callable

    from etcdpy.http2 import Engine
    from etcdpy.proto.overload_pb2 import SlowedClient
    from etcdpy.rpc.grpc.call import Call

# A response up to this size never waits: the state of its stream is about as large.
TINY_BYTES: Final = 1024
SMALL_BYTES: Final = 32 * 1024
# The memory that a read asks for before its size is known.
READ_BYTES: Final = 1 << 20
# A connection with this much to send gains nothing from further reads: their responses would only overlap.
BACKLOG_BYTES_MAX: Final = 16 << 20
# Large reads of one connection that take steps at the same time.
RUNNING_READS_MAX: Final = 16
# Proposed writes of all clients, shared equally: 512 small ones. Another client's write waits for these.
WRITE_BYTES_MAX: Final = 2 << 20
WRITE_OVERHEAD_BYTES: Final = 4096
# The response of a write cannot wait, so its expected size counts as a part of the write. This is the guess
# for a new connection.
FIRST_REPLY_BYTES: Final = 128 * 1024
# Large requests of one connection that are being received or wait to be proposed.
RECEIVING_BYTES_MAX: Final = 8 << 20
# The stream window while there is a backlog of requests. A request up to this size arrives without being
# admitted, so it is not counted as receiving: a flood of them would keep everybody's larger requests out.
NARROW_WINDOW_BYTES: Final = 4096
# While others wait for the memory, a client has this long to read some of a response or to send a request.
STALL_S: Final = 15.0

REQUEST_TOO_SLOW: Final = RpcError(
    Code.RESOURCE_EXHAUSTED, "grpc: the request did not arrive in time while others wait for its memory"
)


class Need(Enum):
    """What a call waits for. The values are labels in metrics and log lines."""

    CHUNK = "chunk"  # memory for the next part of a response that has begun
    MESSAGE = "message"  # memory for one message, such as a value or events
    READ = "read"  # the turn of a large read
    SORT = "sort"  # the turn of a read that sorts many keys in memory
    WRITE = "write"  # the turn of a proposal
    REQUEST = "request"  # memory for receiving a large request


class Waiter:
    """A call that waits, and how it continues."""

    def __init__(self, call: Call, size: int, resume: Callable[[], None]) -> None:
        self.call = call
        self.size = size
        self.resume = resume
        self.is_overdue = False  # it was the first of its client at a tick


class Client(Lane):
    """What one connection uses of the server, and its waiting calls.

    Attributes:
        engine: holds the unread responses of an HTTP/2 connection.
        reserved_bytes: memory for responses that is not in the engine.
        running_reads: the number of large reads that have a step scheduled.
        write_bytes: the cost of the proposals that are not applied yet.
        reply_bytes: the expected size of the next write's response.
        receiving_bytes: large requests that are being received or wait to be proposed.
        waiting: the waiting calls in the order of their arrival.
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
        self.waiting: dict[Need, deque[Waiter]] = {}

    @property
    def held_bytes(self) -> int:
        """The size of this client's responses in memory, including those that it shares with others."""
        engine = self.engine
        return self.reserved_bytes + (0 if engine is None else engine.queued_bytes)

    @property
    def may_buffer(self) -> bool:
        """Whether a response may be read from the store faster than the client receives it."""
        return not self.shared.is_short and self.held_bytes < self.shared.backlog_bytes_max

    def reserve(self, size: int) -> None:
        """Count memory for a response that is not in the engine. A negative size releases it."""
        self.reserved_bytes += size
        self.memory.used += size
        if size < 0:
            self.shared.wake()

    def admits(self, need: Need, size: int = 0) -> bool:
        """Return whether a call may continue now. Reads, writes and requests do not pass waiting ones."""
        if need in self.waiting and need is not Need.MESSAGE and need is not Need.CHUNK:
            return False
        return self.has_room(need, size)

    def has_room(self, need: Need, size: int, is_overdue: bool = False) -> bool:
        """Return whether there is room for a call, regardless of the waiting ones."""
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
            own, free = self.receiving_bytes, shared.request_bytes_max // 4 - shared.write_bytes
            if not shared.receiving_bytes:
                return free > 0  # `--max-request-bytes` may be more than all of it
            return own < RECEIVING_BYTES_MAX and shared.receiving_bytes + own + size <= free
        if self.running_reads >= RUNNING_READS_MAX or not self._has_memory(size, is_overdue):
            return False
        if self.held_bytes < shared.backlog_bytes_max:
            return True
        return not self.running_reads and self.engine is not None and self.engine.is_starved

    def _has_memory(self, size: int, is_overdue: bool = False) -> bool:
        used, limit = self.memory.used, self.shared.response_bytes_max
        if used < self.shared.short_bytes:
            return True
        held = min(self.held_bytes, used)
        if size <= SMALL_BYTES:
            # A client that has read everything makes progress, even if its own long reads hold all memory.
            unread = self.reserved_bytes if self.engine is None else self.engine.queued_bytes
            return not unread or used + held < limit // 4 * 3
        if is_overdue and size < limit // 8:
            return used + held < limit // 8 * 5
        # Large responses leave room for smaller ones.
        return used + held + 2 * size <= limit // 2

    def wait(self, call: Call, need: Need, size: int, resume: Callable[[], None]) -> None:
        """Call `resume` when there is room, unless the call has ended by then. Its faults fail the call."""
        if need not in self.waiting:
            self.waiting[need] = deque()
            self.shared.waiting[need][self] = None
            self.shared.waiting_clients += 1
        self.waiting[need].append(Waiter(call, size, resume))
        self.shared.waits[need] += 1
        if need is Need.WRITE and size > NARROW_WINDOW_BYTES:
            self.add_receiving(size)

    def read_in_turn(
        self,
        call: Call,
        read: Callable[[Callable[[], None]], None],
        size: int = READ_BYTES,
        need: Need = Need.READ,
    ) -> None:
        """Run a read whose response comes whole, now or when it is its turn.

        `size` bytes are reserved until `read` calls the function that it is given, which it must do. They are
        a guess, so only `READ_BYTES` of them count against this client.
        """
        turn = _Turn(self, size, need)
        if self.admits(need, size):
            turn.run(read)
        else:
            self.wait(call, need, size, partial(turn.run, read))

    def start_write(self, size: int) -> int:
        """Count a proposal of this size. Return its cost, for `end_write`."""
        shared, cost = self.shared, size + WRITE_OVERHEAD_BYTES
        if self.write_bytes:
            cost += self.reply_bytes
        else:
            cost += shared.reply_bytes
            shared.writers += 1
        self.write_bytes += cost
        shared.write_bytes += cost
        return cost

    def end_write(self, cost: int) -> None:
        """Count a proposal as applied or failed, before its response is sent."""
        shared = self.shared
        self.write_bytes -= cost
        shared.write_bytes -= cost
        if not self.write_bytes:
            shared.writers -= 1
        self.reply_bytes >>= 1  # a large response raises them again
        shared.reply_bytes >>= 1
        if shared.waiting_clients:
            shared.wake()

    def note_reply(self, size: int) -> None:
        """Expect the responses of the next writes to be as large as this one."""
        self.reply_bytes = max(self.reply_bytes, size)
        self.shared.reply_bytes = max(self.shared.reply_bytes, size)

    def take_waiter(self, need: Need) -> Waiter:
        """Remove and return the first waiter. The client goes to the end of the line."""
        waiters, clients = self.waiting[need], self.shared.waiting[need]
        waiter = waiters.popleft()
        del clients[self]
        if waiters:
            clients[self] = None
        else:
            del self.waiting[need]
            self.shared.waiting_clients -= 1
        if need is Need.WRITE and waiter.size > NARROW_WINDOW_BYTES:
            self.add_receiving(-waiter.size)
        return waiter

    def drop_ended_calls(self) -> None:
        """Remove the waiters whose calls have ended."""
        for need, waiters in list(self.waiting.items()):
            if any(waiter.call.closed for waiter in waiters):
                for _ in range(len(waiters)):
                    if waiters[0].call.closed:
                        self.take_waiter(need)
                    else:
                        waiters.rotate(-1)

    def add_receiving(self, size: int) -> None:
        """Change `receiving_bytes`."""
        self.receiving_bytes += size
        self.shared.receiving_bytes += size


class _Turn:
    """The memory of one read of `Client.read_in_turn`, and its place among the running reads."""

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
        client, own = self._client, min(self._size, READ_BYTES)
        client.running_reads += sign * self._reads
        client.memory.used += sign * (self._size - own)
        client.reserve(sign * own)


class Backpressure:
    """What all clients of a server share. It resumes their waiting calls in turns.

    Args:
        can_commit: whether writes can be applied. Otherwise they do not wait here, so that each one times out
            as soon as it would alone.

    Attributes:
        memory: that of all responses.
        request_bytes: the size of all requests that are not answered yet.
        socket_bytes: data that connections have written and their sockets have not taken yet.
        writers: the number of clients with proposals that are not applied yet.
        reply_bytes: the expected size of the response to a client's only write.
        sorter: the one read that may sort many keys while memory is short.
        waiting: the clients with waiting calls, in the order of their turns.
        waiting_clients: their number, added up over all needs.
        waits: how many times a call had to wait.
        slowed: the clients that the operator is told about; `rpc.port.overload_report` sets them.
    """

    def __init__(self, scheduler: Scheduler, can_commit: Callable[[], bool]) -> None:
        self.scheduler = scheduler
        self._can_commit = can_commit
        self.memory = QueueMemory()
        self.response_bytes_max = self.request_bytes_max = self.short_bytes = 1 << 60
        self.backlog_bytes_max = BACKLOG_BYTES_MAX
        self.request_bytes = 0
        self.socket_bytes = 0
        self.write_bytes = 0
        self.writers = 0
        self.reply_bytes = 0
        self.sorter: object = None
        self.receiving_bytes = 0
        self.waiting: dict[Need, dict[Client, None]] = {need: {} for need in Need}
        self.waiting_clients = 0
        self.waits = dict.fromkeys(Need, 0)
        self.slowed: list[SlowedClient] = []
        self._lines = list(self.waiting.items())
        self._work = Work("waiting_calls", lambda: sum(map(self.waiting_calls, Need)))
        # The large requests that are being received: their sizes, and when a tick first saw each of them.
        self._receiving: dict[Call, int] = {}
        self._receiving_since: dict[Call, float] = {}
        self._promised_bytes = 0

    def set_limits(self, request_bytes_max: int, response_bytes_max: int) -> None:
        """Set the memory for the requests and for the responses of all clients."""
        self.request_bytes_max = request_bytes_max
        self.response_bytes_max = response_bytes_max
        self.short_bytes = response_bytes_max // 4
        self.backlog_bytes_max = min(BACKLOG_BYTES_MAX, response_bytes_max // 16)

    @property
    def is_short(self) -> bool:
        """Whether memory for responses is short."""
        return self.memory.used >= self.short_bytes

    def waiting_calls(self, need: Need) -> int:
        """Return the number of calls that wait for one thing."""
        return sum(len(client.waiting[need]) for client in self.waiting[need])

    def allows_write(self, own_bytes: int) -> bool:
        """Return whether a client with proposals of this cost is below its share, and the response fits."""
        has_memory = (
            self.reply_bytes <= SMALL_BYTES
            or not self.write_bytes
            or self.memory.used + self.write_bytes < self.response_bytes_max // 2
        )
        return (has_memory and own_bytes * self.writers < WRITE_BYTES_MAX) or not self._can_commit()

    # Large requests.

    def start_receiving(self, call: Call, size: int) -> None:
        """Reserve the memory for an admitted request, until `stop_receiving`."""
        self._receiving[call] = size
        call.client.add_receiving(size)

    def stop_receiving(self, call: Call) -> None:
        """Release that memory, if the call has any."""
        size = self._receiving.pop(call, 0)
        if size:
            self._receiving_since.pop(call, None)
            call.client.add_receiving(-size)
            self.wake()

    def overdue_requests(self, now: float) -> list[Call]:
        """Return the calls that hold scarce memory and do not send their request. Call it every second."""
        since = self._receiving_since
        overdue = [call for call in self._receiving if now >= since.setdefault(call, now) + STALL_S]
        return overdue if self.receiving_bytes >= self.request_bytes_max // 8 else []

    # Resuming.

    def tick(self) -> None:
        """Drop the waiters that have ended, and mark the first ones as overdue. Call it every second."""
        for client in {client: None for _, clients in self._lines for client in clients}:
            client.drop_ended_calls()
            for waiters in client.waiting.values():
                waiters[0].is_overdue = True
        self.wake()

    def wake(self) -> None:
        """Check the waiting calls soon, because there may be room."""
        if self.waiting_clients and not self._work.size:
            self.scheduler.enqueue(self._work, self._resume_next)

    def _resume_next(self) -> None:
        """Resume one call of each need that has room; a step of the scheduler."""
        has_resumed = False
        try:
            for need, clients in self._lines:
                client = self._find_turn(need, clients) if clients else None
                if client is not None:
                    has_resumed = True
                    self._resume(need, client.take_waiter(need))
        finally:
            if has_resumed:
                self.wake()
            if not self._work.size:
                self._promised_bytes = 0

    def _find_turn(self, need: Need, clients: dict[Client, None]) -> Client | None:
        # A watcher takes its memory some steps after it was resumed. Without the promised bytes, one free
        # megabyte would resume all watchers, and the store would be read for each of them in vain.
        promised = self._promised_bytes if need is Need.MESSAGE else 0
        self.memory.used += promised
        found: Client | None = None
        for client in clients:
            first = client.waiting[need][0]
            if first.call.closed or client.has_room(need, first.size, first.is_overdue):
                found = client
                break
        self.memory.used -= promised
        return found

    def _resume(self, need: Need, waiter: Waiter) -> None:
        if waiter.call.closed:
            return
        if need is Need.MESSAGE:
            self._promised_bytes += waiter.size
        try:
            waiter.resume()
        except FAULTS as fault:
            waiter.call.fail(to_rpc_error(fault))


# For calls that no transport has made.
UNLIMITED: Final = Backpressure(Scheduler(lambda step: None), lambda: False)
