"""Shared by all benchmarks: runs the load generator, measures server processes and saves results.

`loadgen` is our own program with etcd's Go client. It is built in the temporary directory when its source has
changed.
"""

import hashlib
import json
import os
import platform
import re
import shutil
import subprocess
import sys
import tempfile
import time
from contextlib import contextmanager, suppress
from dataclasses import dataclass
from datetime import UTC, datetime
from pathlib import Path
from typing import TYPE_CHECKING, Any, NamedTuple

if TYPE_CHECKING:
    from collections.abc import Iterable, Iterator

    from google.protobuf.message import Message

RUN_SECONDS_MAX = 600
# The names of the kernel's work queue threads, and of ext4's journal threads.
KERNEL_WORKERS = ("kworker/", "jbd2/")

# The latest CPU time of each kernel worker. An idle worker ends after five minutes, and its time must stay.
_worker_seconds: dict[int, float] = {}


class ToolMissing(Exception):
    """A required program is not installed."""


@dataclass(frozen=True)
class Load:
    """The result of `loadgen`.

    `operations` is the number of calls, or of events in a watch fan-out.
    """

    operations: int
    rate: float
    p50_ms: float
    p99_ms: float
    p999_ms: float
    failed: int
    client_cpu_s: float
    server_cpu_start_s: float
    """The value of `servers_cpu_seconds` before the first call, if the servers' process IDs were given."""
    main_cpu_start_s: float
    """The same for `main_thread_seconds`."""


def build_loadgen() -> Path:
    """Return the path of `loadgen`. Build it if necessary."""
    module = Path(__file__).parent / "loadgen"
    sources = (*sorted(module.glob("*.go")), module / "go.mod")
    digest = hashlib.sha256(b"".join(source.read_bytes() for source in sources)).hexdigest()[:16]
    binary = Path(tempfile.gettempdir()) / f"etcdpy-loadgen-{digest}"
    if binary.exists():
        return binary
    if shutil.which("go") is None:
        raise ToolMissing(
            "the load generator is built with Go, which is not installed: https://go.dev/doc/install"
        )
    fresh = binary.with_suffix(f".{os.getpid()}")
    subprocess.run(["go", "build", "-o", str(fresh), "."], cwd=module, check=True)
    fresh.rename(binary)
    return binary


def run_loadgen(endpoint: str, operation: str, **settings: float | str) -> Load:
    """Run `loadgen` with `settings` as flags. It uses TLS if the endpoint begins with `https://`.

    Raises:
        RuntimeError: the program or a call has failed.
    """
    load = try_loadgen(endpoint, operation, **settings)
    if load.failed:
        raise RuntimeError(f"{load.failed} of {load.operations} calls failed")
    return load


def try_loadgen(endpoint: str, operation: str, **settings: float | str) -> Load:
    """Run `loadgen` like `run_loadgen`, but accept failed calls."""
    result = loadgen_result(endpoint, operation, **settings)
    return Load(
        result["count"],
        result["rate"],
        result["p50_ms"],
        result["p99_ms"],
        result["p999_ms"],
        result["failed"],
        result["client_cpu_s"],
        result["server_cpu_start_s"],
        result["main_cpu_start_s"],
    )


def loadgen_result(endpoint: str, operation: str, **settings: float | str) -> dict[str, Any]:
    """Run `loadgen` like `try_loadgen`, and return all of its result."""
    if "servers" in settings:
        settings["workers"] = ",".join(map(str, _read_kernel_workers()))
    command = _loadgen_command(endpoint, operation, settings)
    timeout = RUN_SECONDS_MAX + float(settings.get("seconds", 0))
    done = subprocess.run(command, capture_output=True, text=True, timeout=timeout, check=False)
    if done.returncode not in (0, 1) or not done.stdout:
        raise RuntimeError(f"{' '.join(command)}: {done.stdout}{done.stderr[-2000:]}")
    result = dict(json.loads(done.stdout))
    if workers := result.pop("workers_cpu_start_s", None):
        at_start = _worker_seconds | {int(pid): seconds for pid, seconds in workers.items()}
        result["server_cpu_start_s"] += sum(at_start.values())
    return result


class Sample(NamedTuple):
    """Something that has happened to a client of `loadgen/sessions.go`."""

    kind: str
    began_ns: int
    took_ms: float


@contextmanager
def loadgen_samples(endpoint: str, operation: str, **settings: float | str) -> Iterator[list[Sample]]:
    """Run clients of `loadgen/sessions.go` during the block. The yielded list is filled at its end."""
    command = _loadgen_command(endpoint, operation, settings)
    samples: list[Sample] = []
    with subprocess.Popen(command, stdin=subprocess.PIPE, stdout=subprocess.PIPE, text=True) as process:
        process.stdout.readline()
        yield samples
        process.stdin.close()
        samples += [Sample(*json.loads(line)) for line in process.stdout]
    if process.returncode:
        raise RuntimeError(f"{' '.join(command)} has failed")


