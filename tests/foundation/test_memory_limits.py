"""Limits of memory and address space: control groups and `ulimit -v`."""

import mmap
import platform
import resource
import subprocess
import sys

import pytest

from etcdpy.foundation import memory
from etcdpy.storage.backend import Backend, BackendError, Bucket, address_space
from etcdpy.storage.wal.log import HELD_SEGMENTS_MAX, SEGMENT_BYTES

MIB = 1 << 20
LIMIT = str(512 * MIB)
NO_V1_LIMIT = "9223372036854771712"
LAYOUTS = {
    "v2": ("0::/", "", {"memory.max": LIMIT}),
    "v2, parent": ("0::/a/b", "", {"a/memory.max": LIMIT, "a/b/memory.max": "max"}),
    "v2, throttled": ("0::/a", "", {"a/memory.max": "max", "a/memory.high": LIMIT}),
    "v1": ("4:memory:/\n0::/", "", {"memory/memory.limit_in_bytes": LIMIT}),
    "v1, parent": (
        "5:cpu:/c\n4:memory:/a/b:c",
        "",
        {
            "memory/a/memory.limit_in_bytes": LIMIT,
            "memory/a/b:c/memory.limit_in_bytes": NO_V1_LIMIT,
            "memory/c/memory.limit_in_bytes": "1",
        },
    ),
    "v1, container": ("4:memory:/docker/1", "", {"memory/memory.limit_in_bytes": LIMIT}),
    "v1, hidden parent": (
        "4:memory:/pod/1",
        "",
        {"memory/memory.stat": f"cache 1\nhierarchical_memory_limit {LIMIT}"},
    ),
    "v1, other mount": (
        "4:cpu,memory:/docker/1/a",
        "30 20 0:25 /docker/1 /sys/fs/cgroup/both rw shared:9 - cgroup cgroup rw,cpu,memory",
        {"both/a/memory.limit_in_bytes": LIMIT},
    ),
}


@pytest.mark.parametrize("layout", LAYOUTS)
def test_the_limit_of_a_control_group_is_found(tmp_path, layout):
    groups, mounts, limits = LAYOUTS[layout]
    files = {f"sys/fs/cgroup/{name}": text for name, text in limits.items()}
    for name, text in {**files, "proc/self/cgroup": groups, "proc/self/mountinfo": mounts}.items():
        (tmp_path / name).parent.mkdir(parents=True, exist_ok=True)
        (tmp_path / name).write_text(text + "\n")
    assert min(memory.cgroup_limits(tmp_path)) == 512 * MIB


def test_a_system_without_control_groups_has_no_limit(tmp_path):
    assert list(memory.cgroup_limits(tmp_path)) == []


PRINT_SIZES = """
import resource, sys
resource.setrlimit(resource.RLIMIT_DATA, (int(sys.argv[1]), int(sys.argv[1])))
from etcdpy.server.tasks.raft_snapshots import LOG_BYTES_MAX, LOG_BYTES_MAX_FOR_FOLLOWERS
from etcdpy.state.mvcc import range_cache, values
print(values.CACHE_BYTES, range_cache.CACHE_BYTES_MAX, LOG_BYTES_MAX, LOG_BYTES_MAX_FOR_FOLLOWERS)
"""


@pytest.mark.release
@pytest.mark.skipif(
    sys.platform != "linux" or memory.memory_bytes() < 1536 * MIB,
    reason="needs Linux, and enough memory to set `ulimit -d` to 1.5 GiB",
)
@pytest.mark.parametrize(
    ("limit_mib", "sizes_mib"), [(120, [4, 2, 4, 4]), (576, [34, 17, 34, 130]), (1536, [64, 32, 64, 256])]
)
def test_caches_and_the_log_follow_the_memory_limit(limit_mib, sizes_mib):
    output = subprocess.check_output([sys.executable, "-c", PRINT_SIZES, str(limit_mib * MIB)])
    assert [int(size) / MIB for size in output.split()] == sizes_mib


