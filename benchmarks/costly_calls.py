"""Measures the CPU time of the calls that cost etcdpy the most, compared with etcd.

    python -m benchmarks.costly_calls [NAME ...] [--rounds 5] [--baseline OTHER/bin/etcdpy] [--save NAME]

A name selects the rows that begin with it. Each row gets a new single member without fsync. Its figure is the
member's CPU time in milliseconds, including the flush that follows the calls.
"""

import ssl
from functools import partial
from typing import TYPE_CHECKING

from etcdpy.proto import rpc_pb2 as pb

from .growth.repeats import tls_connections
from .growth.scene import FILL_KEYS, PREFIX, PREFIX_END, get, key, new_scene, put
from .growth.sizes import exists
from .side_by_side import compare, make_parser
from .tools import run_loadgen

if TYPE_CHECKING:
    from collections.abc import Callable, Sequence

    from google.protobuf.message import Message

    from tests.support.programs import Kind

    from .growth.scene import Scene
    from .growth.sizes import Work

SMALL_RANGES, SMALL_RANGE_KEYS, TXN_RANGES = 20_000, 2, 125
LONG_RANGE_KEYS, LONG_COMPARES = 10_000, 50
REVISIONS, UPDATED_KEYS = 50_000, 1000
VALUE = bytes(200)
CONNECTIONS = 300
OTHER_KEY = pb.RequestOp(request_put=pb.PutRequest(key=b"other"))


def in_order(scene: Scene, requests: Sequence[Message]) -> Work:
    return lambda: [scene.call(request) for request in requests]


def small_ranges(scene: Scene) -> list[range]:
    """Write the keys of many small ranges. Return the numbers of their first keys, for each Txn."""
    scene.fill(SMALL_RANGES * SMALL_RANGE_KEYS)
    starts = range(0, SMALL_RANGES * SMALL_RANGE_KEYS, SMALL_RANGE_KEYS)
    return [starts[first : first + TXN_RANGES] for first in range(0, SMALL_RANGES, TXN_RANGES)]


def small_counts(scene: Scene) -> Work:
    def count(start: int) -> pb.RequestOp:
        return get(start, range_end=key(start + SMALL_RANGE_KEYS), count_only=True)

    return in_order(scene, [pb.TxnRequest(success=map(count, starts)) for starts in small_ranges(scene)])


def small_compares(success: list[pb.RequestOp], scene: Scene) -> Work:
    def has_keys(start: int) -> pb.Compare:
        return exists(key(start), key(start + SMALL_RANGE_KEYS))

    txns = [pb.TxnRequest(compare=map(has_keys, starts), success=success) for starts in small_ranges(scene)]
    return in_order(scene, txns)


def long_compares(success: list[pb.RequestOp], scene: Scene) -> Work:
    scene.fill(LONG_RANGE_KEYS, VALUE)
    txn = pb.TxnRequest(compare=[exists(PREFIX, PREFIX_END)], success=success)
    return in_order(scene, [txn] * LONG_COMPARES)


def compact(scene: Scene) -> Work:
    return partial(scene.call, pb.CompactionRequest(revision=scene.client.revision(), physical=True))


def compact_updates(scene: Scene) -> Work:
    run_loadgen(scene.server.endpoint, "put", count=REVISIONS, keys=UPDATED_KEYS, value=len(VALUE))
    return compact(scene)


def compact_deletions(scene: Scene) -> Work:
    """Half of the records are puts, and the others are the tombstones of their keys."""
    for first in range(0, REVISIONS // 2, FILL_KEYS):
        scene.call(pb.TxnRequest(success=[put(first + number, VALUE) for number in range(FILL_KEYS)]))
        scene.call(pb.DeleteRangeRequest(key=PREFIX, range_end=PREFIX_END))
    scene.call(OTHER_KEY.request_put)
    return compact(scene)


def delete(scene: Scene, *, prev_kv: bool) -> Work:
    scene.fill(LONG_RANGE_KEYS, VALUE)
    return partial(scene.call, pb.DeleteRangeRequest(key=PREFIX, range_end=PREFIX_END, prev_kv=prev_kv))


def https_connections(scene: Scene) -> Work:
    """Each connection presents a client certificate, and requests `/version`."""
    request_version = tls_connections(ssl.TLSVersion.TLSv1_3, scene)
    return lambda: [request_version() for _ in range(CONNECTIONS)]


ROWS: dict[str, Callable[[Scene], Work]] = {
    "counts-small": small_counts,
    "compares-small": partial(small_compares, []),
    "compares-small-writing": partial(small_compares, [OTHER_KEY]),
    "compares-long": partial(long_compares, []),
    "compares-long-writing": partial(long_compares, [OTHER_KEY]),
    "compact-updates": compact_updates,
    "compact-deletions": compact_deletions,
    "delete": partial(delete, prev_kv=False),
    "delete-prev-kv": partial(delete, prev_kv=True),
    "https": https_connections,
}


def measure(name: str, kind: Kind) -> dict[str, float]:
    with new_scene(kind, uses_tls=name == "https") as scene:
        return {name: scene.cpu_ms(ROWS[name](scene))}


def main() -> None:
    parser = make_parser(__doc__)
    parser.add_argument("names", nargs="*", metavar="NAME", help=", ".join(ROWS))
    options = parser.parse_args()
    names = [name for name in ROWS if name.startswith(tuple(options.names) or "")]
    if not names:
        parser.error("no row has such a name")
    compare(options, *(partial(measure, name) for name in names))


if __name__ == "__main__":
    main()
