"""RangeStream: random requests return the same key-value pairs on etcd and etcdpy."""

import random
from contextlib import ExitStack
from typing import TYPE_CHECKING

import pytest

from etcdpy.proto import rpc_pb2 as pb
from tests.support.client import Client, Refusal
from tests.support.response_comparison import sort_ties
from tests.support.server import pair

if TYPE_CHECKING:
    from pathlib import Path

    from tests.support.programs import Kind

pytestmark = pytest.mark.land


KEYS = 40
REVISIONS = 60
REQUESTS = 400


def random_request(rng: random.Random) -> pb.RangeRequest:
    ends = [b"", b"\0", b"k%d" % rng.randrange(KEYS)]
    return pb.RangeRequest(
        key=b"k%d" % rng.randrange(KEYS),
        range_end=rng.choice(ends),
        limit=rng.choice([0, 0, 1, 3, 10, 12, -1]),
        revision=rng.choice([0, 0, 0, REVISIONS // 2, REVISIONS + 1, REVISIONS + 9]),
        keys_only=rng.random() < 0.3,
        count_only=rng.random() < 0.2,
        sort_target=rng.choice([0, 0, 0, 1, 2, 3, 4]),  # type: ignore[arg-type]
        sort_order=rng.choice([0, 0, 0, 1, 2]),  # type: ignore[arg-type]
    )


def test_random_requests(reference: Kind, candidate: Kind, tmp_path: Path, seed: int) -> None:
    rng = random.Random(seed)
    with ExitStack() as stack:
        servers = stack.enter_context(pair(reference, candidate, tmp_path))
        theirs, ours = (stack.enter_context(Client(server.endpoint)) for server in servers)
        for _ in range(REVISIONS):
            # All values differ, so that the order by value is unambiguous.
            put = pb.PutRequest(key=b"k%d" % rng.randrange(KEYS), value=rng.randbytes(8))
            theirs.call(put)
            ours.call(put)
        for _ in range(REQUESTS):
            check(theirs, ours, random_request(rng))


def check(theirs: Client, ours: Client, request: pb.RangeRequest) -> None:
    expected, response = read(theirs, request), read(ours, request)
    if request.sort_target and isinstance(expected, pb.RangeResponse):
        # etcd sorts only within each message, so its Range with the implied order has the right answer.
        request.sort_order = request.ASCEND
        expected = theirs.call(request)
        expected.header.Clear()
        sort_ties(request, expected)
        sort_ties(request, response)
    assert response == expected, request


def read(client: Client, request: pb.RangeRequest) -> pb.RangeResponse | Refusal:
    """Return the merged messages of a stream, or its error."""
    response = client.stream("/etcdserverpb.KV/RangeStream", request, pb.RangeStreamResponse)
    if isinstance(response, Refusal):
        return response
    merged = pb.RangeResponse()
    for message in response:
        merged.MergeFrom(message.range_response)
    merged.header.Clear()
    return merged
