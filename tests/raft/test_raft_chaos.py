"""Random faults on three and five members; the test's id has the seed, which replays a failure."""

import random

import pytest

from tests.raft.chaos import Chaos
from tests.support.tiers import sized

STEPS = 2000
SEEDS = range(sized(12, 30))


@pytest.mark.land
@pytest.mark.parametrize("seed", SEEDS)
@pytest.mark.parametrize("size", [1, 3, 5])
def test_raft_is_safe_under_faults(size: int, seed: int) -> None:
    source = random.Random(1000 * size + seed)
    chaos = Chaos(
        source,
        size,
        reconfigure=False,
        pre_vote=seed % 3 != 0,
        check_quorum=seed % 4 != 0,
        inflight_messages_max=source.choice([1, 3, 512]),
        message_bytes_max=source.choice([1, 40, 1 << 20]),
        committed_bytes_max=source.choice([1, 40, 1 << 20]),
    )
    for _ in range(STEPS):
        chaos.step()
    chaos.recover()
    assert len(chaos.committed) > 5


@pytest.mark.parametrize("seed", SEEDS)
def test_raft_is_safe_while_the_configuration_changes(seed: int) -> None:
    chaos = Chaos(
        random.Random(seed), 3, reconfigure=True, pre_vote=seed % 3 != 0, check_quorum=seed % 4 != 0
    )
    for _ in range(STEPS):
        chaos.step()
    assert len(chaos.committed) > 5
