"""Determines how much memory and address space this process may use."""

import mmap
import os
from collections.abc import Iterator, Sequence
from functools import cache
from pathlib import Path, PurePosixPath

from etcdpy.foundation.systems import c_function
from etcdpy.foundation.systems.limits import address_limit_bytes, data_limit_bytes, physical_bytes

_V1 = "cgroup"
_V2 = "cgroup2"
_USUAL_MOUNT = "/sys/fs/cgroup"
# `memory.high` counts as a limit because the kernel severely throttles a process that exceeds it.
_LIMIT_FILES = ("memory.max", "memory.high", "memory.limit_in_bytes")
# A field of `memory.stat` in cgroup v1. It includes the limits of parent cgroups that a container cannot see.
_INHERITED_LIMIT = "hierarchical_memory_limit "
_M_ARENA_MAX = -8  # a parameter of glibc's `mallopt`
_M_TRIM_THRESHOLD = -1
_M_MMAP_THRESHOLD = -3
# With this much memory or less, buffers of `_MAPPED_BYTES_MIN` or more get their own pages.
_TIGHT_BYTES = 256 << 20
_MAPPED_BYTES_MIN = 512 << 10
_SMALL_BYTES = 128 << 20
_FULL_BYTES = 1 << 30


def memory_bytes() -> int:
    """Return the memory available to this process.

    This is the minimum of the physical memory, the cgroup limits (container or systemd unit), `ulimit -d`,
    and a third of `ulimit -v`. The other two thirds are left for the database's memory maps.
    """
    limits = [physical_bytes(), *cgroup_limits(Path("/"))]
    if (data := data_limit_bytes()) is not None:
        limits.append(data)
    if (addresses := address_limit_bytes()) is not None:
        limits.append(addresses // 3)
    return min(limits)


_memory_at_start = cache(memory_bytes)


def scale_to_memory(small: int, full: int) -> int:
    """Return the size of a cache or a backlog for the memory that this process has started with.

    The size is `small` with 128 MiB or less, `full` with 1 GiB or more, and grows linearly in between.
    """
    memory = min(max(_memory_at_start(), _SMALL_BYTES), _FULL_BYTES)
    return small + (full - small) * (memory - _SMALL_BYTES) // (_FULL_BYTES - _SMALL_BYTES)


def address_used_bytes() -> int:
    """Return the address space that this process uses, or 0 on a system without `/proc`."""
    return _process_sizes()[0]


def own_bytes() -> int:
    """Return the resident memory of this process without mapped files, or 0 on a system without `/proc`."""
    _, resident, shared = _process_sizes()
    return resident - shared


def _process_sizes() -> list[int]:
    """Return this process's address space, resident memory and shared memory in bytes, or zeros."""
    lines = _read_lines(Path("/proc/self/statm")) or ["0 0 0"]
    return [int(pages) * mmap.PAGESIZE for pages in lines[0].split()[:3]]


def save_address_space() -> None:
    """Under `ulimit -v`, make all threads share one malloc arena, as glibc reserves 64 MiB per arena."""
    if address_limit_bytes() is not None and (mallopt := c_function("mallopt")):
        mallopt(_M_ARENA_MAX, 1)


def free_large_buffers_at_once() -> None:
    """In a small container, make glibc return each large buffer to the system when it is freed.

    Normally glibc moves such buffers into the heap of each thread, where they leave large holes. Mapping each
    of them costs page faults, so a process with more memory keeps that default.
    """
    if _memory_at_start() <= _TIGHT_BYTES and (mallopt := c_function("mallopt")):
        mallopt(_M_MMAP_THRESHOLD, _MAPPED_BYTES_MIN)
        mallopt(_M_TRIM_THRESHOLD, 2 * _MAPPED_BYTES_MIN)  # the ratio that glibc would choose


def cgroup_limits(root: Path) -> Iterator[int]:
    """Yield the memory limits of this process's cgroups and their ancestors.

    Args:
        root: the directory that contains `proc` and `sys`.
    """
    for lines in read_cgroup_files(root, "memory", (*_LIMIT_FILES, "memory.stat")):
        texts = (line.removeprefix(_INHERITED_LIMIT) for line in lines)
        yield from (int(text) for text in texts if text.isdigit())


def read_cgroup_files(root: Path, controller: str, names: Sequence[str]) -> Iterator[list[str]]:
    """Yield the lines of the named files for each of this process's cgroups and their ancestors.

    Missing files are skipped.
    """
    for directory in _group_directories(root, controller):
        yield [line for name in names for line in _read_lines(directory / name)]


def _group_directories(root: Path, controller: str) -> Iterator[Path]:
    for line in _read_lines(root / "proc/self/cgroup"):
        controllers, _, name = line.partition(":")[2].partition(":")
        group = PurePosixPath(name)
        if (controllers and controller not in controllers.split(",")) or ".." in group.parts:
            continue
        for top, mount_point in _mounts(root, _V1 if controllers else _V2, controller):
            if group.is_relative_to(top):
                below = group.relative_to(top)
                yield from (root / mount_point.lstrip("/") / cgroup for cgroup in (below, *below.parents))


def _mounts(root: Path, version: str, controller: str) -> Iterator[tuple[str, str]]:
    """Yield the root cgroup and mount point of each cgroup mount. A container mounts only its own cgroup."""
    yield "/", _USUAL_MOUNT if version == _V2 else f"{_USUAL_MOUNT}/{controller}"
    for line in _read_lines(root / "proc/self/mountinfo"):
        mount, _, file_system = line.partition(" - ")
        if file_system.startswith(version + " ") and (version == _V2 or controller in file_system):
            top, mount_point = mount.split(" ")[3:5]
            yield top, mount_point


def _read_lines(path: Path) -> list[str]:
    try:
        return os.fsdecode(path.read_bytes()).splitlines()
    except OSError:
        return []
