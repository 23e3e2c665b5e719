"""What continuous backup costs a member: the rate of puts, the longest put during a base, and memory.

Two servers, one with `--backup-url`, get the same puts in turn. Then a small and a ten times larger store are
each archived for the first time, while a client puts one key after the other.

The exit code is 1 if the rate falls by more than 5 %, or if a put waits 100 ms.
"""

import argparse
import statistics
import sys
import tempfile
import time
from pathlib import Path

from tests.support.backups import generate_identity
from tests.support.client import Client
from tests.support.programs import Kind, candidate_kind
from tests.support.scrape import scrape
from tests.support.server import Server
from tests.support.waiting import eventually

from .tools import RUN_SECONDS_MAX, cpu_seconds, machine, memory_bytes, report, run_loadgen

# Callers, connections and puts of one round.
LOADS = ((1, 1, 1_500), (100, 10, 20_000))
KEYS = (100_000, 1_000_000)
RATE_SHARE_MIN = 0.95
PUT_MS_MAX = 100.0
UPLOAD_S = 5.5
AGE = "etcdpy_backup_unarchived_age_seconds"


def compare_puts(kind: Kind, directory: Path, flags: list[str], rounds: int, scale: float) -> list[dict]:
    """Return the figures of both servers for each load."""
    flags = [f"--backup-url=file://{directory}/archive", *flags]
    with Server(kind, directory / "plain") as plain, Server(kind, directory / "archived", flags) as archived:
        return [
            measure_puts(
                plain, archived, rounds, callers=callers, connections=links, count=int(count * scale)
            )
            for callers, links, count in LOADS
        ]


def measure_puts(plain: Server, archived: Server, rounds: int, **load: int) -> dict:
    """Compare the rates in each round, because the machine's speed drifts by more than the difference.

    The processor time is that of all rounds and the last upload.
    """
    servers = (plain, archived)
    before = [cpu_seconds(server.pid) for server in servers]
    rates: list[list[float]] = [[], []]
    for number in range(rounds):
        for side in (number % 2, 1 - number % 2):
            rates[side].append(run_loadgen(servers[side].endpoint, "put", **load).rate)
    time.sleep(UPLOAD_S)  # polling would add processor time: a scrape costs as much as a hundred puts
    eventually(lambda: not scrape(archived.endpoint).value(AGE))
    used = [cpu_seconds(server.pid) - start for server, start in zip(servers, before, strict=True)]
    shares = [with_backup / rate for rate, with_backup in zip(*rates, strict=True)]
    return {
        "callers": load["callers"],
        "rate": round(statistics.median(rates[0])),
        "rate_share": round(statistics.median(shares), 3),
        "rate_share_quartiles": [round(share, 3) for share in statistics.quantiles(shares)[::2]],
        "cpu_us": round(used[0] / rounds / load["count"] * 1e6, 1),
        "cpu_us_with_backup": round(used[1] / rounds / load["count"] * 1e6, 1),
    }


def measure_base(kind: Kind, directory: Path, flags: list[str], keys: int) -> dict[str, float]:
    """Fill a store while a file is in the way of the archive, then let the member make its first base."""
    archive = directory / "archive"
    directory.mkdir()
    archive.touch()
    with Server(kind, directory / "server") as server:
        run_loadgen(server.endpoint, "fill", count=keys, keys=keys, callers=100, connections=10)
        server.stop()
        server.flags = (f"--backup-url=file://{archive}", *flags)
        server.start()
        with Client(server.endpoint) as client:
            client.put(b"probe")
            eventually(lambda: scrape(server.endpoint).value("etcdpy_backup_failures_total"))
            before = peak = memory_bytes(server.pid)["own"]
            archive.unlink()
            archive.mkdir()
            longest_s, started = 0.0, time.monotonic()
            while not any(archive.glob("*/base/*.json")):
                sent = time.monotonic()
                if sent - started > RUN_SECONDS_MAX:
                    raise TimeoutError(f"no base was made:\n{server.log_tail()}")
                client.put(b"probe")
                longest_s = max(longest_s, time.monotonic() - sent)
                peak = max(peak, memory_bytes(server.pid)["own"])
                time.sleep(0.005)
    return {
        "keys": keys,
        "seconds": round(time.monotonic() - started, 1),
        "longest_put_ms": round(longest_s * 1000, 1),
        "own_bytes_before": before,
        "own_bytes_peak": peak,
    }


def main() -> int:
    parser = argparse.ArgumentParser(
        description=__doc__, formatter_class=argparse.RawDescriptionHelpFormatter
    )
    parser.add_argument("--candidate", default="etcdpy", help="etcdpy, or the path of a server")
    parser.add_argument("--rounds", type=int, default=24)
    parser.add_argument("--scale", type=float, default=1.0, help="factor for the numbers of puts and keys")
    parser.add_argument("--encrypt", action="store_true", help="use --backup-recipient")
    parser.add_argument("--only", choices=("puts", "bases"))
    parser.add_argument("--directory", help="directory for the data and the archives")
    parser.add_argument("--save", metavar="NAME", help="write benchmarks/results/NAME.json")
    options = parser.parse_args()
    kind, puts, bases = candidate_kind(options.candidate), [], []
    flags = [f"--backup-recipient={generate_identity()[1]}"] if options.encrypt else []
    with tempfile.TemporaryDirectory(prefix="etcdpy-bench-", dir=options.directory) as name:
        directory = Path(name).absolute()
        if options.only != "bases":
            puts = compare_puts(kind, directory, flags, options.rounds, options.scale)
        if options.only != "puts":
            bases = [
                measure_base(kind, directory / str(keys), flags, int(keys * options.scale)) for keys in KEYS
            ]
    report({"machine": machine(), "encrypted": options.encrypt, "puts": puts, "bases": bases}, options.save)
    is_quick = all(one["rate_share"] >= RATE_SHARE_MIN for one in puts)
    return 0 if is_quick and all(one["longest_put_ms"] < PUT_MS_MAX for one in bases) else 1


if __name__ == "__main__":
    sys.exit(main())
