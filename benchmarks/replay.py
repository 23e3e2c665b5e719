"""Measures the replay of a backup: entries per second, and memory for an archive ten times as large.

    python -m benchmarks.replay --directory D [--keys 100000] [--entries 200000] [--save replay]

The archive has a base with so many keys, and a log of puts and of Kubernetes' updates (a Txn with a compare)
to random keys, with a compaction after each 50,000 entries. Values have 100 bytes. The rate includes reading
and checking the segments, the compactions and the flushes, but not the base. Memory is the most that a whole
`etcdpyutl backup restore` takes, without pages of files, which the kernel can reclaim at any time. The exit
code is 1 if the rate is below 50,000.
"""

import argparse
import contextlib
import json
import os
import subprocess
import sys
import tempfile
import time
from functools import partial
from itertools import islice
from pathlib import Path
from random import Random
from typing import TYPE_CHECKING

from etcdpy.foundation.compilation import is_compiled
from etcdpy.operations.backup.applying import Replayer
from etcdpy.operations.backup.archive import Archive
from etcdpy.operations.backup.bases import opened_base
from etcdpy.operations.backup.catalog import Catalog
from etcdpy.operations.backup.format import BaseState, Mark, Timeline
from etcdpy.operations.backup.progress import no_progress
from etcdpy.operations.backup.replay import apply_segment
from etcdpy.operations.backup.store import open_store
from etcdpy.proto import rpc_pb2 as pb
from etcdpy.raft.messages import Entry, EntryType
from etcdpy.server.apply.requests import encode_request
from tests.support.backups import write_base

from .store_files import key, write_snapshot
from .tools import machine, memory_bytes, report

if TYPE_CHECKING:
    from collections.abc import Iterator

VALUE_BYTES = 100
SEGMENT_ENTRIES = 20_000
COMPACTION_ENTRIES = 50_000
RATE_MIN = 50_000
TIMELINE = Timeline(id="0" * 16, cluster_id=1, created_ns=0, reason="benchmark")


def log_entries(keys: int, count: int) -> Iterator[tuple[Entry, int]]:
    """Yield the entries after the base, each with the revision that it gives."""
    rng, revision = Random(1), keys + 1
    for index in range(2, count + 2):
        put = pb.PutRequest(key=key(rng.randrange(keys)), value=rng.randbytes(VALUE_BYTES))
        if index % COMPACTION_ENTRIES == 0:
            kind, data = "compaction", pb.CompactionRequest(revision=revision).SerializeToString()
        elif index % 2:
            kind, data = "put", put.SerializeToString()
        else:
            exists = pb.Compare(key=put.key, target=pb.Compare.MOD, result=pb.Compare.GREATER, mod_revision=0)
            update = pb.TxnRequest(compare=[exists], success=[pb.RequestOp(request_put=put)])
            kind, data = "txn", update.SerializeToString()
        revision += kind != "compaction"
        yield Entry(2, index, EntryType.NORMAL, encode_request(kind, data, index)), revision


def write_archive(directory: Path, keys: int, count: int, segment_entries: int = SEGMENT_ENTRIES) -> Archive:
    """Write a base and a log into the folder `archive`."""
    (directory / "archive").mkdir(parents=True, exist_ok=True)
    archive, snapshot = Archive(open_store((directory / "archive").as_uri())), directory / "snapshot"
    archive.create_timeline(TIMELINE)
    write_snapshot(snapshot, keys, 1, VALUE_BYTES)
    state = BaseState(index=1, term=1, revision=keys + 1, time_ns=0, release="", lease_ttl_min_s=2)
    with snapshot.open("rb") as file:
        write_base(archive, TIMELINE, state, iter(partial(file.read, 1 << 20), b""))
    snapshot.unlink()
    header, log = None, log_entries(keys, count)
    while part := list(islice(log, segment_entries)):
        last, revision = part[-1]
        header = archive.write_segment(
            TIMELINE.id,
            [entry for entry, _ in part],
            revision_before=state.revision if header is None else header.revision_after,
            marks=[Mark(last.index, revision, last.index)],
            previous=header,
            release="",
            lease_ttl_min_s=2,
        )
    return archive


