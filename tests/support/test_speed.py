"""The order in which workers get the files of the first group."""

from pathlib import Path

from tests.support.speed import spread_files


def test_files_that_compute_are_spread_among_the_early_ones_that_wait():
    waiting = [Path(f"tests/cluster/test_{number}.py") for number in range(6)]
    raft, simulator = Path("tests/raft/test_a.py"), Path("tests/sim/test_a.py")
    places = spread_files([*waiting, raft, simulator])
    assert sorted(places, key=places.get) == [simulator, *waiting[:2], raft, *waiting[2:]]


def test_files_of_one_kind_keep_their_order():
    for directory in ("cluster", "raft"):
        files = [Path(f"tests/{directory}/test_{name}.py") for name in "cab"]
        assert sorted(files, key=spread_files(files).get) == files
