"""Creates large stores for the storage benchmarks: writes a snapshot file and restores it for both servers.

Putting ten million keys would take half an hour, so `write_snapshot` writes the records directly into a
snapshot file. `etcdutl` and `etcdpyutl` restore it, so that both servers have the same records at the same
revisions. The keys are not written in their sort order, which gives the indexes the structure of a store with
random writes. `build_store` gives etcdpy the same store faster, without a snapshot.
"""

import subprocess
from pathlib import Path
from typing import TYPE_CHECKING

from etcdpy.proto.wire.key_values import encode_key_value
from etcdpy.proto.wire.protobuf import encode_varint
from etcdpy.state.mvcc.key_counts import SEGMENT_KEYS_MAX, count_row
from etcdpy.state.mvcc.key_index import encode_entry, sum_of_key
from etcdpy.state.mvcc.records import encode_revision
from etcdpy.storage import bolt
from etcdpy.storage.backend import ETCD_BUCKETS, NAMES, Backend, Bucket
from tests.support.programs import reference_program
from tests.support.server import Server

if TYPE_CHECKING:
    from collections.abc import Iterator, Mapping

    from tests.support.programs import Kind

PREFIX = "/bench/keys/"
# Only every second key number is used, so that benchmarks can create new keys between the existing ones.
STRIDE = 2
# A prime larger than any number of keys: its multiples modulo that number are a permutation of all keys.
STEP = 1_000_000_007
READY_SECONDS_MAX = 200.0
FLAGS = ("--quota-backend-bytes=68719476736",)
# The digits of a key's number, as in `loadgen`. Numbers from 100 million on have one more.
DIGITS = 8
PIECE_ROWS = 20_000


def key(number: int) -> bytes:
    """Return a key of twenty bytes, or twenty-one after the first fifty million."""
    return b"%s%0*d" % (PREFIX.encode(), DIGITS, number * STRIDE)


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
    if keys >= STEP:
        raise ValueError(f"{keys} keys are not less than {STEP}")
    buckets: dict[bytes, bolt.Source] = {NAMES[bucket]: tuple for bucket in ETCD_BUCKETS}
    buckets[NAMES[Bucket.KEY]] = lambda: records(keys, versions, value_bytes)
    buckets[NAMES[Bucket.META]] = lambda: [(b"consistent_index", bytes(7) + b"\x01")]
    with path.open("wb") as file:
        bolt.write_snapshot(file, buckets)


def restore_snapshot(kind: Kind, snapshot: Path, directory: Path) -> Server:
    """Restore a snapshot with the server's own tool and return the stopped server."""
    server = Server(kind, directory, FLAGS, ready_seconds_max=READY_SECONDS_MAX)
    peer = f"http://127.0.0.1:{server.peer_port}"
    run_restore(kind, snapshot, server.data_directory, "default", {"default": peer})
    return server


def run_restore(kind: Kind, snapshot: Path, directory: Path, name: str, peer_urls: Mapping[str, str]) -> None:
    """Restore a snapshot with the server's own tool, for one of the members in `peer_urls`."""
    cluster = ",".join(f"{member}={url}" for member, url in peer_urls.items())
    flags = [f"--data-dir={directory}", f"--name={name}", f"--initial-cluster={cluster}"]
    flags.append(f"--initial-advertise-peer-urls={peer_urls[name]}")
    flags.append("--bump-revision=0")  # both servers keep the history
    run_tool(own_tool(kind, "utl"), "snapshot", "restore", str(snapshot), *flags)


def own_tool(kind: Kind, suffix: str) -> str:
    """Return the path of a server's `ctl` or `utl`."""
    if kind.name in ("etcd", "etcd-again"):
        return reference_program(f"etcd{suffix}")
    return str(Path(kind.command[0]).parent / f"etcdpy{suffix}")


def run_tool(*command: str) -> None:
    done = subprocess.run(command, capture_output=True, text=True, check=False)
    if done.returncode:
        raise RuntimeError(f"{' '.join(command)}: {done.stdout}{done.stderr}")


def build_store(kind: Kind, directory: Path, keys: int, value_bytes: int) -> None:
    """Create the data of an etcdpy server with one version of each key."""
    directory.mkdir(parents=True)
    empty = directory / "empty.db"
    write_snapshot(empty, 0, 1, value_bytes)
    server = restore_snapshot(kind, empty, directory)
    empty.unlink()
    backend = Backend.open(database_of(server), sync=False)
    try:
        append_tables(backend, keys, value_bytes)
        backend.sync()
    finally:
        backend.abandon()


def database_of(server: Server) -> Path:
    return server.data_directory / "member" / "snap" / "db"


def append_tables(backend: Backend, keys: int, value_bytes: int, digits: int = DIGITS) -> None:
    """Write the first version of `records`, with index and counts. Nothing has to be sorted or looked up."""
    name = PREFIX.encode() + b"%%0%dd" % digits
    rest = b"\x20\x01*" + encode_varint(value_bytes) + b"v" * value_bytes  # the version and the value
    for first in range(0, keys, PIECE_ROWS):
        rows = []
        for number in range(first, min(first + PIECE_ROWS, keys)):
            one, revision = name % (number * STEP % keys * STRIDE), encode_varint(number + 2)
            data = b"\n%c%b\x10%b\x18%b%b" % (len(one), one, revision, revision, rest)
            rows.append((encode_revision(number + 2), data))
        backend.append(Bucket.KEY, rows)
    inverse, counts = pow(STEP, -1, keys), []
    for numbers in _neighbours(keys * STRIDE, digits):
        rows = []
        for number in numbers:
            created = number // STRIDE * inverse % keys + 2
            rows.append(
                (
                    name % number,
                    encode_entry(sum_of_key(name % number), encode_revision(created), created, 1, 0, 1),
                )
            )
        rows.sort()
        backend.append(Bucket.INDEX, rows)
        for first in range(0, len(rows), SEGMENT_KEYS_MAX // 2):
            segment = rows[first : first + SEGMENT_KEYS_MAX // 2]
            counts.append(count_row(segment[0][0] if counts else b"", len(segment)))
    backend.append(Bucket.COUNTS, counts)


def _neighbours(end: int, digits: int) -> Iterator[list[int]]:
    """Yield the numbers in keys up to `end`, in groups whose keys come before those of the next group."""
    short_end = 10**digits
    assert end <= 10 * short_end, f"{end} has more than {digits + 1} digits"
    for low in range(0, min(end, short_end), PIECE_ROWS * STRIDE):
        high = min(low + PIECE_ROWS * STRIDE, short_end)
        longer = range(max(10 * low, short_end), min(10 * high, end), STRIDE)
        yield [*range(low, min(high, end), STRIDE), *longer]
