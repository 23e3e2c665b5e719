"""Measures the service layer with its store: the time from the encoded request to the encoded response.

`FakeMember` of the tests applies proposals at once, without raft and log.

    python -m benchmarks.micro.services
"""

import json
import time
from typing import TYPE_CHECKING, Any

from etcdpy.api.rpc.grpc.call import Call
from etcdpy.api.rpc.services import Health, make_router
from etcdpy.proto import rpc_pb2 as pb
from tests.api.rpc.fakes import FakeMember

if TYPE_CHECKING:
    from etcdpy.api.rpc.grpc.router import Router

REPEATS = 5
SECONDS_PER_REPEAT = 0.2
LIST_KEYS = 10_000


class RecordedCall(Call):
    """A call that only stores its response."""

    __slots__ = ("response",)

    def reply(self, message: bytes) -> None:
        self.response = message

    send = reply

    def finish(self) -> None: ...

    def fail(self, error: Any) -> None:
        raise AssertionError(error)

    def pause_reading(self) -> None: ...

    def resume_reading(self) -> None: ...

    pending_bytes = 0
    closed = False


def microseconds(router: Router, path: str, request: Any) -> float:
    """Return the microseconds of a call, with the creation of its object: the best of several runs."""
    method = router.method(path)
    assert method is not None, path
    data = request.SerializeToString()
    best = float("inf")
    for _ in range(REPEATS):
        count = 0
        start = time.perf_counter()
        while (elapsed := time.perf_counter() - start) < SECONDS_PER_REPEAT:
            for _ in range(20):
                router.start(method, RecordedCall(path, {}, "", None), data)
            count += 20
        best = min(best, elapsed / count)
    return best * 1e6


def main() -> None:
    member = FakeMember()
    member.write(b"key", b"v" * 256)
    for number in range(LIST_KEYS):
        member.write(b"k%05d" % number, b"v" * 1024)
    router = make_router(member, Health())
    compare = pb.Compare(key=b"key", target=pb.Compare.MOD, result=pb.Compare.GREATER, mod_revision=0)
    put = pb.PutRequest(key=b"key", value=b"v" * 256)
    get = pb.RangeRequest(key=b"key")
    kv = "/etcdserverpb.KV/"
    cases = {
        "put, 256 bytes": (kv + "Put", put),
        "range of one key": (kv + "Range", get),
        "range of one key, serializable": (kv + "Range", pb.RangeRequest(key=b"key", serializable=True)),
        "range of 10,000 keys of 1 KiB": (kv + "Range", pb.RangeRequest(key=b"k", range_end=b"l")),
        "txn: compare, put or get": (
            kv + "Txn",
            pb.TxnRequest(
                compare=[compare],
                success=[pb.RequestOp(request_put=put)],
                failure=[pb.RequestOp(request_range=get)],
            ),
        ),
    }
    figures = {name: round(microseconds(router, *case), 2) for name, case in cases.items()}
    print(json.dumps({"unit": "us per call", **figures}, indent=2))


if __name__ == "__main__":
    main()
