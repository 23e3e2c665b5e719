"""The path of a request through the server: which functions run, in which files.

`python -m tests.support.call_path put` prints the path of a Put, `range` that of a linearizable Range,
`watch` that of a Put whose event goes to one watcher, and `append` what a follower does for a Put that it
receives from its leader. The server runs in this process, from the sources.
"""

import asyncio
import os
import sys
import tempfile
from collections import Counter
from contextlib import asynccontextmanager
from pathlib import Path
from typing import TYPE_CHECKING, Any

import grpc

import etcdpy
from etcdpy import embed
from etcdpy.client import Client
from etcdpy.config.logs.logger import Logger
from etcdpy.config.settings import Config
from etcdpy.config.sources import load
from etcdpy.foundation.periodic import PeriodicActions
from etcdpy.proto import rpc_pb2 as pb
from etcdpy.server.loop.ticker import Ticker
from etcdpy.testing.cluster import Cluster
from tests.support.waiting import wait_until

if TYPE_CHECKING:
    from collections.abc import AsyncIterator, Callable
    from types import FrameType

PACKAGE = str(Path(etcdpy.__file__).parent) + os.sep
REPETITIONS = 9
RUN_CALLBACK = asyncio.Handle._run.__code__  # the event loop calls every callback with it
# The work of timers that a message can start too.
PERIODIC = (Ticker._run_due.__code__, PeriodicActions._run.__code__)
PUT = pb.PutRequest(key=b"k", value=b"v").SerializeToString()
RANGE = pb.RangeRequest(key=b"k").SerializeToString()


class CallPath:
    """Records the calls of functions of `etcdpy` in this thread, except those of timers.

    Attributes:
        calls: file and name of each function that was called, in this order.
    """

    def __init__(self) -> None:
        self.calls: list[tuple[str, str]] = []
        self._ignored_depth = 0

    def __enter__(self) -> CallPath:
        sys.setprofile(self._record)
        return self

    def __exit__(self, *_: object) -> None:
        sys.setprofile(None)

    @property
    def files(self) -> list[str]:
        return list(dict.fromkeys(file for file, _ in self.calls))

    def _record(self, frame: FrameType, event: str, _: Any) -> None:
        code = frame.f_code
        if event == "call":
            is_timer = code is RUN_CALLBACK and isinstance(frame.f_locals["self"], asyncio.TimerHandle)
            if self._ignored_depth or is_timer or code in PERIODIC:
                self._ignored_depth += 1
            elif code.co_filename.startswith(PACKAGE):
                self.calls.append((code.co_filename.removeprefix(PACKAGE), code.co_qualname))
        elif event == "return" and self._ignored_depth:
            self._ignored_depth -= 1


def shortest(paths: list[CallPath]) -> CallPath:
    """Return the path during which nothing else happened, such as a heartbeat or a flush."""
    return min(paths, key=lambda path: len(path.calls))


async def of_put() -> CallPath:
    """Return the path of a Put on a single member."""
    return await _of_call("/etcdserverpb.KV/Put", PUT)


async def of_range() -> CallPath:
    """Return the path of a linearizable Range of one key on a single member."""
    return await _of_call("/etcdserverpb.KV/Range", RANGE)


async def of_watch() -> CallPath:
    """Return the path of a Put on a single member until its event has reached one watcher."""
    loop = asyncio.get_running_loop()
    async with _quiet_member() as server:
        with Client(server.client_urls) as client:
            watch = await loop.run_in_executor(None, client.watch, "k")
            paths = []
            for _ in range(REPETITIONS):
                with CallPath() as path:
                    await loop.run_in_executor(None, lambda: (client.put("k", "v"), next(watch)))
                paths.append(path)
            await loop.run_in_executor(None, watch.close)
    return shortest(paths)


async def of_append() -> CallPath:
    """Return the path of a Put on a follower: from the leader's message until the entry is applied."""
    async with _follower() as (server, put):
        store = server.member.state.store
        paths = []
        loop = asyncio.get_running_loop()
        for _ in range(REPETITIONS):
            earlier = await loop.run_in_executor(None, put)
            # The leader needs only the other follower for its quorum.
            await wait_until(lambda earlier=earlier: store.revision >= earlier)
            target = earlier + 1
            path = CallPath()
            put()  # blocks this member, so that it receives the entry and its commit in one turn
            while store.revision < target:
                with path:
                    await asyncio.sleep(0)
            paths.append(path)
        return shortest(paths)


async def _of_call(method: str, request: bytes) -> CallPath:
    loop = asyncio.get_running_loop()
    async with _quiet_member() as server:
        with grpc.insecure_channel(server.client_urls[0].removeprefix("http://")) as channel:
            send = channel.unary_unary(method)
            for _ in range(100):  # fill the caches
                await loop.run_in_executor(None, send, request)
            paths = []
            for _ in range(REPETITIONS):
                with CallPath() as path:
                    await loop.run_in_executor(None, send, request)
                paths.append(path)
    return shortest(paths)


@asynccontextmanager
async def _quiet_member() -> AsyncIterator[embed.Server]:
    """Run a single member whose heartbeat timer does not fire during the test."""
    with tempfile.TemporaryDirectory() as directory:
        config = Config.for_test(Path(directory))
        config.heartbeat_interval_ms, config.election_timeout_ms = 60_000, 600_000
        # With syncs, a busy machine would write the log in another thread.
        config.unsafe_no_fsync = True
        async with embed.member(config) as server:
            yield server


@asynccontextmanager
async def _follower() -> AsyncIterator[tuple[embed.Server, Callable[[], int]]]:
    """Run a follower in this process, and yield it with a function that puts a key at the leader."""
    loop = asyncio.get_running_loop()
    with tempfile.TemporaryDirectory() as directory:
        cluster = Cluster(Path(directory))
        *others, here = cluster.members
        flags = [
            f"--name={here.name}",
            f"--data-dir={here.directory / here.name}",
            "--unsafe-no-fsync",  # see _quiet_member
            "--backend-batch-interval=1h",  # the database is written at the end
            f"--listen-client-urls={here.url}",
            f"--advertise-client-urls={here.url}",
            f"--listen-peer-urls={here.peer_url}",
            f"--initial-advertise-peer-urls={here.peer_url}",
            "--initial-cluster=" + ",".join(f"{member.name}={member.peer_url}" for member in cluster.members),
        ]
        try:
            for member in others:
                cluster.launch(member)
            for member in others:
                await loop.run_in_executor(None, cluster.wait_ready, member)
            server = await embed.start(load(flags, {}, []), Logger.silent())
            try:
                leader = await loop.run_in_executor(None, cluster.leader)
                with grpc.insecure_channel(leader.endpoint) as channel:
                    send = channel.unary_unary("/etcdserverpb.KV/Put")
                    for _ in range(100):
                        await loop.run_in_executor(None, send, PUT)
                    yield server, lambda: pb.PutResponse.FromString(send(PUT)).header.revision
            finally:
                await server.stop()
        finally:
            cluster.stop()


PATHS = {"put": of_put, "range": of_range, "watch": of_watch, "append": of_append}


def main() -> None:
    path = asyncio.run(PATHS[sys.argv[1]]())
    counts = Counter(path.calls)
    lines = [
        f"{file:40} {name}{f'  x{times}' if times > 1 else ''}" for (file, name), times in counts.items()
    ]
    lines.append(f"{len(path.calls)} calls of {len(counts)} functions in {len(path.files)} files")
    sys.stdout.write("\n".join(lines) + "\n")


if __name__ == "__main__":
    main()
