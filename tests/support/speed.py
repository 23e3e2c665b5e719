"""A pytest plugin for less overhead: bytecode, garbage collection and the order of files."""

import gc
import os
import sys
from typing import TYPE_CHECKING

import pytest

from etcdpy.foundation.systems import locks

if TYPE_CHECKING:
    from collections.abc import Generator


def pytest_configure(config: pytest.Config) -> None:
    # The tests start Python hundreds of times. Without cached bytecode, each start compiles the sources.
    os.environ.pop("PYTHONDONTWRITEBYTECODE", None)
    sys.dont_write_bytecode = False
    # xdist would leave the files with the fewest tests for the end, and those take longest.
    config.option.loadscopereorder = False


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
