"""Measures the MVCC store without raft, log and network.

    python benchmarks/micro/mvcc_store.py [--keys 100000] [--json FILE]

The results are the CPU time of the thread for one operation, in microseconds unless stated otherwise, and the
best of several runs. "memory" means that the keys are in the open batch, "disk" that they are flushed and in
the page cache.
"""

import argparse
import json
import random
import tempfile
import time
from pathlib import Path
from typing import TYPE_CHECKING

from etcdpy.state.mvcc import Store
from etcdpy.storage.backend import Backend

if TYPE_CHECKING:
    from collections.abc import Callable

LIST_KEYS = 10_000


class Bench:
    """A store and the measured results."""

    def __init__(self, directory: Path, count: int) -> None:
        self.backend = Backend.open(directory / "db")
        self.store = Store(self.backend)
        self.keys = [b"/registry/pods/default/%08d" % number for number in range(count)]
        self.results: dict[str, float] = {}

    def add_result(self, name: str, seconds: float, per: int = 1, scale: float = 1e6) -> None:
        self.results[name] = round(seconds / per * scale, 3)
        print(f"{name:40} {self.results[name]:12.3f}")

    def put(self, keys: list[bytes], value: bytes) -> float:
        begun = time.thread_time()
        for key in keys:
            txn = self.store.begin()
            txn.put(key, value)
            txn.end()
        return time.thread_time() - begun

    def read(self, keys: list[bytes]) -> float:
        begun = time.thread_time()
        for key in keys:
            self.store.range(key)
        return time.thread_time() - begun

    def best(self, work: Callable[[], object], repeat: int = 7) -> float:
        times = []
        for _ in range(repeat):
            begun = time.thread_time()
            work()
            times.append(time.thread_time() - begun)
        return min(times)

    def flush(self) -> float:
        begun = time.thread_time()
        self.backend.flush_sync()
        return time.thread_time() - begun

    def puts_and_gets(self) -> None:
        count, value = len(self.keys), b"v" * 256
        step = 10_000
        new = flushed = 0.0
        for first in range(0, count, step):
            new += self.put(self.keys[first : first + step], value)
            flushed += self.flush()
        self.add_result("put, new key", new, count)
        self.add_result("flush, per put (other thread)", flushed, count)
        some = random.Random(1).sample(self.keys, min(step, count))
        self.add_result("get, disk", self.read(some), len(some))
        self.add_result("get, again", min(self.read(some) for _ in range(3)), len(some))
        self.add_result("put over a key on disk", self.put(some, value), len(some))
        self.add_result("put over a key in memory", min(self.put(some, value) for _ in range(3)), len(some))
        self.add_result("get, memory", self.read(some), len(some))
        self.flush()

    def lists(self) -> None:
        value = b"v" * 1024
        keys = [b"/big/%08d" % number for number in range(LIST_KEYS)]
        random.Random(2).shuffle(keys)
        self.put(keys, value)
        self.add_result("list 10,000 x 1 KiB, memory, ms", self.best(self.list), 1, 1e3)
        self.flush()
        self.store = Store(self.backend)
        self.add_result("list 10,000 x 1 KiB, disk, first, ms", self.best(self.list, 1), 1, 1e3)
        self.add_result("list 10,000 x 1 KiB, disk, again, ms", self.best(self.list), 1, 1e3)
        self.put(keys[:200], value)
        self.add_result("the same after 200 puts in it, ms", self.best(self.list), 1, 1e3)
        revision = self.store.revision
        self.put(keys[:200], value)
        at = lambda: self.store.range(b"/big/", b"/big0", revision=revision)  # noqa: E731
        self.add_result("the same 200 revisions ago, ms", self.best(at), 1, 1e3)
        everything = lambda: self.store.range(b"/", b"0", limit=500)  # noqa: E731
        self.add_result("list 500 of all keys, ms", self.best(everything, 3), 1, 1e3)

    def list(self) -> None:
        assert len(self.store.range(b"/big/", b"/big0").kvs) == LIST_KEYS

    def upkeep(self) -> None:
        records = self.store.revision
        begun = time.thread_time()
        self.store.hash_kv()
        self.add_result("hash_kv, per record", time.thread_time() - begun, records)
        self.store.compact(self.store.revision)
        begun = time.thread_time()
        longest = 0.0
        more = True
        while more:
            step = time.thread_time()
            more = self.store.compactor.step(1000)
            longest = max(longest, time.thread_time() - step)
            if self.backend.should_flush(time.monotonic()):
                self.flush()
        self.add_result("compaction, per record", time.thread_time() - begun, records)
        self.add_result("compaction, longest step of 1,000, ms", longest, 1, 1e3)
        self.backend.close()
        begun = time.thread_time()
        self.backend = Backend.open(self.backend.path)
        store = Store(self.backend)
        list(store.attached_leases())
        self.add_result("open, ms", time.thread_time() - begun, 1, 1e3)


def main() -> None:
    parser = argparse.ArgumentParser()
    parser.add_argument("--keys", type=int, default=100_000)
    parser.add_argument("--json", type=Path)
    arguments = parser.parse_args()
    with tempfile.TemporaryDirectory() as directory:
        bench = Bench(Path(directory), arguments.keys)
        bench.puts_and_gets()
        bench.lists()
        bench.upkeep()
        bench.backend.close()
    if arguments.json:
        arguments.json.write_text(json.dumps({"keys": arguments.keys, "figures": bench.results}, indent=2))


if __name__ == "__main__":
    main()