def measure_replay(directory: Path, count: int) -> dict[str, float]:
    """Replay in another process, which prefers the installed build to the uncompiled one of this checkout."""
    program = (
        "import sys; sys.path.append(sys.argv[1]); from benchmarks.replay import print_replay_rates; "
        "print_replay_rates(sys.argv[2], int(sys.argv[3]))"
    )
    arguments = (str(Path(__file__).parent.parent), str(directory), str(count))
    return dict(json.loads(subprocess.check_output([sys.executable, "-P", "-c", program, *arguments])))


def print_replay_rates(name: str, count: int) -> None:
    """Print the entries per second of elapsed time and of processor time."""
    directory = Path(name)
    archive = Archive(open_store((directory / "archive").as_uri()))
    timeline = Catalog(archive).choose_timeline()
    with opened_base(archive, timeline.bases[0], directory, no_progress) as state:
        began, cpu_began = time.perf_counter(), time.process_time()
        replayer = Replayer(state)
        for header, entries in timeline.log.entries(1, count + 1):
            apply_segment(replayer, header, entries)
        replayer.finish()
        seconds, cpu_seconds = time.perf_counter() - began, time.process_time() - cpu_began
    rates = {"entries_per_s": round(count / seconds), "entries_per_cpu_s": round(count / cpu_seconds)}
    print(json.dumps(rates | {"is_compiled": is_compiled()}))


def disk_bytes(directory: Path) -> int:
    """Return the space of the files below a directory, while another process creates and removes them."""
    total = 0
    for folder, _, names in os.walk(directory):
        for name in names:
            with contextlib.suppress(FileNotFoundError):
                total += 512 * Path(folder, name).stat().st_blocks
    return total


def measure_restore(archive: Archive, directory: Path) -> dict[str, float]:
    """Return the duration of a restore, its most memory and disk, and the size of its database."""
    command = [sys.executable, "-m", "etcdpy.commands.utl.main", "backup", "restore", archive.store.url]
    directory.mkdir()
    began, most, most_disk = time.perf_counter(), 0, 0
    with subprocess.Popen(command, cwd=directory, stdout=subprocess.DEVNULL) as process:
        while process.poll() is None:
            most = max(most, memory_bytes(process.pid).get("own", 0))
            most_disk = max(most_disk, disk_bytes(directory))
            with contextlib.suppress(subprocess.TimeoutExpired):
                process.wait(0.02)
    if process.returncode:
        raise SystemExit("the restore has failed")
    return {
        "restore_s": round(time.perf_counter() - began, 1),
        "memory_mib": most >> 20,
        "disk_mib": most_disk >> 20,
        "file_mib": (directory / "default.etcd/member/snap/db").stat().st_size >> 20,
    }


def main() -> int:
    """Measure both sizes."""
    parser = argparse.ArgumentParser(description=__doc__, formatter_class=argparse.RawTextHelpFormatter)
    parser.add_argument("--directory", type=Path, required=True)
    parser.add_argument("--keys", type=int, default=100_000)
    parser.add_argument("--entries", type=int, default=200_000)
    parser.add_argument("--save")
    options = parser.parse_args()
    options.directory.mkdir(parents=True, exist_ok=True)
    sizes = []
    for factor in (1, 10):
        keys, count = factor * options.keys, factor * options.entries
        with tempfile.TemporaryDirectory(dir=options.directory.resolve()) as name:
            archive = write_archive(Path(name), keys, count)
            measured = measure_replay(Path(name), count)
            measured |= measure_restore(archive, Path(name) / "restore")
            sizes.append({"keys": keys, "entries": count} | measured)
    report({"machine": machine(), "sizes": sizes}, options.save)
    return 0 if all(size["entries_per_s"] >= RATE_MIN for size in sizes) else 1


if __name__ == "__main__":
    raise SystemExit(main())
