"""Measures `etcdpyctl find` on many keys with values of 100 bytes, and fails above 100 MiB.

    python -m benchmarks.find [--keys 1000000] [--values] [--server etcdpy|etcd] [--save find]

Every key matches, which gives the largest output. With --values, one value matches.
"""

import argparse
import json
import tempfile
from pathlib import Path

from etcdpy.client import Client, rpcs
from etcdpy.proto import rpc_pb2 as pb
from tests.support.programs import candidate_kind, reference_kind
from tests.support.server import Server

from .key_files import run
from .tools import machine, save

MEMORY_MIB_MAX = 100
KEYS_PER_TRANSACTION = 2000
FLAGS = ("--unsafe-no-fsync", f"--max-txn-ops={KEYS_PER_TRANSACTION}")


def fill(server: Server, count: int) -> None:
    """Write keys in a hundred folders. Each value ends with its key's number."""
    with Client(server.endpoint, timeout=60) as client:
        for first in range(0, count, KEYS_PER_TRANSACTION):
            request = pb.TxnRequest()
            for number in range(first, min(first + KEYS_PER_TRANSACTION, count)):
                key = b"/app/tenant-%02d/sessions/%08d" % (number * 100 // count, number)
                request.success.add(request_put=pb.PutRequest(key=key, value=b"%100d" % number))
            client.call(rpcs.TXN, request)


def search(server: Server, output: Path, expected: int, *arguments: str) -> dict[str, float]:
    """Return the costs of one search, which must find the expected number of keys."""
    costs = run(server, output, "find", *arguments)
    with output.open("rb") as lines:
        found = sum(1 for _ in lines)
    if found != expected:
        raise RuntimeError(f"find has printed {found} keys instead of {expected}")
    return costs


def main() -> None:
    parser = argparse.ArgumentParser(description=__doc__, formatter_class=argparse.RawTextHelpFormatter)
    parser.add_argument("--keys", type=int, default=1_000_000)
    parser.add_argument("--values", action="store_true", help="search the values instead of the keys")
    parser.add_argument("--server", choices=("etcdpy", "etcd"), default="etcdpy")
    parser.add_argument("--save", metavar="NAME", help="write the result to benchmarks/results/NAME.json")
    options = parser.parse_args()
    kind = candidate_kind("etcdpy") if options.server == "etcdpy" else reference_kind()
    with tempfile.TemporaryDirectory() as directory, Server(kind, Path(directory), FLAGS) as server:
        fill(server, options.keys)
        output = Path(directory) / "output"
        if options.values:
            costs = search(server, output, 1, "--values", f" {options.keys - 1}$")
        else:
            costs = search(server, output, options.keys, "/sessions/")
    result = {
        "machine": machine(),
        "server": options.server,
        "keys": options.keys,
        "values": options.values,
        **costs,
    }
    print(json.dumps(result, indent=2))
    if options.save:
        save(options.save, result)
    if costs["client_memory_mib"] > MEMORY_MIB_MAX:
        raise SystemExit(f"find has used more than {MEMORY_MIB_MAX} MiB")


if __name__ == "__main__":
    main()