@pytest.fixture
def limit_addresses(monkeypatch):
    """Return a function that pretends a limit, and how much of it is in use."""
    real = resource.getrlimit

    def limit(limit_mib, used_mib):
        limits = (limit_mib * MIB, limit_mib * MIB)
        monkeypatch.setattr(
            resource, "getrlimit", lambda kind: limits if kind == resource.RLIMIT_AS else real(kind)
        )
        statm = [str(used_mib * MIB // mmap.PAGESIZE)]
        monkeypatch.setattr(memory, "_read_lines", lambda _: statm)

    return limit


@pytest.mark.parametrize("limit_mib", [1024, 2048, 4200, 4400, 8192, 66_000])
def test_two_maps_leave_room_for_the_process(tmp_path, limit_addresses, limit_mib):
    limit_addresses(limit_mib, 200)
    size_mib = address_space.fit_map(tmp_path / "db", 1 << 40) // MIB
    assert size_mib >= limit_mib // 8
    assert limit_mib - 2 * size_mib >= 384 + size_mib


def test_a_file_that_is_larger_than_its_share_can_still_grow(tmp_path, limit_addresses):
    with (tmp_path / "db").open("wb") as file:
        file.truncate(1000 * MIB)
    limit_addresses(2048, 200)
    assert address_space.fit_map(tmp_path / "db", 1 << 40) > 1500 * MIB


def test_too_little_address_space_is_named_and_fails_only_the_defragmentation(tmp_path, limit_addresses):
    backend = Backend.open(tmp_path / "db")
    limit_addresses(300, 200)
    with pytest.raises(BackendError, match=r"300 MiB.*ulimit -v"):
        Backend.open(tmp_path / "other")
    errors = []
    backend.defragment(errors.append)
    assert "ulimit -v" in str(errors[0])
    backend.put(Bucket.KEY, b"a", b"1")
    backend.flush_sync()
    backend.close()


def test_a_full_map_names_the_limit(tmp_path, limit_addresses):
    limit_addresses(4096, 200)
    backend = Backend.open(tmp_path / "db", map_bytes=1 << 18)
    backend.put(Bucket.KEY, b"big", bytes(1 << 19))
    with pytest.raises(BackendError, match=r"ulimit -v.*Raise that limit"):
        backend.flush_sync()
    backend.close()


THREADS = """
import resource, threading
from etcdpy.foundation import memory
resource.setrlimit(resource.RLIMIT_AS, (4 << 30, 4 << 30))
memory.save_address_space()
threading.stack_size(1 << 20)
before = memory.address_used_bytes()
thread = threading.Thread(target=bytearray, args=(10_000,))
thread.start()
thread.join()
print(memory.address_used_bytes() - before)
"""


@pytest.mark.skipif(sys.platform != "linux", reason="only Linux enforces the limit")
def test_under_a_limit_a_thread_reserves_only_its_stack():
    assert int(subprocess.check_output([sys.executable, "-c", THREADS])) < 16 * MIB


OPERATIONS = """
import sys
from etcdpy.foundation import memory
memory._memory_at_start = lambda: int(sys.argv[1])
from etcdpy.operations.audit.recorder import ADMIN_CHANGE_QUEUE_BYTES_MAX
from etcdpy.operations.backup.archiver.environment import ArchiverLimits
limits = ArchiverLimits()
assert limits.unmarked_bytes_max == 32 << 20
print(limits.segment_bytes, limits.memory_bytes_max, ADMIN_CHANGE_QUEUE_BYTES_MAX, limits.notes_max)
"""


@pytest.mark.release
@pytest.mark.patches
@pytest.mark.parametrize(("memory_mib", "sizes_mib"), [(128, [1, 4, 4]), (1024, [4, 32, 8])])
def test_the_backup_and_the_audit_log_follow_the_memory(memory_mib, sizes_mib):
    output = subprocess.check_output([sys.executable, "-c", OPERATIONS, str(memory_mib * MIB)])
    *sizes, notes_max = map(int, output.split())
    assert sizes == [size * MIB for size in sizes_mib]
    # A mark is noted after half a segment. Those of all retained files must fit, beside the marks of time.
    assert notes_max * sizes[0] // 2 >= 4 * HELD_SEGMENTS_MAX * SEGMENT_BYTES


LARGE_BUFFERS = """
import sys
from etcdpy.foundation import memory
memory._memory_at_start = lambda: int(sys.argv[1])
from etcdpy.api.rpc.grpc.backpressure import RECEIVING_DIVISOR
memory.free_large_buffers_at_once()
bytearray(8 << 20)  # freeing it raises glibc's own threshold
before = memory.own_bytes()
buffers = [bytearray(b"v") * 1_000_000 for _ in range(40)]
del buffers[:-1]
print(memory.own_bytes() - before, RECEIVING_DIVISOR)
"""


@pytest.mark.release
@pytest.mark.patches
@pytest.mark.skipif(sys.platform != "linux" or platform.libc_ver()[0] != "glibc", reason="needs glibc")
@pytest.mark.parametrize(("memory_mib", "is_small"), [(128, True), (1024, False)])
def test_only_a_small_container_is_sparing_with_large_requests(memory_mib, is_small):
    output = subprocess.check_output([sys.executable, "-c", LARGE_BUFFERS, str(memory_mib * MIB)])
    kept_bytes, divisor = map(int, output.split())
    assert (kept_bytes < 8 * MIB) == is_small
    assert divisor == (8 if is_small else 4)
