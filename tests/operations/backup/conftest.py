"""Fixtures for the tests of continuous backup."""

from contextlib import ExitStack

import pytest

from tests.operations.backup.recording import record


@pytest.fixture(scope="session")
def recording(candidate, tmp_path_factory):
    return record(candidate, tmp_path_factory.mktemp("recording"), has_v2=True)


@pytest.fixture
def stack():
    """Closes what has to outlive a cluster's `with` block."""
    with ExitStack() as opened:
        yield opened
