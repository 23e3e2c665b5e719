"""Measures the database file beside `dbSize`, for several sizes of keys and values.

    python -m benchmarks.file_sizes [--megabytes 64] [--save file_sizes]

Each case fills a new member with random keys and values until `dbSize` has reached the given size. The file
is measured after a restart, which flushes everything, and again after a defragmentation.
"""

import argparse
import sys
import tempfile
from pathlib import Path
from random import Random
from typing import NamedTuple

from etcdpy.proto import rpc_pb2 as pb
from tests.support.client import Client
from tests.support.programs import candidate_kind, without_self_maintenance
from tests.support.server import Server

from .store_files import FLAGS, database_of
from .tools import RUN_SECONDS_MAX, machine, report

TXN_PUTS, LEASE_S = 128, 3600


class Shape(NamedTuple):
    key_bytes: int
    value_bytes: int
    has_lease: bool = False


SHAPES = (
    Shape(60, 2000),
    Shape(60, 4096),
    Shape(22, 200),
    Shape(90, 50),
    Shape(90, 50, has_lease=True),
    Shape(600, 10, has_lease=True),
)


def fill(client: Client, shape: Shape, size_bytes: int) -> None:
    rng = Random(1)
    lease = client.call(pb.LeaseGrantRequest(TTL=LEASE_S)).ID if shape.has_lease else 0
    while client.call(pb.StatusRequest()).dbSize < size_bytes:
        txn = pb.TxnRequest()
        for _ in range(TXN_PUTS):
            key, value = rng.randbytes(shape.key_bytes), rng.randbytes(shape.value_bytes)
            txn.success.add(request_put=pb.PutRequest(key=key, value=value, lease=lease))
        client.call(txn)


def measure(server: Server, shape: Shape, size_bytes: int) -> dict[str, int]:
    with server, Client(server.endpoint) as client:
        fill(client, shape, size_bytes)
        server.stop()
    with server, Client(server.endpoint) as client:
        counted, filled = client.call(pb.StatusRequest()).dbSize, database_of(server).stat().st_size
        client.call(pb.DefragmentRequest(), RUN_SECONDS_MAX)
        defragmented = database_of(server).stat().st_size
    sizes = {"db_size_bytes": counted, "file_bytes": filled, "defragmented_bytes": defragmented}
    return shape._asdict() | sizes


def main() -> int:
    parser = argparse.ArgumentParser(
        description=__doc__, formatter_class=argparse.RawDescriptionHelpFormatter
    )
    parser.add_argument("--megabytes", type=int, default=64, help="of dbSize (%(default)s)")
    parser.add_argument("--save", metavar="NAME")
    options = parser.parse_args()
    if options.megabytes < 1:
        parser.error("--megabytes must be at least 1")
    kind, shapes = without_self_maintenance(candidate_kind("etcdpy")), []
    for shape in SHAPES:
        with tempfile.TemporaryDirectory(prefix="etcdpy-bench-") as directory:
            shapes.append(measure(Server(kind, Path(directory), FLAGS), shape, options.megabytes * 10**6))
    report({"machine": machine(), "shapes": shapes}, options.save)
    return 0


if __name__ == "__main__":
    sys.exit(main())
