"""A random sequence of calls has the same responses on etcd and etcdpy.

To run other or longer sequences: `pytest tests/differential --seed=7 --steps=20000`.
"""

from contextlib import closing
from typing import TYPE_CHECKING

import pytest

from tests.support.differential_run import DifferentialRun
from tests.support.server import pair

if TYPE_CHECKING:
    from pathlib import Path

    from tests.support.programs import Kind

pytestmark = pytest.mark.land

# A long sequence has to contain all of these calls.
CALLS_EXPECTED = {
    "RangeRequest",
    "PutRequest",
    "DeleteRangeRequest",
    "TxnRequest",
    "CompactionRequest",
    "LeaseGrantRequest",
    "LeaseRevokeRequest",
    "LeaseTimeToLiveRequest",
    "LeaseLeasesRequest",
    "KeepAlive",
    "WatchCreate",
    "WatchCancel",
    "WatchProgress",
    "HashKVRequest",
}


@pytest.mark.timeout(1_800)
def test_random_calls_have_equal_responses(
    reference: Kind, candidate: Kind, seed: int, pytestconfig: pytest.Config, tmp_path: Path
) -> None:
    steps = int(pytestconfig.getoption("--steps"))
    with pair(reference, candidate, tmp_path) as servers, closing(DifferentialRun(*servers, seed)) as run:
        run.play(steps)
        if steps >= 2_000:
            assert run.counts.keys() >= CALLS_EXPECTED, "a kind of call is missing from the sequence"
            assert run.refusals > steps // 50, "hardly any call was refused; errors were not compared"