def _loadgen_command(endpoint: str, operation: str, settings: dict[str, float | str]) -> list[str]:
    flags = [f"-{name}={value}" for name, value in settings.items()]
    return [str(build_loadgen()), f"-endpoint={endpoint}", f"-op={operation}", *flags]


def grpc_frame(request: Message) -> bytes:
    """Return the gRPC frame of an uncompressed message."""
    data = request.SerializeToString()
    return b"\x00" + len(data).to_bytes(4, "big") + data


def servers_cpu_seconds(pids: Iterable[int]) -> float:
    """Return the CPU time of servers, together with that of the kernel's workers. Use only differences.

    etcd runs an fsync in its own thread. etcdpy hands it to a kernel worker, whose time the kernel does not
    charge to the process. Workers serve the whole machine, so nothing else should write meanwhile.
    """
    _read_kernel_workers()
    return sum(map(cpu_seconds, pids)) + sum(_worker_seconds.values())


def _read_kernel_workers() -> list[int]:
    """Record the CPU time of the running kernel workers, and return their IDs. A container sees none."""
    pids = []
    for pid in map(int, filter(str.isdigit, os.listdir("/proc"))):
        with suppress(OSError):  # the process has ended
            if Path(f"/proc/{pid}/comm").read_text(errors="replace").startswith(KERNEL_WORKERS):
                _worker_seconds[pid] = cpu_seconds(pid)
                pids.append(pid)
    return pids


def cpu_seconds(pid: int) -> float:
    """Return the user and system time that all threads of a process have used, without its kernel workers."""
    return time.clock_gettime(~pid << 3 | 2)  # the clock that `clock_getcpuclockid` returns on Linux


def main_thread_seconds(pids: Iterable[int]) -> float:
    """Return the user and system time that the main threads of processes have used."""
    return sum(int(Path(f"/proc/{pid}/schedstat").read_text().split()[0]) for pid in pids) / 1e9


def written_bytes(pid: int) -> int:
    """Return the bytes that a process has written to disks, as the kernel counts them."""
    return int(Path(f"/proc/{pid}/io").read_text().partition("write_bytes:")[2].split()[0])


def device_written_bytes(directory: Path) -> int | None:
    """Return the bytes that all programs have written to a directory's block device, if it has one."""
    device = directory.stat().st_dev
    counters = Path(f"/sys/dev/block/{os.major(device)}:{os.minor(device)}/stat")
    return 512 * int(counters.read_text().split()[6]) if counters.exists() else None


def resident_bytes(pid: int) -> int:
    """Return the resident memory of a process."""
    for line in Path(f"/proc/{pid}/status").read_text().splitlines():
        if line.startswith("VmRSS:"):
            return int(line.split()[1]) * 1024
    raise RuntimeError(f"no VmRSS of process {pid}")


def memory_bytes(pid: int) -> dict[str, int]:
    """Return the resident memory by type: `own` is anonymous memory, `files` are pages of the page cache."""
    names = {"RssAnon": "own", "RssFile": "files", "RssShmem": "shared", "VmHWM": "peak"}
    sizes = {}
    for line in Path(f"/proc/{pid}/status").read_text().splitlines():
        name, _, rest = line.partition(":")
        if name in names:
            sizes[names[name]] = int(rest.split()[0]) * 1024
    return sizes


def machine() -> dict[str, str | int | None]:
    """Describe the machine and the versions, on which the results depend."""
    model = re.search(r"model name\s*: (.*)", Path("/proc/cpuinfo").read_text())
    return {
        "when": datetime.now(UTC).isoformat(timespec="seconds"),
        "cpu": model[1] if model else platform.processor(),
        "cores": os.cpu_count(),
        "kernel": platform.release(),
        "kernel_workers": len(_read_kernel_workers()),
        "python": sys.version.split()[0],
        "commit": commit(),
    }


def commit() -> str | None:
    done = subprocess.run(
        ["git", "describe", "--always", "--dirty"],
        cwd=Path(__file__).parent,
        capture_output=True,
        text=True,
        check=False,
    )
    return done.stdout.strip() or None


def report(result: dict[str, object], name: str | None) -> None:
    """Print a result, and save it if it has a name."""
    print(json.dumps(result, indent=1))
    if name:
        save(name, result)


def save(name: str, result: dict[str, object]) -> Path:
    """Write a result to `benchmarks/results/NAME.json`."""
    path = Path(__file__).parent / "results" / f"{name}.json"
    path.parent.mkdir(exist_ok=True)
    path.write_text(json.dumps(result, indent=1) + "\n")
    return path
