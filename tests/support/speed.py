"""A pytest plugin that keeps the overhead of a run low: bytecode, garbage collection, workers, and order."""

import gc
import os
import sys
from typing import TYPE_CHECKING

import pytest

from etcdpy.foundation.systems import locks

if TYPE_CHECKING:
    from collections.abc import Collection, Generator
    from pathlib import Path

# Further workers, by the value of `-m`. Tests of the first group wait for elections and leases about as long
# as they compute, and those of the second group somewhat less.
WAITING_WORKERS = {"": 2, "not slow": 2, "external": 1}
# Tests in these directories compute and hardly wait. Those of `sim` take longest.
COMPUTING = ("sim", "http2", "lease", "membership", "mvcc", "mvcc_watch", "raft", "server", "wal")
# Most tests that wait for real servers are in this share of the other files, from the first one on.
WAITING_SHARE = 0.55


def pytest_configure(config: pytest.Config) -> None:
    # The tests start Python hundreds of times. Without cached bytecode, each start compiles the sources.
    os.environ.pop("PYTHONDONTWRITEBYTECODE", None)
    sys.dont_write_bytecode = False
    # xdist would leave the files with the fewest tests for the end, and those take longest.
    config.option.loadscopereorder = False


@pytest.hookimpl(wrapper=True, optionalhook=True)
def pytest_xdist_auto_num_workers(config: pytest.Config) -> Generator[None, int, int]:
    """Let `-n auto` start more workers than there are processors, where many tests wait."""
    workers = yield
    is_chosen = "PYTEST_XDIST_AUTO_NUM_WORKERS" in os.environ
    return workers if is_chosen else workers + WAITING_WORKERS.get(config.getoption("markexpr"), 0)


@pytest.hookimpl(wrapper=True)
def pytest_collection() -> Generator[None, object, object]:
    """Hide the modules and the collected tests from the garbage collector, which would scan them forever."""
    gc.disable()
    try:
        return (yield)
    finally:
        gc.collect()
        gc.freeze()
        gc.enable()


@pytest.hookimpl(wrapper=True)
def pytest_make_collect_report(
    collector: pytest.Collector,
) -> Generator[None, pytest.CollectReport, pytest.CollectReport]:
    """Let workers import a test file in turn, so that only the first one rewrites and compiles it."""
    if not isinstance(collector, pytest.Module) or not hasattr(collector.config, "workerinput"):
        return (yield)
    with collector.path.open() as file:
        locks.lock(file.fileno(), is_shared=False, waits=True)
        return (yield)


@pytest.hookimpl(trylast=True)
def pytest_collection_modifyitems(config: pytest.Config, items: list[pytest.Item]) -> None:
    if hasattr(config, "workerinput") and _has_first_group(config):
        places = spread_files(dict.fromkeys(item.path for item in items))
        items.sort(key=lambda item: places[item.path])


def _has_first_group(config: pytest.Config) -> bool:
    return config.getoption("markexpr") in ("", "not slow")


def spread_files(files: Collection[Path]) -> dict[Path, tuple[float, int]]:
    """Return a sort key for each file that puts those that compute between those that wait.

    In the order of their names, all workers would wait at the same time, and later all would compute.
    """
    computing = [path for name in COMPUTING for path in files if _part_of(path) == name]
    others = [path for path in files if _part_of(path) not in COMPUTING]
    places = {path: (WAITING_SHARE * number / len(computing), 0) for number, path in enumerate(computing)}
    return places | {path: (number / len(others), 1) for number, path in enumerate(others)}


def _part_of(path: Path) -> str:
    """Return the name of a test file's directory. The folders of `tests/server` count as one."""
    return "server" if path.parent.parent.name == "server" else path.parent.name
