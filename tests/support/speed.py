"""A pytest plugin that keeps the overhead of a run low: bytecode, garbage collection, and workers."""

from __future__ import annotations

import gc
import os
import sys
from typing import TYPE_CHECKING

import pytest

if TYPE_CHECKING:
    from collections.abc import Generator

# Tests of the first group wait for elections and leases about as long as they compute.
WAITING_WORKERS = 2


def pytest_configure(config: pytest.Config) -> None:
    # The tests start Python hundreds of times. Without cached bytecode, each start compiles the sources.
    os.environ.pop("PYTHONDONTWRITEBYTECODE", None)
    sys.dont_write_bytecode = False
    # xdist would leave the files with the fewest tests for the end, and those take longest.
    config.option.loadscopereorder = False


@pytest.hookimpl(wrapper=True, optionalhook=True)
def pytest_xdist_auto_num_workers(config: pytest.Config) -> Generator[None, int, int]:
    """Let `-n auto` start more workers than there are processors for the first group."""
    workers = yield
    is_chosen = config.getoption("markexpr") or "PYTEST_XDIST_AUTO_NUM_WORKERS" in os.environ
    return workers if is_chosen else workers + WAITING_WORKERS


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
