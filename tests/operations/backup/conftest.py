"""Fixtures for the tests of continuous backup."""

import pytest

from tests.operations.backup.recording import record


@pytest.fixture(scope="session")
def recording(candidate, tmp_path_factory):
    return record(candidate, tmp_path_factory.mktemp("recording"), has_v2=True)
