"""A server process under attack, while another client keeps reading and writing.

The test fails if the server ends, if the other client gets an error or waits longer than `WAIT_SECONDS_MAX`,
or if resources of the attacker are not released afterwards.
"""

import asyncio
import os
import threading
from contextlib import asynccontextmanager, contextmanager
from pathlib import Path
from typing import TYPE_CHECKING

import grpc

from etcdpy.proto import rpc_pb2 as pb
from etcdpy.testing.ports import free_ports
from tests.api.rpc.listening import GrpcPeer, Peer
from tests.support.client import Client
from tests.support.programs import Kind
from tests.support.scrape import scrape
from tests.support.server import Server
from tests.support.waiting import eventually

if TYPE_CHECKING:
    from collections.abc import AsyncIterator, Callable, Iterator, Sequence


# Processor time that the server's event loop may use during one call of another client. Unlike the duration
# of the call, it does not grow when the machine is busy.
WAIT_SECONDS_MAX = 2.0
RECOVERY_SECONDS_MAX = 30.0
# Calls that the other client makes at least, because some attacks take effect only after they were sent.
BACKGROUND_CALLS_MIN = 100
READ_TRANSACTIONS = "etcd_mvcc_db_open_read_transactions"


def main_thread_seconds(pid: int) -> float:
    """Return the processor time that the main thread of a process has used."""
    fields = Path(f"/proc/{pid}/task/{pid}/stat").read_text().rpartition(")")[2].split()
    user, system = fields[11:13]
    return (int(user) + int(system)) / os.sysconf("SC_CLK_TCK")


class BackgroundClient(threading.Thread):
    """A client that continuously writes and reads one key, and records errors and the slowest call."""

    def __init__(self, server: Server, token: str = "") -> None:
        super().__init__(daemon=True)
        self._token = token
        self._endpoint = server.endpoint
        self._pid = server.pid
        self._ended = threading.Event()
        self._has_enough_calls = threading.Event()
        self.calls = 0
        self.slowest_s = 0.0
        self.errors: list[str] = []

    def run(self) -> None:
        with Client(self._endpoint, self._token) as client:
            while not self._ended.is_set():
                began = main_thread_seconds(self._pid)
                value = b"%d" % self.calls
                try:
                    client.put(b"background_client", value)
                    assert client.range(b"background_client").kvs[0].value == value
                except (grpc.RpcError, AssertionError) as error:
                    self.errors.append(str(error))
                    self._has_enough_calls.set()
                    return
                self.slowest_s = max(self.slowest_s, main_thread_seconds(self._pid) - began)
                self.calls += 1
                if self.calls >= BACKGROUND_CALLS_MIN:
                    self._has_enough_calls.set()

    def check(self) -> None:
        """Stop the client, and fail if it had an error or a slow call."""
        has_finished = self._has_enough_calls.wait(BACKGROUND_CALLS_MIN * WAIT_SECONDS_MAX)
        self._ended.set()
        self.join(RECOVERY_SECONDS_MAX)
        assert not self.errors, self.errors
        assert has_finished, f"another client completed only {self.calls} calls"
        assert self.slowest_s < WAIT_SECONDS_MAX, f"another client waited {self.slowest_s:.1f} s"


class AttackedServer:
    """The server under attack, with methods to fill it, to attack it, and to measure its resources."""

    def __init__(self, server: Server) -> None:
        self.server = server
        self.tls_port = 0

    def fill(self, keys: int, value_bytes: int) -> None:
        """Write `keys` keys below `k/`."""
        with Client(self.server.endpoint) as client:
            for start in range(0, keys, 100):
                txn = pb.TxnRequest()
                for number in range(start, min(start + 100, keys)):
                    put = txn.success.add().request_put
                    put.key, put.value = b"k/%08d" % number, b"v" * value_bytes
                client.call(txn)

    def compact(self) -> None:
        """Compact the store, so that the database does not grow from attack to attack."""
        with Client(self.server.endpoint) as client:
            revision = client.range(b"k/").header.revision
            client.call(pb.CompactionRequest(revision=revision, physical=True))

    @contextmanager
    def background_client(self) -> Iterator[None]:
        """Run another client during the block; fail if it was disturbed."""
        client = BackgroundClient(self.server)
        client.start()
        yield
        client.check()

    @asynccontextmanager
    async def attacker(self, window: int = 2**31 - 1) -> AsyncIterator[GrpcPeer]:
        """Connect an attacker that accepts at most `window` bytes of each response."""
        peer = await GrpcPeer.connect(f"http://{self.server.endpoint}")
        try:
            peer.send_preface(window)
            yield peer
        finally:
            peer.abort()

    @property
    def read_transactions(self) -> float:
        """Number of open read transactions of the database."""
        return scrape(self.server.endpoint).value(READ_TRANSACTIONS)

    @property
    def memory_bytes(self) -> int:
        """Memory of the server without mapped files, whose pages the system can reclaim."""
        status = Path(f"/proc/{self.server.pid}/status").read_text()
        return int(status.partition("RssAnon:")[2].split()[0]) * 1024

    @property
    def unlinked_files(self) -> int:
        """Number of deleted files that the server still has open."""
        directory = f"/proc/{self.server.pid}/fd"
        count = 0
        for name in os.listdir(directory):
            try:
                target = os.readlink(f"{directory}/{name}")
            except FileNotFoundError:
                continue
            count += target.startswith("/") and target.endswith(" (deleted)")
        return count


@contextmanager
def run_attacked_server(
    kind: Kind, directory: Path, flags: Sequence[str] = (), *, with_tls: bool = False
) -> Iterator[AttackedServer]:
    """Run a server that must still run after the attack, and must have released the attacker's resources."""
    server = Server(kind, directory, flags)
    under_attack = AttackedServer(server)
    if with_tls:
        (under_attack.tls_port,) = free_ports(1)
        urls = f"http://{server.endpoint},https://127.0.0.1:{under_attack.tls_port}"
        server.flags += (f"--listen-client-urls={urls}", "--auto-tls")
    with server:
        yield under_attack
        eventually(lambda: under_attack.read_transactions == 1)
        eventually(lambda: under_attack.unlinked_files == 0)
        server.restart()


def run(attack: Callable[[], object]) -> None:
    """Run an attack with a timeout, and close the connections that it leaves open."""

    async def run_with_timeout() -> None:
        try:
            async with asyncio.timeout(120):
                await attack()  # type: ignore[misc]
        finally:
            for peer in Peer.open:
                peer.abort()
            Peer.open.clear()

    asyncio.run(run_with_timeout())


def with_ulimit(kind: Kind, limits: str) -> Kind:
    """Return a kind of server that is started with these options of `ulimit`."""
    return Kind(kind.name, ("sh", "-c", f'ulimit {limits} && exec "$@"', "sh", *kind.command))


async def wait_for_responses(peer: GrpcPeer, calls: int) -> None:
    """Wait until this number of calls have received headers or an error."""
    while sum(bool(response.headers or response.is_ended) for response in peer.responses.values()) < calls:
        await peer.read_frame()
