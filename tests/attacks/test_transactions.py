"""Small transactions that compare or read very many keys."""

from typing import TYPE_CHECKING

import pytest

from etcdpy.proto import rpc_pb2 as pb
from tests.attacks.harness import run, wait_for_responses
from tests.support.client import Client
from tests.support.tiers import sized

if TYPE_CHECKING:
    from tests.attacks.harness import AttackedServer

pytestmark = pytest.mark.explore


TXN = "/etcdserverpb.KV/Txn"
# The default of `--max-txn-ops`.
OPERATIONS_MAX = 128
OWN_PUT = pb.RequestOp(request_put=pb.PutRequest(key=b"attacker"))


def with_and_without_writes(first: str, second: str) -> list[tuple[str, bool]]:
    """Return all combinations, or in the short form two that have each value once."""
    return [(first, False), (second, True), (first, True), (second, False)][: sized(2, 4)]


@pytest.mark.parametrize(("compared", "writes"), with_and_without_writes("VERSION", "VALUE"))
def test_compares_over_ranges(under_attack: AttackedServer, compared: str, writes: bool) -> None:
    with Client(under_attack.server.endpoint) as client:
        under_attack.fill(sized(6000, 30_000), 100)
        txn = pb.TxnRequest()
        for number in range(OPERATIONS_MAX):
            compare = txn.compare.add(key=b"k/%08d" % number, range_end=b"k0", target=compared)
            if compared == "VALUE":
                compare.result, compare.value = pb.Compare.GREATER, b"u"
            else:
                compare.result, compare.version = pb.Compare.GREATER, 0
        if writes:
            txn.success.append(OWN_PUT)
        with under_attack.background_client():
            for _ in range(3):
                response = client.call(txn)
                assert isinstance(response, pb.TxnResponse)
                assert response.succeeded


@pytest.mark.parametrize(("order", "writes"), with_and_without_writes("NONE", "DESCEND"))
def test_unread_large_ranges(under_attack: AttackedServer, writes: bool, order: str) -> None:
    keys, value_bytes = sized(10_000, 20_000), 5000
    under_attack.fill(keys, value_bytes)
    before = under_attack.memory_bytes
    everything = pb.RangeRequest(key=b"k/", range_end=b"k0", sort_order=order)
    txn = pb.TxnRequest(success=[pb.RequestOp(request_range=everything)] * 10)
    if writes:
        txn.success.insert(5, OWN_PUT)

    async def attack() -> None:
        async with under_attack.attacker(window=0) as peer:
            with under_attack.background_client():
                peer.send_request(TXN, txn.SerializeToString())
                await wait_for_responses(peer, 1)
                # The response has ten times the data. Sorting needs one range at a time in memory.
                assert under_attack.memory_bytes - before < 3 * keys * value_bytes

    run(attack)
