"""Clients that request large responses and do not read them."""

from http.client import HTTPConnection
from typing import TYPE_CHECKING

import pytest

from etcdpy.api.rpc.services.large_response import RESPONSE_BYTES_MAX
from etcdpy.proto import rpc_pb2 as pb
from tests.attacks.harness import run, wait_for_responses
from tests.support.client import Client
from tests.support.tiers import sized

if TYPE_CHECKING:
    from tests.attacks.harness import AttackedServer

pytestmark = pytest.mark.explore


RANGE = "/etcdserverpb.KV/Range"
RANGE_STREAM = "/etcdserverpb.KV/RangeStream"
SNAPSHOT = "/etcdserverpb.Maintenance/Snapshot"
EVERYTHING = pb.RangeRequest(key=b"k/", range_end=b"k0").SerializeToString()
# More calls than LMDB has slots for readers.
CALLS = 130
# Number of keys and size of each value. Together they exceed what the server buffers for a response.
LARGE_LIST = (10_000, 1_700)
assert LARGE_LIST[0] * LARGE_LIST[1] > RESPONSE_BYTES_MAX


def test_continuous_hashes(under_attack: AttackedServer) -> None:
    server = under_attack.server
    under_attack.fill(sized(4000, 20_000), 100)
    with under_attack.background_client(), Client(server.endpoint) as client:
        for _ in range(CALLS):
            client.hash_kv()
            client.call(pb.HashRequest())
        for _ in range(CALLS):
            peer = HTTPConnection(f"127.0.0.1:{server.peer_port}", timeout=60)
            peer.request("GET", "/members/hashkv", body=b'{"revision":0}')
            assert peer.getresponse().status == 200
            peer.close()


@pytest.mark.parametrize("path", [RANGE, RANGE_STREAM])
def test_unread_ranges(under_attack: AttackedServer, path: str) -> None:
    under_attack.fill(*LARGE_LIST)

    async def attack() -> None:
        async with under_attack.attacker(window=0) as peer:
            with under_attack.background_client():
                for _ in range(CALLS):
                    peer.send_request(path, EVERYTHING)
                await wait_for_responses(peer, CALLS)
            assert under_attack.read_transactions == 1

    run(attack)


def test_unread_snapshots(under_attack: AttackedServer) -> None:
    with Client(under_attack.server.endpoint) as client:
        under_attack.fill(10_000, 1000)

        async def attack() -> None:
            async with under_attack.attacker(window=0) as peer:
                with under_attack.background_client():
                    for number in range(CALLS):
                        client.put(b"changes", b"%d" % number)
                        peer.send_request(SNAPSHOT)
                        await peer.writer.drain()
                    await wait_for_responses(peer, CALLS)
                assert under_attack.unlinked_files == 0

        run(attack)
