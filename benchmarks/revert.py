"""Compares `etcdpyctl rollback --revert` with `--to-rev`, after a change of all keys.

    python -m benchmarks.revert [--keys 25000 100000] [--server etcdpy|etcd] [--earlier PATH] [--save revert]

One member runs with its default flags. The two commands take turns, and each undoes the one before it, so
each writes every key. The result has the median of each cost.
"""

import argparse
import json
import statistics
import tempfile
from pathlib import Path

from etcdpy.client import Client, rpcs
from etcdpy.proto import rpc_pb2 as pb
from tests.support.programs import candidate_kind, reference_kind
from tests.support.server import Server

from .key_files import PROGRAM, run
from .tools import machine, save

VALUE_BYTES = 100
BATCH_KEYS = 100


def fill(client: Client, count: int, letter: bytes) -> int:
    """Give all keys one value, and return the last revision."""
    for first in range(0, count, BATCH_KEYS):
        request = pb.TxnRequest()
        for number in range(first, min(first + BATCH_KEYS, count)):
            put = pb.PutRequest(key=b"/app/%07d" % number, value=letter * VALUE_BYTES)
            request.success.add(request_put=put)
        response = client.call(rpcs.TXN, request)
    return response.header.revision


def measure(
    server: Server, output: Path, count: int, rounds: int, earlier: tuple[str, ...]
) -> dict[str, object]:
    """Return the costs of both commands. The program `earlier` runs `--to-rev`."""
    runs: dict[str, list[dict[str, float]]] = {"to_rev": [], "revert": []}
    with Client(server.endpoint, timeout=30) as client:
        before, after = fill(client, count, b"a"), fill(client, count, b"b")
        for name in list(runs) * rounds:
            flag, program = f"--to-rev={before}", earlier
            if name == "revert":
                flag, program = f"--revert={before + 1}-{after}", PROGRAM
            runs[name].append(
                run(server, output, "rollback", "/app/", "--prefix", "-y", flag, program=program)
            )
            with output.open() as lines:
                if not any(line.startswith(f"Put back: {count:,} key") for line in lines):
                    raise RuntimeError(f"{flag} has not written all keys")
            before, after = after, client.call(rpcs.RANGE, pb.RangeRequest(key=b"any")).header.revision
    return {
        name: {cost: statistics.median(one[cost] for one in costs) for cost in costs[0]}
        for name, costs in runs.items()
    }


def main() -> None:
    parser = argparse.ArgumentParser(description=__doc__, formatter_class=argparse.RawTextHelpFormatter)
    parser.add_argument("--keys", type=int, nargs="+", default=[25_000, 100_000])
    parser.add_argument("--rounds", type=int, default=3)
    parser.add_argument("--server", choices=("etcdpy", "etcd"), default="etcdpy")
    parser.add_argument("--earlier", metavar="PATH", help="the etcdpyctl of an earlier release, for --to-rev")
    parser.add_argument("--save", metavar="NAME", help="write the result to benchmarks/results/NAME.json")
    options = parser.parse_args()
    kind = candidate_kind("etcdpy") if options.server == "etcdpy" else reference_kind()
    earlier, sizes = (options.earlier,) if options.earlier else PROGRAM, {}
    for count in options.keys:
        with tempfile.TemporaryDirectory() as directory, Server(kind, Path(directory)) as server:
            sizes[count] = measure(server, Path(directory, "output"), count, options.rounds, earlier)
    result = {"machine": machine(), "server": options.server, "rounds": options.rounds, "keys": sizes}
    print(json.dumps(result, indent=2))
    if options.save:
        save(options.save, result)


if __name__ == "__main__":
    main()
