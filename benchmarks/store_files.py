"""Creates large stores for the storage benchmarks: writes a snapshot file and restores it for both servers.

Putting ten million keys would take half an hour, so `write_snapshot` writes the records directly into a
snapshot file. `etcdutl` and `etcdpyutl` restore it, so that both servers have the same records at the same
revisions. The keys are not written in their sort order, which gives the indexes the structure of a store with
random writes.
"""

from __future__ import annotations

import subprocess
import sys
from pathlib import Path
from typing import TYPE_CHECKING

from etcdpy import bolt
from etcdpy.backend import ETCD_BUCKETS, NAMES, Bucket
from etcdpy.mvcc.records import encode_key_value, encode_revision
from tests.support.programs import reference_program
from tests.support.server import Server

if TYPE_CHECKING:
    from collections.abc import Iterator

    from tests.support.programs import Kind

PREFIX = "/bench/keys/"
# Only every second key number is used, so that benchmarks can create new keys between the existing ones.
STRIDE = 2
# A prime larger than any number of keys: its multiples modulo that number are a permutation of all keys.
STEP = 1_000_000_007
READY_SECONDS_MAX = 200.0


def key(number: int) -> bytes:
    """Return a key of twenty bytes."""
    return b"%s%08d" % (PREFIX.encode(), number * STRIDE)


def records(keys: int, versions: int, value_bytes: int) -> Iterator[tuple[bytes, bytes]]:
    """Yield the rows of the bucket `key` after each key has been put `versions` times."""
    value = b"v" * value_bytes
    for version in range(1, versions + 1):
        for number in range(keys):
            created = number + 2
            revision = (version - 1) * keys + created
            name = key(number * STEP % keys)
            yield encode_revision(revision), encode_key_value(name, created, revision, version, value, 0)


def write_snapshot(path: Path, keys: int, versions: int, value_bytes: int) -> None:
    """Write a snapshot file that contains only keys."""
    if keys % STEP == 0:
        raise ValueError(f"{keys} keys are a multiple of {STEP}")
    buckets: dict[bytes, bolt.Source] = {NAMES[bucket]: tuple for bucket in ETCD_BUCKETS}
    buckets[NAMES[Bucket.KEY]] = lambda: records(keys, versions, value_bytes)
    buckets[NAMES[Bucket.META]] = lambda: [(b"consistent_index", bytes(7) + b"\x01")]
    with path.open("wb") as file:
        bolt.write_snapshot(file, buckets)


def restore_snapshot(kind: Kind, snapshot: Path, directory: Path) -> Server:
    """Restore a snapshot with the server's own tool and return the stopped server."""
    server = Server(kind, directory, FLAGS, ready_seconds_max=READY_SECONDS_MAX)
    peer = f"http://127.0.0.1:{server.peer_port}"
    tool = (
        [reference_program("etcdutl")]
        if kind.name == "etcd"
        else [str(Path(sys.executable).parent / "etcdpyutl")]
    )
    command = [*tool, "snapshot", "restore", str(snapshot), f"--data-dir={server.data_directory}"]
    command += [f"--initial-cluster=default={peer}", f"--initial-advertise-peer-urls={peer}"]
    done = subprocess.run(command, capture_output=True, text=True, check=False)
    if done.returncode:
        raise RuntimeError(f"{' '.join(command)}: {done.stdout}{done.stderr}")
    return server


FLAGS = ("--quota-backend-bytes=17179869184",)
